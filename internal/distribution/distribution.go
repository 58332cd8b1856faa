// Package distribution starts and stops the HTTP handler of the CNCF distribution registry.
//
// Other packages and their tests use it instead of importing the library's package "handlers". A handlers.App
// has a Redis client, whose generic types take seconds to compile in each package that sees them. So no
// exported declaration of this package may refer to an App.
package distribution

import (
	"context"
	"fmt"
	"net/http"

	"github.com/distribution/distribution/v3/configuration"
	"github.com/distribution/distribution/v3/registry/handlers"

	// The file-system driver registers itself when it is imported.
	_ "github.com/distribution/distribution/v3/registry/storage/driver/filesystem"
)

// Start creates a registry and returns its handler. The caller must call stop after the last request.
func Start(ctx context.Context, conf *configuration.Configuration) (handler http.Handler, stop func() error, err error) {
	// The registry panics if its configuration is wrong.
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("%v", r)
		}
	}()

	app := handlers.NewApp(ctx, conf)
	return app, app.Shutdown, nil
}
