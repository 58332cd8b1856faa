package web

import (
	"bytes"
	"context"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"fmt"
	"io/fs"
	"log/slog"
	"mime"
	"net/http"
	"path"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Fabric provides the data for the page. It answers requests like the agent's AdminService. A method with the
// parameter send calls it for each message in order, until send fails, the response is complete, or ctx ends.
// Errors are gRPC statuses.
type Fabric interface {
	Tree(ctx context.Context, req *adminv1.TreeRequest, send func(*adminv1.TreeResponse) error) error
	Where(ctx context.Context, req *adminv1.WhereRequest, send func(*adminv1.WhereResponse) error) error
	Pending(ctx context.Context, req *adminv1.PendingRequest, send func(*adminv1.PendingResponse) error) error
	Rollouts(ctx context.Context, req *adminv1.RolloutsRequest, send func(*adminv1.RolloutsResponse) error) error
	Why(ctx context.Context, req *adminv1.WhyRequest) (*adminv1.WhyResponse, error)
	Lists
}

// Lists is the part of Fabric that returns lists, such as those of images and events, and the agent's version.
type Lists interface {
	Images(ctx context.Context, req *adminv1.ImagesRequest, send func(*adminv1.ImagesResponse) error) error
	Events(ctx context.Context, req *adminv1.EventsRequest, send func(*adminv1.EventsResponse) error) error
	Conflicts(ctx context.Context) (*adminv1.ConflictsResponse, error)
	Deletions(ctx context.Context) (*adminv1.DeletionsResponse, error)
	Version(ctx context.Context) (*adminv1.VersionResponse, error)
}

// These are the defaults for the fields of Config. A watcher is a client of /api/v1/watch, and a feed is a
// document that such clients watch.
const (
	// DefaultMaxWatchers is the maximum number of watchers.
	DefaultMaxWatchers = 64
	// DefaultWriteTimeout is how long a watcher may take to read a message.
	DefaultWriteTimeout = 10 * time.Second
	// DefaultPause is the minimum time between two changes of a feed that are sent to a watcher.
	DefaultPause = 250 * time.Millisecond
	// DefaultTick is the interval at which watchers get the server's time.
	DefaultTick = 5 * time.Second
	// DefaultLinger is how long a feed runs after its last watcher has left, so that it still runs when the
	// user returns to a page.
	DefaultLinger = 10 * time.Second
	// DefaultRetry is how soon a stream from the Fabric is requested again after it has ended. It is also the
	// interval for polling the documents that can't be watched.
	DefaultRetry = time.Second
)

// Config is the configuration of a Server. Only Fabric is required.
type Config struct {
	// Fabric provides the data if Readers is nil. Otherwise each Reader has its own Fabric, but this field must
	// still be set.
	Fabric Fabric
	// Readers identifies the people who log in. If it is nil, everybody may view everything and change nothing.
	Readers Readers

	// The following limits and intervals are described at their defaults, such as DefaultMaxWatchers. A zero value
	// selects the default.
	MaxWatchers  int
	WriteTimeout time.Duration
	Pause        time.Duration
	Tick         time.Duration
	Linger       time.Duration
	Retry        time.Duration

	// Logger receives the log. If it is nil, nothing is logged.
	Logger *slog.Logger
	// Registerer registers the metrics. If it is nil, they are not registered.
	Registerer prometheus.Registerer

	// KeyLogin makes the page log in the way that "fanoutctl ui" requires. The page sends the secret from its
	// URL to POST /login, and then sends the key from that response with each later request. The caller must
	// serve that route, and Readers must check the key.
	KeyLogin bool
}

// Server is an http.Handler that serves the page and its API, at / and all paths below it. It serves
// /api/v1/watch only while Run is running.
type Server struct {
	cfg Config
	mux *http.ServeMux
	// hub runs the feeds, and keeps track of their watchers.
	hub *hub
	// crossOrigin rejects the changes that other web sites request.
	crossOrigin *http.CrossOriginProtection
	// droppedWatchers counts the watchers that were disconnected because a write failed, usually because they
	// did not read in time.
	droppedWatchers prometheus.Counter
}

// file is a static file of the page, such as a script.
type file struct {
	body []byte
	// gzipped returns the body compressed with gzip, or nil if that is not worthwhile. The result is cached.
	gzipped     func() []byte
	contentType string
	etag        string
}

//go:embed assets
var assets embed.FS

// Files returns the scripts and styles of the page. Their names and contents may change in any version.
func Files() (fs.FS, error) { return fs.Sub(assets, "assets") }

// withDefaults returns a copy of cfg in which the fields that are not set have their defaults.
func (cfg Config) withDefaults() Config {
	if cfg.MaxWatchers <= 0 {
		cfg.MaxWatchers = DefaultMaxWatchers
	}
	setDefault := func(field *time.Duration, value time.Duration) {
		if *field <= 0 {
			*field = value
		}
	}
	setDefault(&cfg.WriteTimeout, DefaultWriteTimeout)
	setDefault(&cfg.Pause, DefaultPause)
	setDefault(&cfg.Tick, DefaultTick)
	setDefault(&cfg.Linger, DefaultLinger)
	setDefault(&cfg.Retry, DefaultRetry)
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	return cfg
}

// New returns a Server. It sends no requests to the Fabric yet.
func New(cfg Config) (*Server, error) {
	if cfg.Fabric == nil {
		return nil, fmt.Errorf("web: no fabric to show")
	}
	cfg = cfg.withDefaults()

	s := &Server{cfg: cfg, mux: http.NewServeMux(), hub: newHub(cfg), crossOrigin: http.NewCrossOriginProtection()}
	if err := s.registerMetrics(cfg.Registerer); err != nil {
		return nil, err
	}
	for pattern, handler := range s.routes() {
		s.mux.HandleFunc(pattern, handler)
	}
	return s, nil
}

// Run serves watchers until ctx ends, and returns when all its goroutines have ended.
func (s *Server) Run(ctx context.Context) error {
	s.hub.run(ctx)
	return nil
}

// registerMetrics creates the metrics of the server, and registers them with r unless r is nil.
func (s *Server) registerMetrics(r prometheus.Registerer) error {
	s.droppedWatchers = prometheus.NewCounter(prometheus.CounterOpts{
		Name: "fanout_web_watchers_dropped_total",
		Help: "Clients of the web page that were disconnected because they did not read in time.",
	})
	if r == nil {
		return nil
	}

	watching := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "fanout_web_watchers",
		Help: "Connected clients of the web page.",
	}, func() float64 { return float64(s.hub.countWatchers()) })
	for _, c := range []prometheus.Collector{s.droppedWatchers, watching} {
		if err := r.Register(c); err != nil {
			return err
		}
	}
	return nil
}

// files returns the files of the page by name. Most agents never serve them, so they are read only on the
// first request.
var files = sync.OnceValue(func() map[string]file {
	all := map[string]file{}
	list, _ := assets.ReadDir("assets") // Embedded files can always be read.
	for _, e := range list {
		body, _ := assets.ReadFile(path.Join("assets", e.Name()))
		all[e.Name()] = newFile(e.Name(), body)
	}

	// The embedded file of the manual is only a frame. manualPage inserts the text into it.
	all[manualFile] = newFile(manualFile, manualPage(all[manualFile].body))

	// The variants of index.html differ only in the attribute data-login, which the scripts read.
	index := all["index.html"].body
	loginStates := map[string]string{indexLoggedIn: "in", indexLoggedOut: "out", indexKeyLogin: "key"}
	for name, state := range loginStates {
		body := bytes.Replace(index, []byte("<html "), []byte(`<html data-login="`+state+`" `), 1)
		all[name] = newFile(name, body)
	}
	return all
})

// These are the names of the variants of index.html for a server with logins. Server.indexFile chooses among
// them.
const (
	indexLoggedIn  = "in/index.html"
	indexLoggedOut = "out/index.html"
	indexKeyLogin  = "key/index.html"
)

// newFile prepares a file for serving. The extension of name determines its content type.
func newFile(name string, body []byte) file {
	sum := sha256.Sum256(body)
	f := file{
		body:        body,
		etag:        `"` + hex.EncodeToString(sum[:8]) + `"`,
		contentType: mime.TypeByExtension(path.Ext(name)),
	}

	// Package mime also uses the tables of the machine, which can differ, so the important types are fixed here.
	switch path.Ext(name) {
	case ".js":
		f.contentType = "text/javascript; charset=utf-8"
	case ".css":
		f.contentType = "text/css; charset=utf-8"
	case ".html":
		f.contentType = "text/html; charset=utf-8"
	case ".svg":
		f.contentType = "image/svg+xml"
	}

	f.gzipped = sync.OnceValue(func() []byte {
		compressed, _ := compress(body) // Writing to memory never fails.
		return compressed
	})
	return f
}

// ServeHTTP implements http.Handler. It adds security headers to every response.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Security-Policy", "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; object-src 'none'")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("X-Frame-Options", "DENY")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	s.mux.ServeHTTP(w, r)
}

// serveFile serves a file of the page. The browser has to check on each use whether the file has changed, so
// that an old script never gets new documents after an upgrade.
func (s *Server) serveFile(w http.ResponseWriter, r *http.Request, name string) {
	f, ok := files()[name]
	if !ok {
		http.NotFound(w, r)
		return
	}

	h := w.Header()
	h.Set("Cache-Control", "no-cache")
	h.Set("ETag", f.etag)
	h.Set("Vary", "Accept-Encoding")
	h.Set("Content-Type", f.contentType)
	if strings.Contains(r.Header.Get("If-None-Match"), f.etag) {
		w.WriteHeader(http.StatusNotModified)
		return
	}

	body := f.body
	if acceptsGzip(r) {
		if compressed := f.gzipped(); compressed != nil {
			h.Set("Content-Encoding", "gzip")
			body = compressed
		}
	}
	h.Set("Content-Length", fmt.Sprint(len(body)))
	_, _ = w.Write(body)
}
