package embedded

import (
	"context"
	"net/http"
	"path"
	"slices"
	"strings"

	"github.com/distribution/distribution/v3/registry/api/errcode"
	"github.com/distribution/distribution/v3/registry/storage/driver"

	"github.com/fanout-io/fanout/internal/registry/oci"
)

// This file hides content from clients outside this process:
//
//   - They can't use the private repository.
//   - Their lists of repositories omit the private repository, and the repositories that they may not read.
//   - Their lists of tags omit the agent's hold tags. A hold tag is an extra tag that protects an image from
//     garbage collection.

// privateRepository is the name of the repository that only clients in this process may use. The repositories
// below it are private too. If the name is empty, neither a repository nor the hold tags are hidden.
type privateRepository string

// contains reports whether name is the private repository or a path below it. It ignores the case of name,
// because some file systems do.
func (p privateRepository) contains(name string) bool {
	return p != "" && strings.HasPrefix(strings.ToLower(name)+"/", string(p)+"/")
}

// guard wraps a handler, and restricts clients outside this process. It refuses their requests to the private
// repository, does not let them mount a blob from a hidden repository, and has their lists filtered.
func (p privateRepository) guard(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if isInProcess(r.Context()) {
			next.ServeHTTP(w, r)
			return
		}
		if p.contains(strings.TrimPrefix(r.URL.Path, "/v2/")) {
			refusePrivate(w, r)
			return
		}

		switch r.Method {
		case http.MethodPost:
			r = p.withoutHiddenMount(r)
		case http.MethodGet:
			// This makes hidingDriver.List filter the tags.
			r = r.WithContext(context.WithValue(r.Context(), filterListsKey{}, true))
		}
		next.ServeHTTP(w, r)
	})
}

// refusePrivate answers a request to the private repository. To a pull, the repository looks as if it did not
// exist. A push is denied with a reason.
func refusePrivate(w http.ResponseWriter, r *http.Request) {
	refusal := errcode.ErrorCodeNameUnknown.WithDetail(nil)
	if isPush(r) {
		refusal = errcode.ErrorCodeDenied.WithMessage("fanout reserves this repository; use another name")
	}
	w.Header().Set("Docker-Distribution-Api-Version", "registry/2.0")
	_ = errcode.ServeJSON(w, refusal)
}

// withoutHiddenMount returns r, unless r mounts a blob from a repository that is private or that the client may
// not read. It then returns a copy without the parameter "from". So the registry begins an upload, as for any
// blob that can't be mounted.
func (p privateRepository) withoutHiddenMount(r *http.Request) *http.Request {
	query := r.URL.Query()
	isHidden := func(repo string) bool { return p.contains(repo) || !isReadable(r.Context(), repo) }
	if !slices.ContainsFunc(query["from"], isHidden) {
		return r
	}

	query.Del("from")
	upload := r.Clone(r.Context())
	upload.URL.RawQuery = query.Encode()
	return upload
}

// middlewareName is the name of this package's middleware in the distribution registry. It is also the key of the
// option that contains the privateRepository.
const middlewareName = "fanout-private"

// usageOption is the key of the middleware's option that contains the *usage for the linkingDriver.
const usageOption = "usage"

// wrapStorage wraps the storage driver of the distribution registry in the drivers of this package.
func wrapStorage(_ context.Context, d driver.StorageDriver, options map[string]any) (driver.StorageDriver, error) {
	p, _ := options[middlewareName].(privateRepository)
	u, _ := options[usageOption].(*usage)
	d = uploadDriver{StorageDriver: d, usage: u}
	d = linkingDriver{StorageDriver: d, usage: u}
	return hidingDriver{StorageDriver: d, private: p}, nil
}

// hidingDriver is a storage driver whose lists omit hold tags, the private repository, and the repositories
// that the client may not read. It filters a list before the registry divides it into pages, so the pages are
// full.
type hidingDriver struct {
	driver.StorageDriver
	private privateRepository
}

// hides reports whether a path in the storage must be omitted from the lists for the client of ctx.
func (h hidingDriver) hides(ctx context.Context, file string) bool {
	name := strings.TrimPrefix(file, repositoriesInDriver)

	// The registry lists a repository if it finds its folder _manifests. Only that folder is hidden, because the
	// client may be allowed to read the repositories below this one.
	if repo, ok := strings.CutSuffix(name, "/_manifests"); ok && !isReadable(ctx, repo) {
		return true
	}

	// Without a private repository, the hold tags are not hidden either.
	if h.private == "" || isInProcess(ctx) {
		return false
	}
	dir, tag := path.Split(name)
	isHold := strings.HasSuffix(dir, "/_manifests/tags/") && oci.IsHoldTag(tag)
	return isHold || h.private.contains(name)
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

// List implements driver.StorageDriver. It filters only if ctx has filterListsKey, which guard sets for GET
// requests. The registry also calls List to find the tags of a manifest that is being deleted, and a deletion
// must find the hidden tags, too.
func (h hidingDriver) List(ctx context.Context, dir string) ([]string, error) {
	files, err := h.StorageDriver.List(ctx, dir)
	if ctx.Value(filterListsKey{}) == nil {
		return files, err
	}
	return slices.DeleteFunc(files, func(file string) bool { return h.hides(ctx, file) }), err
}

// filterListsKey makes hidingDriver.List filter its result. It is set in the context of a GET request from
// outside this process.
type filterListsKey struct{}
