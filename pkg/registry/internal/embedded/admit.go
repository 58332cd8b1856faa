package embedded

import (
	"encoding/json"
	"io"
	"net/http"
	"path"
	"strings"

	"github.com/distribution/distribution/v3/registry/api/errcode"
)

// admitStep is how many bytes of an upload are written between two checks of the disk.
const admitStep = 1 << 20

// admit wraps a handler, and refuses the uploads for which the disk has no space. It asks before the first byte, and again
// while they arrive: many clients don't announce a length, and others write to the disk, too.
func (e *Registry) admit(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		repo := repositoryOf(r)
		id := path.Base(r.URL.Path)
		own := isOwn(r.Context())
		isUpload := isPush(r) && strings.HasPrefix(r.URL.Path, "/v2/"+repo+"/blobs/uploads/")
		if e.cfg.Admit == nil || !isUpload || r.ContentLength == 0 {
			next.ServeHTTP(w, r)
			return
		}
		body := &admittedBody{
			ReadCloser: r.Body,
			left:       r.ContentLength,
			ask: func(bytes int64) error {
				if !own && uploadID.MatchString(id) {
					e.garbage.pushes.note(repo, id, true)
				}
				return e.cfg.Admit(r.Context(), bytes, own)
			},
		}
		if body.check() == nil {
			admitted := r.WithContext(r.Context())
			admitted.Body = body
			next.ServeHTTP(unlessRefused{w, body}, admitted)
		}
		if body.refusal == nil {
			return
		}
		e.garbage.pushes.forget(repo, id)
		_, _ = io.Copy(io.Discard, r.Body) // a client that is still sending would only see a broken connection
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusInsufficientStorage)
		_ = json.NewEncoder(w).Encode(errcode.Errors{errcode.ErrorCodeUnknown.WithMessage(body.refusal.Error())})
	})
}

// admittedBody is the body of an upload. It fails as soon as the rest does not fit.
type admittedBody struct {
	io.ReadCloser
	ask     func(bytes int64) error
	left    int64 // negative: the length is unknown
	granted int64 // bytes until the next check
	refusal error
}

func (b *admittedBody) check() error {
	if b.refusal != nil || b.granted > 0 || b.left == 0 {
		return b.refusal
	}
	need := b.left
	if need < 0 { // the length is unknown
		need = admitStep
	}
	b.granted, b.refusal = admitStep, b.ask(need)
	return b.refusal
}

func (b *admittedBody) Read(p []byte) (int, error) {
	if err := b.check(); err != nil {
		return 0, err
	}
	n, err := b.ReadCloser.Read(p)
	b.left -= int64(n)
	b.granted -= int64(n)
	return n, err
}

// unlessRefused discards the response to an upload whose body was refused, since it would not give the reason.
type unlessRefused struct {
	http.ResponseWriter
	body *admittedBody
}

func (w unlessRefused) WriteHeader(status int) {
	if w.body.refusal == nil {
		w.ResponseWriter.WriteHeader(status)
	}
}

func (w unlessRefused) Write(p []byte) (int, error) {
	if w.body.refusal != nil {
		return len(p), nil
	}
	return w.ResponseWriter.Write(p)
}
