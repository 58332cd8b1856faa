package embedded

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"path"
	"strings"

	"github.com/distribution/distribution/v3/registry/api/errcode"
)

// admitStep is how many bytes of an upload are written between two checks of the disk.
const admitStep = 1 << 20

// admit wraps a handler, and refuses an upload with status 507 if the disk has no space for it. It calls
// Config.Admit before the first byte, and again while the bytes arrive, because many clients don't announce a
// length, and other writers also use the disk.
func (e *Registry) admit(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		repo := repositoryOf(r)
		isUpload := isPush(r) && strings.HasPrefix(r.URL.Path, "/v2/"+repo+"/blobs/uploads/")
		if e.cfg.Admit == nil || !isUpload || r.ContentLength == 0 {
			next.ServeHTTP(w, r)
			return
		}

		id := path.Base(r.URL.Path)
		body := &admittedBody{
			ReadCloser: r.Body,
			remaining:  r.ContentLength,
			checkDisk:  func(bytes int64) error { return e.checkDiskForUpload(r.Context(), repo, id, bytes) },
		}
		if err := body.checkSpace(); err != nil {
			e.refuseUpload(w, r, repo, id, err)
			return
		}

		admitted := r.WithContext(r.Context()) // a shallow copy, so that r keeps its own body
		admitted.Body = body
		next.ServeHTTP(discardIfRefusedWriter{w, body}, admitted)
		if body.refusal != nil { // the space ran out while next was reading the body
			e.refuseUpload(w, r, repo, id, body.refusal)
		}
	})
}

// checkDiskForUpload returns an error if the disk has no space for that many more bytes of the upload id.
func (e *Registry) checkDiskForUpload(ctx context.Context, repo, id string, bytes int64) error {
	// Admit may free space with Reclaim, which spares only the recorded pushes of clients from outside. So record
	// this one first. The first request of an upload has no ID yet.
	inProcess := isInProcess(ctx)
	if !inProcess && uploadID.MatchString(id) {
		e.collector.pushes.record(repo, id, true /* isWrite */)
	}
	return e.cfg.Admit(ctx, bytes, inProcess)
}

// refuseUpload responds with status 507 and the reason, and lets Reclaim remove what the upload has written.
func (e *Registry) refuseUpload(w http.ResponseWriter, r *http.Request, repo, id string, reason error) {
	e.collector.pushes.forget(repo, id)

	// Read the rest of the body, or a client that is still sending would only see a broken connection.
	_, _ = io.Copy(io.Discard, r.Body)
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusInsufficientStorage)
	_ = json.NewEncoder(w).Encode(errcode.Errors{errcode.ErrorCodeUnknown.WithMessage(reason.Error())})
}

// admittedBody is the body of an upload. Read fails as soon as the rest of the body does not fit on the disk.
type admittedBody struct {
	io.ReadCloser
	// checkDisk returns an error if the disk has no space for that many more bytes.
	checkDisk func(bytes int64) error
	// remaining is the number of unread bytes. It is negative if the length is unknown.
	remaining int64
	// untilNextCheck is the number of bytes that may be read before checkDisk is called again.
	untilNextCheck int64
	// refusal is the error of checkDisk, once it has failed.
	refusal error
}

// checkSpace returns the refusal, or nil if the upload may continue. It calls checkDisk once for every
// admitStep bytes, and not at all after a refusal or at the end of the body.
func (b *admittedBody) checkSpace() error {
	if b.refusal != nil {
		return b.refusal
	}
	if b.untilNextCheck > 0 || b.remaining == 0 {
		return nil
	}

	need := b.remaining
	if need < 0 { // the length is unknown
		need = admitStep
	}
	b.refusal = b.checkDisk(need)
	b.untilNextCheck = admitStep
	return b.refusal
}

func (b *admittedBody) Read(p []byte) (int, error) {
	if err := b.checkSpace(); err != nil {
		return 0, err
	}
	n, err := b.ReadCloser.Read(p)
	b.remaining -= int64(n)
	b.untilNextCheck -= int64(n)
	return n, err
}

// discardIfRefusedWriter discards the response of the distribution registry if the body of the upload was
// refused. That response would not contain the reason, so Registry.admit writes another one.
type discardIfRefusedWriter struct {
	http.ResponseWriter
	body *admittedBody
}

func (w discardIfRefusedWriter) WriteHeader(status int) {
	if w.body.refusal == nil {
		w.ResponseWriter.WriteHeader(status)
	}
}

func (w discardIfRefusedWriter) Write(p []byte) (int, error) {
	if w.body.refusal != nil {
		return len(p), nil
	}
	return w.ResponseWriter.Write(p)
}
