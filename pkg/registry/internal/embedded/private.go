package embedded

import (
	"context"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/distribution/distribution/v3/registry/api/errcode"
	"github.com/distribution/distribution/v3/registry/storage/driver"
	middleware "github.com/distribution/distribution/v3/registry/storage/driver/middleware"

	"github.com/fanout-io/fanout/internal/registry/oci"
)

// Holds are private to clients in this process. Other clients can't use the private repository, and their lists
// have neither that nor hold tags. The repositories that a client may not read are hidden in the same way.

// privateRepository is the name of the private repository. Those below it are private too. Empty: nothing is hidden.
type privateRepository string

// contains reports whether a path begins with the private repository. Some file systems ignore case.
func (p privateRepository) contains(name string) bool {
	return p != "" && strings.HasPrefix(strings.ToLower(name)+"/", string(p)+"/")
}

// guard keeps clients outside this process from the private repository, and from mounting what they may not read.
func (p privateRepository) guard(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		isHidden := func(repo string) bool { return p.contains(repo) || !isReadable(r.Context(), repo) }
		switch outside := !isInProcess(r.Context()); {
		case outside && p.contains(strings.TrimPrefix(r.URL.Path, "/v2/")):
			refusal := errcode.ErrorCodeNameUnknown.WithDetail(nil)
			if isPush(r) {
				refusal = errcode.ErrorCodeDenied.WithMessage("fanout reserves this repository; use another name")
			}
			w.Header().Set("Docker-Distribution-Api-Version", "registry/2.0")
			_ = errcode.ServeJSON(w, refusal)
			return
		case outside && r.Method == http.MethodPost && slices.ContainsFunc(r.URL.Query()["from"], isHidden):
			r = r.Clone(r.Context())
			query := r.URL.Query()
			query.Del("from") // an upload begins, as for any blob that can't be mounted
			r.URL.RawQuery = query.Encode()
		case outside && r.Method == http.MethodGet:
			r = r.WithContext(context.WithValue(r.Context(), readOnlyKey{}, true))
		}
		next.ServeHTTP(w, r)
	})
}

// middlewareName is the name of hiding among the storage middleware of the distribution registry.
const middlewareName = "fanout-private"

// usageOption is the option of the middleware that has the usage for its linkingDriver.
const usageOption = "usage"

// registerMiddleware makes the middleware known to the distribution registry.
var registerMiddleware = sync.OnceFunc(func() {
	// It fails only if the name is taken.
	_ = middleware.Register(middlewareName, func(_ context.Context, d driver.StorageDriver,
		options map[string]any) (driver.StorageDriver, error) {
		p, _ := options[middlewareName].(privateRepository)
		u, _ := options[usageOption].(*usage)
		return hidingDriver{linkingDriver{d, u}, p}, nil
	})
})

// hidingDriver is a storage whose lists leave out holds, and unreadable repositories. Since this happens before a list is
// cut into pages, the pages are full.
type hidingDriver struct {
	driver.StorageDriver
	private privateRepository
}

// hides reports whether a client's lists leave out a path of the storage.
func (h hidingDriver) hides(ctx context.Context, file string) bool {
	name := strings.TrimPrefix(file, repositoriesInDriver)
	dir, tag := path.Split(name)
	isHold := strings.HasSuffix(dir, "/_manifests/tags/") && oci.IsHoldTag(tag)
	// The catalog lists a repository for its folder of manifests. The repositories below it may be readable.
	if repo, ok := strings.CutSuffix(name, "/_manifests"); ok && !isReadable(ctx, repo) {
		return true
	}
	return h.private != "" && !isInProcess(ctx) && (isHold || h.private.contains(name))
}

// Walk implements driver.StorageDriver. The registry uses it for lists of repositories, and for pages of tags.
func (h hidingDriver) Walk(ctx context.Context, root string, f driver.WalkFn, options ...func(*driver.WalkOptions)) error {
	return h.StorageDriver.Walk(ctx, root, func(fi driver.FileInfo) error {
		if h.hides(ctx, fi.Path()) {
			return driver.ErrSkipDir
		}
		return f(fi)
	}, options...)
}

// List implements driver.StorageDriver. The registry uses it for whole lists of tags. It also looks up the tags of a
// manifest that way, to remove them with it, so only requests that read get shorter lists.
func (h hidingDriver) List(ctx context.Context, dir string) ([]string, error) {
	files, err := h.StorageDriver.List(ctx, dir)
	if ctx.Value(readOnlyKey{}) == nil {
		return files, err
	}
	return slices.DeleteFunc(files, func(file string) bool { return h.hides(ctx, file) }), err
}

// readOnlyKey is set in the context of a request that only reads.
type readOnlyKey struct{}
