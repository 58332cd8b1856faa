package agenttest

import (
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// ErrorOf returns the error of a request to a registry that answers as h does. timeout is that for the begin of an
// answer; 0: none.
func ErrorOf(t *testing.T, h http.Handler, tls bool, timeout time.Duration) error {
	t.Helper()
	srv := httptest.NewUnstartedServer(h)
	if srv.Config.ErrorLog = log.New(io.Discard, "", 0); tls {
		srv.StartTLS()
	} else {
		srv.Start()
	}
	t.Cleanup(srv.Close)
	return ErrorAt(t, srv.URL, timeout)
}

// ErrorAt returns the error of a request to the registry at a URL.
func ErrorAt(t *testing.T, url string, timeout time.Duration) error {
	t.Helper()
	c, err := registry.New(registry.Config{URL: url, HeaderTimeout: timeout})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.CloseIdle)
	_, err = c.Resolve(t.Context(), "team/app", "1")
	return err
}

// NameWithoutProject returns the error for a repository that Harbor can't have, since it is in no project.
func NameWithoutProject(t *testing.T) error {
	t.Helper()
	c, err := registry.New(registry.Config{Type: registry.TypeHarbor, URL: "http://127.0.0.1:1", Username: "robot$fanout"})
	if err != nil {
		t.Fatal(err)
	}
	_, err = c.Resolve(t.Context(), "web", "1") // the client refuses it without a request
	return err
}

// SourcesError returns the error of a search for content that failed at each source.
func SourcesError(errs ...error) error {
	all := &transfer.SourcesError{Digest: "sha256:1"}
	for i, err := range errs {
		all.Sources = append(all.Sources, transfer.Source{Site: fmt.Sprint("s", i), Addr: "10.0.0.1:7400"})
		all.Errs = append(all.Errs, err)
	}
	return fmt.Errorf("gathering manifests: %w", all)
}
