package world

import (
	"bytes"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// These are the habits of a Harbor whose storage or jobservice is broken.

// NoSpace is the body with which Harbor refuses a write to a full disk. The status is 500.
const NoSpace = `{"errors":[{"code":"UNKNOWN","message":"unknown error",` +
	`"detail":{"DriverName":"filesystem","Enclosed":{"Op":"write","Path":"/storage/upload","Err":28}}}]}`

// NeedsSpace reports whether a request writes to a registry's storage.
func NeedsSpace(req *http.Request) bool {
	writes := req.Method == http.MethodPost || req.Method == http.MethodPatch || req.Method == http.MethodPut
	return writes && strings.HasPrefix(req.URL.Path, "/v2/")
}

// FillDisk lets all uploads fail. Pulls and the API still work.
func (r *Registry) FillDisk() (free func()) {
	return r.AddFault(harbortest.Fault{
		Match: NeedsSpace, Status: http.StatusInternalServerError, ContentType: "application/json", Body: NoSpace,
	})
}

// StopJobs loses all webhooks.
func (r *Registry) StopJobs() (start func()) {
	r.jobsStopped.Store(true)
	return func() { r.jobsStopped.Store(false) }
}

// damagedFile is what the storage has in place of a blob.
type damagedFile struct {
	content []byte
	removed bool
}

// DamageFile replaces the file of a blob. HEAD and mounts still succeed from the cache, and uploads leave the file as it is.
func (r *Registry) DamageFile(digest string, content []byte) {
	r.files.Store(digest, damagedFile{content: content})
}

// RemoveFile removes the file of a blob. It reads like an empty one, but the next upload replaces it.
func (r *Registry) RemoveFile(digest string) { r.files.Store(digest, damagedFile{removed: true}) }

// serveDamaged answers the read of a damaged file, and reports whether the request was one.
func (r *Registry) serveDamaged(w http.ResponseWriter, req *http.Request) bool {
	if req.Method == http.MethodPut {
		uploaded := req.URL.Query().Get("digest")
		if file, found := r.files.Load(uploaded); found && file.(damagedFile).removed {
			r.files.Delete(uploaded)
		}
	}
	repo, digest, _ := strings.Cut(strings.TrimPrefix(req.URL.Path, "/v2/"), "/blobs/")
	file, found := r.files.Load(digest)
	if !found || req.Method != http.MethodGet {
		return false
	}
	whole, listed := r.Content(repo, digest)
	if !listed {
		return false
	}
	content := file.(damagedFile).content
	w.Header().Set("Content-Type", "application/octet-stream")
	http.ServeContent(w, req, "", time.Time{}, io.NewSectionReader(bytes.NewReader(content), 0, int64(len(whole))))
	return true
}
