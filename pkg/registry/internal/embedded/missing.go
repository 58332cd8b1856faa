package embedded

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/distribution/distribution/v3/registry/api/errcode"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/registry/oci"
)

// stalledClientTimeout is how long a client may stop reading a blob before the registry gives up on it. While
// the blob is open, the agent can't free its space.
const stalledClientTimeout = time.Minute

// answerMisses wraps a handler, and replaces its 404 responses to pulls from outside this process. The client
// gets the content from Config.Missing if that can provide it, or else the reason why it is missing. If there
// is neither, it gets the original response.
func (e *Registry) answerMisses(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		repo, kind, reference := splitPath(r)
		answer := e.missAnswerFor(r, repo, kind, reference)
		if answer == nil {
			next.ServeHTTP(w, r)
			return
		}

		recorder := &notFoundRecorder{ResponseWriter: w}
		next.ServeHTTP(recorder, r)
		if !recorder.notFound {
			return
		}

		answered := answer(w, r, repo, reference)
		if !answered {
			w.WriteHeader(http.StatusNotFound)
			_, _ = w.Write(recorder.body)
		}
	})
}

// missAnswer replaces a 404 response. It returns false, and writes nothing, if it has no better response.
type missAnswer func(w http.ResponseWriter, r *http.Request, repo, reference string) (answered bool)

// missAnswerFor returns the function that replaces a 404 response to r, or nil if that response must not be
// replaced. repo, kind and reference are the parts of the request's path.
func (e *Registry) missAnswerFor(r *http.Request, repo, kind, reference string) missAnswer {
	if repo == "" || isInProcess(r.Context()) || isPush(r) {
		return nil // this is not a pull from outside
	}

	switch kind {
	case "manifests":
		if e.gate.isCheckBeforePush(r) {
			return nil // the client asks whether it must push the manifest, and would skip that without the 404
		}
		if oci.ValidTag(reference) || digests.Valid(reference) {
			return e.answerManifest
		}
	case "blobs":
		// HEAD is excluded, because a pushing client uses it to find the blobs that it must upload.
		if digests.Valid(reference) && r.Method == http.MethodGet {
			return e.answerBlob
		}
	}
	return nil
}

// answerManifest responds to the pull of a manifest that the registry lacks, with the manifest from
// Config.Missing or with the reason for its absence. It returns false, and writes nothing, if it has neither.
func (e *Registry) answerManifest(w http.ResponseWriter, r *http.Request, repo, reference string) (answered bool) {
	var fetchErr error
	if e.cfg.Missing != nil {
		m, err := e.cfg.Missing.Manifest(r.Context(), repo, reference)
		if err == nil {
			serveContent(w, r, m.MediaType, m.Digest, bytes.NewReader(m.Content))
			return true
		}
		fetchErr = err
	}

	miss, explained := e.explainMiss(repo, reference, fetchErr)
	if !explained {
		return false
	}

	// When containerd looks up an image at a mirror, it does not print the body of the response. So send the
	// reason in the status line.
	if resolvesAtMirror(r) {
		if written := writeStatusLine(w, miss.Reason); written {
			return true
		}
	}

	detail := "unknown tag=" + reference
	if !oci.ValidTag(reference) {
		detail = "unknown manifest name=" + repo + " revision=" + reference
	}
	serveMiss(w, errcode.ErrorCodeManifestUnknown, miss, detail)
	return true
}

// explainMiss finds the reason why a manifest is missing. It takes the reason from fetchErr, which is the error
// of Config.Missing or nil. If that has none, it asks Config.WhyMissing.
func (e *Registry) explainMiss(repo, reference string, fetchErr error) (_ *registry.Miss, explained bool) {
	if miss, ok := errors.AsType[*registry.Miss](fetchErr); ok && miss.Reason != "" {
		return miss, true
	}

	// WhyMissing is not asked about digests, or about tags that are derived from a digest.
	isImageTag := oci.ValidTag(reference) && !oci.IsDigestTag(reference)
	if !isImageTag || e.cfg.WhyMissing == nil {
		return nil, false
	}
	reason := e.cfg.WhyMissing(repo, reference)
	return &registry.Miss{Reason: reason}, reason != ""
}

// answerBlob is like answerManifest, for a blob.
func (e *Registry) answerBlob(w http.ResponseWriter, r *http.Request, repo, digest string) (answered bool) {
	if e.cfg.Missing == nil {
		return false
	}

	blob, err := e.cfg.Missing.Blob(r.Context(), repo, digest)
	if miss, explained := errors.AsType[*registry.Miss](err); explained {
		serveMiss(w, errcode.ErrorCodeBlobUnknown, miss, digest)
		return true
	}
	if err != nil {
		return false
	}
	defer blob.Close()

	// net/http would read multiple ranges after the blob is closed, so such a request gets the whole blob.
	if strings.Contains(r.Header.Get("Range"), ",") {
		r.Header.Del("Range")
	}
	serveContent(streamingWriter{w}, r, "application/octet-stream", digest, blob)
	return true
}

func serveContent(w http.ResponseWriter, r *http.Request, mediaType, digest string, content io.ReadSeeker) {
	w.Header().Set("Content-Type", mediaType)
	w.Header().Set("Docker-Content-Digest", digest)
	http.ServeContent(w, r, "" /* name */, time.Time{} /* no modification time */, content)
}

// serveMiss sends an error response with the reason of a miss. The message begins with the usual text for the
// error code, because scripts search for that text.
func serveMiss(w http.ResponseWriter, code errcode.ErrorCode, miss *registry.Miss, detail string) {
	if miss.Temporary {
		code = errcode.ErrorCodeUnavailable
	}
	_ = errcode.ServeJSON(w, code.WithMessage(code.Message()+": "+miss.Reason).WithDetail(detail))
}

// notFoundRecorder records a response with the status 404 instead of sending it. It passes all other responses
// on.
type notFoundRecorder struct {
	http.ResponseWriter
	notFound bool
	body     []byte
}

func (w *notFoundRecorder) WriteHeader(status int) {
	w.notFound = status == http.StatusNotFound
	if !w.notFound {
		w.ResponseWriter.WriteHeader(status)
	}
}

func (w *notFoundRecorder) Write(p []byte) (int, error) {
	if w.notFound {
		w.body = append(w.body, p...)
		return len(p), nil
	}
	return w.ResponseWriter.Write(p)
}

// Unwrap lets http.ResponseController reach the underlying writer.
func (w *notFoundRecorder) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// streamingWriter sends a blob that may still be arriving. It flushes the headers at once, since clients wait
// only briefly for them. A write fails if the client does not read for stalledClientTimeout.
type streamingWriter struct{ http.ResponseWriter }

func (w streamingWriter) WriteHeader(status int) {
	w.ResponseWriter.WriteHeader(status)
	_ = http.NewResponseController(w.ResponseWriter).Flush()
}

func (w streamingWriter) Write(p []byte) (int, error) {
	connection := http.NewResponseController(w.ResponseWriter)
	_ = connection.SetWriteDeadline(time.Now().Add(stalledClientTimeout))
	n, err := w.ResponseWriter.Write(p)
	_ = connection.SetWriteDeadline(time.Time{})
	return n, err
}
