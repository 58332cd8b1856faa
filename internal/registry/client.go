package registry

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/go-containerregistry/pkg/name"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/registry/oci"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Types of registry.
const (
	// TypeOCI is any registry that follows the OCI distribution specification.
	TypeOCI = "oci"
	// TypeHarbor is Harbor 2.x.
	TypeHarbor = "harbor"
)

// Defaults and limits.
const (
	// DefaultChunkBytes is the maximum size of an upload request; see PartBytes.
	DefaultChunkBytes = 32 << 20
	// MaxManifestBytes is the maximum size of a manifest.
	MaxManifestBytes = oci.MaxManifestBytes
	// DefaultHeaderTimeout is how long a registry may take until its response begins.
	DefaultHeaderTimeout = 60 * time.Second
	// DefaultCommitTimeout bounds the additional time for the response to the request that closes an upload,
	// which grows with the size of the blob: some registries copy the blob in their storage then.
	DefaultCommitTimeout = 10 * time.Minute
	// DefaultStallTimeout is how long a body may make no progress.
	DefaultStallTimeout = 60 * time.Second
	// DefaultUserAgent is the User-Agent unless Config has one.
	DefaultUserAgent = "fanout"
	// HarborUserAgent is always sent to Harbor, which counts a pull for every GET of a manifest unless the
	// header has exactly this value.
	HarborUserAgent = "harbor-registry-client"
)

// Descriptor names content: media type, digest, size, artifact type.
type Descriptor = catalogv1.Descriptor

// Manifest is an image manifest, an index, or another manifest, with the bytes that were pushed.
type Manifest struct {
	MediaType string
	// Digest as "sha256:<64 hex>".
	Digest  string
	Content []byte
}

// BlobSource is a blob that may still be arriving.
type BlobSource interface {
	// Size of the whole blob.
	Size() int64
	// Wait blocks until there is at least one byte at off, and returns how many bytes are available from off
	// on.
	Wait(ctx context.Context, off int64) (int64, error)
	// ReadAt reads bytes that Wait has reported as available.
	ReadAt(p []byte, off int64) (int, error)
}

// Config of a Client. Type and URL are required.
type Config struct {
	// Type of the registry: TypeOCI or TypeHarbor; empty: TypeOCI.
	Type string
	// URL as http(s)://HOST[:PORT], without a path.
	URL string
	// TokenService is the address of the registry's token service, as http(s)://HOST[:PORT]. It is required
	// only if that is another private address than the registry's.
	TokenService string
	// Username; if empty, credentials are taken from ~/.docker/config.json and its helpers, or none are sent.
	Username string
	// Password is called at the start, and again whenever the registry refuses it, so that a renewed secret
	// is found. A refused password is not sent again for some minutes.
	Password func() (string, error)
	// PasswordWritten returns when the password was last stored; nil: not known. When that changes, a refused password
	// is sent again at once, since its account may have been repaired.
	PasswordWritten func() time.Time
	// CAFile contains PEM certificates to trust in addition to the system's.
	CAFile string
	// InsecureSkipVerify accepts any certificate.
	InsecureSkipVerify bool
	// UserAgent is sent with every request; empty: DefaultUserAgent. Harbor always gets HarborUserAgent.
	UserAgent string
	// Transport replaces the HTTP transport; CAFile and InsecureSkipVerify are ignored then.
	Transport http.RoundTripper
	// Env replaces the network of the machine in tests; nil: the real one.
	Env *env.Env
	// Logger; nil: no logs.
	Logger *slog.Logger
	// Rename returns the name of a repository in this registry; nil: the same name. All methods take the
	// names that Rename takes, except for the sources of mounts. If Rename returns an error, requests about
	// the repository are refused as ErrName, with that reason. It must be safe for concurrent use.
	Rename func(repository string) (string, error)
	// NewProject returns how to set up the project of a repository, before the client creates it in Harbor. After an
	// error it does not create it. If it is nil, new projects are private.
	NewProject func(ctx context.Context, repository string) (ProjectSettings, error)
	// MayWrite is called before each request that changes a repository, with its name as the methods take it. If
	// it returns false, the request is not sent, and fails as ErrShadow; else done is called after the request. nil:
	// all are sent. It must be safe for concurrent use.
	MayWrite func(repository string) (done func(), ok bool)
	// ChunkBytes is the maximum size of an upload request; 0: DefaultChunkBytes.
	ChunkBytes int64
	// HeaderTimeout, CommitTimeout and StallTimeout; 0: the defaults.
	HeaderTimeout, CommitTimeout, StallTimeout time.Duration
	// ObeyRateLimit makes all requests fail with ErrTooMany without being sent, once two paths have got a 429 in a row.
	// That lasts as long as Retry-After says, at least a second and at most a minute.
	ObeyRateLimit bool
}

// Client sends requests to one registry.
type Client struct {
	log           *slog.Logger
	base          *url.URL
	isHarbor      bool
	chunkBytes    int64
	commitTimeout time.Duration
	rename        func(string) (string, error)
	newProject    func(context.Context, string) (ProjectSettings, error)
	mayWrite      func(string) (func(), bool)
	auth          *authenticator
	transport     http.RoundTripper
	rateLimit     *rateLimit // nil without Config.ObeyRateLimit
	// fallbackLocks serialises changes of a fallback tag.
	fallbackLocks keyedLock
	// uploadStrategies is how this registry accepts uploads.
	uploadStrategies strategyCache
	// projectLocks serialises the creation of projects.
	projectLocks keyedLock
	// loggedCancelRefusal: the log has said that uploads can't be cancelled.
	loggedCancelRefusal atomic.Bool

	mu sync.Mutex
	// existingProjects that are known to exist (Harbor).
	existingProjects map[string]bool
	// projectKinds of projects (Harbor), see proxy_cache.go.
	projectKinds map[string]projectKind
	// noReferrersAPIAt is when the registry was last found to lack the referrers API.
	noReferrersAPIAt time.Time
	// deletionRefusal is the registry's last refusal to delete manifests, and deletionRefusedAt its time.
	deletionRefusal   *Error
	deletionRefusedAt time.Time

	lastByteReads lastByteReads // see StoredSize
}

// New checks cfg. It sends no request; see Ping.
func New(cfg Config) (*Client, error) {
	base, err := parseURL(cfg.URL)
	if err != nil {
		return nil, err
	}
	switch cfg.Type {
	case "", TypeOCI, TypeHarbor:
	default:
		return nil, fmt.Errorf("registry type %q: want %s or %s: %w", cfg.Type, TypeHarbor, TypeOCI, ErrInvalid)
	}
	if cfg.ChunkBytes < 0 {
		return nil, fmt.Errorf("registry chunk of %d bytes: %w", cfg.ChunkBytes, ErrInvalid)
	}
	reg, err := name.NewRegistry(base.Host)
	if err != nil {
		return nil, fmt.Errorf("registry url %q: %v: %w", cfg.URL, err, ErrInvalid)
	}
	// Some names are aliases of another host.
	base.Host = reg.RegistryStr()
	tokenService, err := parseTokenService(cfg.TokenService, base)
	if err != nil {
		return nil, err
	}
	inner, err := newTransport(cfg)
	if err != nil {
		return nil, err
	}
	c := &Client{
		log:              cfg.Logger,
		base:             base,
		transport:        inner,
		isHarbor:         cfg.Type == TypeHarbor,
		chunkBytes:       orDefault(cfg.ChunkBytes, DefaultChunkBytes),
		commitTimeout:    orDefault(cfg.CommitTimeout, DefaultCommitTimeout),
		rename:           cfg.Rename,
		newProject:       cfg.NewProject,
		mayWrite:         cfg.MayWrite,
		existingProjects: map[string]bool{},
		projectKinds:     map[string]projectKind{},
	}
	if c.log == nil {
		c.log = slog.New(slog.DiscardHandler)
	}
	userAgent := orDefault(cfg.UserAgent, DefaultUserAgent)
	if c.isHarbor {
		userAgent = HarborUserAgent
	}
	c.auth = &authenticator{
		registry:           reg,
		creds:              newCredentials(cfg, reg),
		configuredAsHarbor: c.isHarbor,
		tokenService:       tokenService,
		outbound: &outbound{
			inner:         inner,
			userAgent:     userAgent,
			host:          base.Host,
			scheme:        base.Scheme,
			headerTimeout: orDefault(cfg.HeaderTimeout, DefaultHeaderTimeout),
			stallTimeout:  orDefault(cfg.StallTimeout, DefaultStallTimeout),
		},
	}
	if cfg.ObeyRateLimit {
		c.rateLimit = new(rateLimit)
	}
	return c, nil
}

// CloseIdleConnections closes the connections that no request uses. The client stays usable.
func (c *Client) CloseIdleConnections() {
	(&http.Client{Transport: c.transport}).CloseIdleConnections()
}

func orDefault[T comparable](v, fallback T) T {
	var zero T
	if v == zero {
		return fallback
	}
	return v
}

func parseURL(s string) (*url.URL, error) {
	u, err := url.Parse(s)
	if err != nil {
		return nil, fmt.Errorf("registry url: %w: %w", err, ErrInvalid)
	}
	switch {
	case u.Scheme != "http" && u.Scheme != "https" || u.Host == "":
		return nil, fmt.Errorf("registry url %q: want http://HOST[:PORT] or https://HOST[:PORT]: %w", clean(s),
			ErrInvalid)
	case u.User != nil:
		return nil, fmt.Errorf("registry url: it must not contain credentials; set the user name and the "+
			"password file: %w", ErrInvalid)
	case strings.Trim(u.Path, "/") != "" || u.RawQuery != "" || u.Fragment != "":
		return nil, fmt.Errorf("registry url %q: nothing may follow the host: %w", clean(s), ErrInvalid)
	}
	return &url.URL{Scheme: u.Scheme, Host: u.Host}, nil
}

// Ping returns nil if the registry answers and accepts the credentials.
func (c *Client) Ping(ctx context.Context) error {
	req := call{
		op:            OpPing,
		method:        http.MethodGet,
		path:          "/v2/",
		okStatuses:    []int{http.StatusOK},
		basicAuth:     c.isHarbor,
		needsNewLogin: true,
	}
	resp, err := c.do(ctx, req)
	if err != nil {
		return err
	}
	defer closeBody(resp)
	if isHTML(resp.Header) {
		return req.invalidResponse(resp, "")
	}
	return nil
}

// CloseIdle closes idle connections, as at the end of a program or a test.
func (c *Client) CloseIdle() {
	if out, ok := c.auth.outbound.(*outbound); ok {
		if t, ok := out.inner.(interface{ CloseIdleConnections() }); ok {
			t.CloseIdleConnections()
		}
	}
}
