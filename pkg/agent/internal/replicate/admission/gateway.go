package admission

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/registry"
)

// Registry is the registry of this site. *local.Registry implements it.
type Registry interface {
	Resolve(ctx context.Context, repo, reference string) (*registry.Descriptor, error)
	Manifest(ctx context.Context, repo, reference string) (registry.Manifest, error)
	StatBlob(ctx context.Context, repo, digest string) (int64, error)
	OpenBlob(ctx context.Context, repo, digest string, off, length int64) (io.ReadCloser, error)
	Referrers(ctx context.Context, repo, digest string) ([]*registry.Descriptor, error)
}

const (
	gatewayUser          = "verifier"
	gatewayHeaderTimeout = 10 * time.Second
)

// gateway serves one repository to one run of a verifier, read-only and on the loopback interface. So a verifier needs
// no account or certificate for the registry, and the same command works at every member.
type gateway struct {
	registry   Registry
	repository string
	// address has the form HOST:PORT.
	address string
	// password keeps out the other users of the machine.
	password string

	server *http.Server
	served chan struct{} // It is closed when the server has stopped.
	// firstErr is the first failure of the registry.
	firstErr atomic.Pointer[error]
}

func openGateway(e *env.Env, source Registry, repository string) (*gateway, error) {
	listener, err := e.OrReal().Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}

	g := &gateway{
		registry:   source,
		repository: repository,
		address:    listener.Addr().String(),
		password:   rand.Text(),
		served:     make(chan struct{}),
	}
	g.server = &http.Server{
		Handler:           g,
		ReadHeaderTimeout: gatewayHeaderTimeout,
		ErrorLog:          log.New(io.Discard, "", 0), // Clients try TLS first.
	}
	go func() {
		defer close(g.served)
		_ = g.server.Serve(listener) // If it fails early, the verifier can't read the image, and admits nothing.
	}()
	return g, nil
}

func (g *gateway) close() {
	_ = g.server.Close() // It fails only for a listener that is closed already.
	<-g.served
}

// dockerConfig returns the file config.json from which registry clients read the login.
func (g *gateway) dockerConfig() []byte {
	login := base64.StdEncoding.EncodeToString([]byte(gatewayUser + ":" + g.password))
	return fmt.Appendf(nil, `{"auths": {%q: {"auth": %q}}}`, g.address, login)
}

// failure returns the first error with which the registry has failed a request, or nil. That some content is missing is
// no failure.
func (g *gateway) failure() error {
	if err := g.firstErr.Load(); err != nil {
		return *err
	}
	return nil
}

// ServeHTTP implements the part of the distribution API that pulls an image and its referrers.
func (g *gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	_, password, _ := r.BasicAuth()
	if subtle.ConstantTimeCompare([]byte(password), []byte(g.password)) != 1 {
		w.Header().Set("WWW-Authenticate", `Basic realm="fanout"`)
		writeError(w, http.StatusUnauthorized, "UNAUTHORIZED", "use the login in $DOCKER_CONFIG/config.json")
		return
	}
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		writeError(w, http.StatusMethodNotAllowed, "UNSUPPORTED", "a verifier can only read")
		return
	}
	if r.URL.Path == "/v2/" {
		return
	}

	rest, isInRepository := strings.CutPrefix(r.URL.Path, "/v2/"+g.repository+"/")
	kind, reference, _ := strings.Cut(rest, "/")
	isDigest := registry.ValidDigest(reference)
	isReference := isDigest || registry.ValidTag(reference)
	switch {
	case !isInRepository:
		writeError(w, http.StatusNotFound, "NAME_UNKNOWN", "a verifier can only read the repository of its image")
	case kind == "manifests" && isReference:
		g.serveError(w, r, "MANIFEST_UNKNOWN", g.serveManifest(w, r, reference))
	case kind == "blobs" && isDigest:
		g.serveError(w, r, "BLOB_UNKNOWN", g.serveBlob(w, r, reference))
	case kind == "referrers" && isDigest:
		g.serveError(w, r, "MANIFEST_UNKNOWN", g.serveReferrers(w, r, reference))
	default:
		writeError(w, http.StatusNotFound, "UNSUPPORTED", "a verifier can only read manifests, blobs and referrers")
	}
}

// serveError answers a request that the registry has failed with err, unless err is nil. unknownCode is the code for
// missing content.
func (g *gateway) serveError(w http.ResponseWriter, r *http.Request, unknownCode string, err error) {
	switch {
	case err == nil, r.Context().Err() != nil:
		// The request is answered, or the verifier no longer waits for it.
	case errors.Is(err, registry.ErrNotFound):
		writeError(w, http.StatusNotFound, unknownCode, "not found")
	default:
		g.firstErr.CompareAndSwap(nil, &err)
		writeError(w, http.StatusFailedDependency, "UNKNOWN", "the registry has failed the request")
	}
}

func (g *gateway) serveManifest(w http.ResponseWriter, r *http.Request, reference string) error {
	manifest, err := g.registry.Manifest(r.Context(), g.repository, reference)
	if err != nil {
		return err
	}

	setHeaders(w, manifest.MediaType, manifest.Digest, int64(len(manifest.Content)))
	_, _ = w.Write(manifest.Content) // A verifier that stops reading is no failure of the registry.
	return nil
}

func (g *gateway) serveBlob(w http.ResponseWriter, r *http.Request, digest string) error {
	size, err := g.registry.StatBlob(r.Context(), g.repository, digest)
	if err != nil {
		return err
	}
	if r.Method == http.MethodHead {
		setHeaders(w, "application/octet-stream", digest, size)
		return nil
	}

	blob, err := g.registry.OpenBlob(r.Context(), g.repository, digest, 0 /* off */, size)
	if err != nil {
		return err
	}
	defer blob.Close()

	setHeaders(w, "application/octet-stream", digest, size)
	_, _ = io.Copy(w, blob) // After an error, the verifier notices that the blob is too short.
	return nil
}

// serveReferrers serves all referrers of a manifest, also if the registry keeps them under a fallback tag. It applies
// no filter, which leaves that to the client.
func (g *gateway) serveReferrers(w http.ResponseWriter, r *http.Request, digest string) error {
	referrers, err := g.registry.Referrers(r.Context(), g.repository, digest)
	if err != nil {
		return err
	}

	entries := []map[string]any{}
	for _, d := range referrers {
		entries = append(entries, map[string]any{
			"mediaType":    d.GetMediaType(),
			"digest":       d.GetDigest(),
			"size":         d.GetSize(),
			"artifactType": d.GetArtifactType(),
		})
	}
	index := map[string]any{"schemaVersion": 2, "mediaType": registry.MediaTypeOCIIndex, "manifests": entries}

	w.Header().Set("Content-Type", registry.MediaTypeOCIIndex)
	_ = json.NewEncoder(w).Encode(index)
	return nil
}

func setHeaders(w http.ResponseWriter, mediaType, digest string, size int64) {
	w.Header().Set("Content-Type", mediaType)
	w.Header().Set("Docker-Content-Digest", digest)
	w.Header().Set("Content-Length", strconv.FormatInt(size, 10))
}

func writeError(w http.ResponseWriter, status int, code, message string) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	fmt.Fprintf(w, `{"errors": [{"code": %q, "message": %q}]}`, code, message)
}
