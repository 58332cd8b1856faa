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

// These are the values of Config.Type.
const (
	// TypeOCI is any registry that follows the OCI distribution specification.
	TypeOCI = "oci"
	// TypeHarbor is Harbor 2.x.
	TypeHarbor = "harbor"
)

// Defaults and limits.
const (
	// DefaultChunkBytes is the default for the maximum size of an upload request.
	DefaultChunkBytes = 32 << 20
	// MaxManifestBytes is the maximum size of a manifest.
	MaxManifestBytes = oci.MaxManifestBytes

	// DefaultHeaderTimeout is how long a registry may take to begin its response.
	DefaultHeaderTimeout = 60 * time.Second
	// DefaultCommitTimeout limits the extra time that a registry gets to answer the request that closes an
	// upload. The extra time grows with the size of the blob, because some registries copy the blob within
	// their storage at that point.
	DefaultCommitTimeout = 10 * time.Minute
	// DefaultStallTimeout is how long the transfer of a request or response body may make no progress.
	DefaultStallTimeout = 60 * time.Second

	// DefaultUserAgent is the User-Agent that is sent if Config.UserAgent is empty.
	DefaultUserAgent = "fanout"
	// HarborUserAgent is the User-Agent that is always sent to Harbor. Harbor counts every GET of a manifest
	// as a pull, unless the header has exactly this value.
	HarborUserAgent = "harbor-registry-client"
)

// Descriptor identifies content by its media type, digest, size and artifact type.
type Descriptor = catalogv1.Descriptor

// Manifest is an image manifest, an index, or another manifest, with the bytes that were pushed.
type Manifest struct {
	MediaType string
	// Digest has the form "sha256:<64 hex digits>". It is a SHA-512 digest if the manifest was requested by
	// one.
	Digest  string
	Content []byte
}

// BlobSource provides the bytes of a blob for an upload. The blob may still be arriving from elsewhere.
type BlobSource interface {
	// Size returns the size of the whole blob.
	Size() int64
	// Wait blocks until the byte at offset off is available, and returns the number of bytes that are
	// available from that offset.
	Wait(ctx context.Context, off int64) (int64, error)
	// ReadAt reads bytes that Wait has reported as available.
	ReadAt(p []byte, off int64) (int, error)
}

// Config is the configuration of a Client. Only URL is required.
type Config struct {
	// Type is TypeOCI or TypeHarbor. The default is TypeOCI.
	Type string
	// URL is the address of the registry, as http(s)://HOST[:PORT] without a path.
	URL string
	// TokenService is the address of the registry's token service, as http(s)://HOST[:PORT]. It is required
	// only if the token service has a private address other than the registry's.
	TokenService string

	// Username is the name of the account. If it is empty, the credentials come from ~/.docker/config.json and
	// its credential helpers. If these have none, no credentials are sent.
	Username string
	// Password returns the password of the account. It is called before the first request, and again whenever
	// the registry refuses the password, so that a renewed secret is found. A refused password is not sent
	// again for a time that grows from seconds to at most 15 minutes.
	Password func() (string, error)
	// PasswordWritten returns when the password was last stored. When that time changes, a refused password is
	// sent again at once, because its account may have been repaired. It may be nil.
	PasswordWritten func() time.Time

	// CAFile is the path of a file with PEM certificates, which are trusted in addition to the system's.
	CAFile string
	// InsecureSkipVerify accepts any certificate.
	InsecureSkipVerify bool
	// UserAgent is sent with every request. The default is DefaultUserAgent. Harbor always gets
	// HarborUserAgent.
	UserAgent string
	// Transport replaces the HTTP transport. If it is set, CAFile and InsecureSkipVerify are ignored.
	Transport http.RoundTripper
	// Env replaces the machine's network in tests. If it is nil, the real network is used.
	Env *env.Env
	// Logger receives the client's logs. If it is nil, nothing is logged.
	Logger *slog.Logger

	// Rename maps the caller's name of a repository to its name in this registry. If Rename is nil, the names
	// are the same. All methods of Client take the caller's names, except for the repositories from which
	// PushBlob mounts. If Rename returns an error, requests for the repository fail with ErrName and that
	// reason. Rename must be safe for concurrent use.
	Rename func(repository string) (string, error)
	// NewProject returns the settings for the Harbor project of a repository. The client calls it before it
	// creates that project, and does not create the project if NewProject fails. If NewProject is nil, new
	// projects are private.
	NewProject func(ctx context.Context, repository string) (ProjectSettings, error)
	// MayWrite is called before each request that changes a repository, with the caller's name of the
	// repository (see Rename). It lets an agent in shadow mode, which only watches its registry, forbid
	// changes. If ok is false, the request is not sent, and fails with ErrShadow. Otherwise the client calls
	// done after the request. If MayWrite is nil, all requests are sent. It must be safe for concurrent use.
	MayWrite func(repository string) (done func(), ok bool)

	// ChunkBytes is the maximum size of an upload request. The default is DefaultChunkBytes.
	ChunkBytes int64
	// HeaderTimeout, CommitTimeout and StallTimeout replace DefaultHeaderTimeout, DefaultCommitTimeout and
	// DefaultStallTimeout, unless they are zero.
	HeaderTimeout, CommitTimeout, StallTimeout time.Duration
	// ObeyRateLimit makes the client pause after two consecutive requests for different paths were answered
	// with status 429. During the pause, requests fail with ErrTooMany and are not sent. The pause lasts as
	// long as the Retry-After header asks, but at least a second and at most a minute.
	ObeyRateLimit bool
}

// Client sends requests to one registry. It is safe for concurrent use.
type Client struct {
	log *slog.Logger
	// baseURL is the scheme and the host of the registry.
	baseURL       *url.URL
	isHarbor      bool
	chunkBytes    int64
	commitTimeout time.Duration

	// rename, newProject and mayWrite are the callbacks of Config. Each may be nil.
	rename     func(string) (string, error)
	newProject func(context.Context, string) (ProjectSettings, error)
	mayWrite   func(string) (func(), bool)

	// auth provides the transports that add credentials. Requests are sent through these.
	auth *authenticator
	// transport is the transport below all of them, which owns the connections.
	transport http.RoundTripper
	// rateLimit is nil unless Config.ObeyRateLimit is set.
	rateLimit *rateLimit

	// fallbackLocks serialises the changes of each fallback tag. Such a tag lists the referrers of a manifest,
	// such as its signatures, in a registry without the referrers API.
	fallbackLocks keyedLock
	// uploadStrategies remembers how this registry accepts uploads: whether in parts, and up to which size.
	uploadStrategies strategyCache
	// projectLocks serialises the creation of each Harbor project.
	projectLocks keyedLock
	// loggedCancelRefusal is set once the client has warned that the registry refuses to cancel uploads.
	loggedCancelRefusal atomic.Bool

	// mu guards the fields in this paragraph, which cache facts about the registry.
	mu sync.Mutex
	// existingProjects contains the Harbor projects that are known to exist.
	existingProjects map[string]bool
	// projectKinds records for each Harbor project whether it is a proxy cache, which only caches the images
	// of another registry.
	projectKinds map[string]projectKind
	// noReferrersAPIAt is when the registry was last found to lack the referrers API.
	noReferrersAPIAt time.Time
	// deletionRefusal is the registry's last refusal to delete manifests, and deletionRefusedAt is its time.
	deletionRefusal   *Error
	deletionRefusedAt time.Time

	// lastByteReads tracks the reads with which StoredSize checks that a blob is complete, and pauses them
	// while they fail.
	lastByteReads lastByteReads
}

// New checks cfg and returns a client. It sends no request. Use Ping to check the address and the credentials.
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
	// Some host names are aliases, such as docker.io for index.docker.io.
	base.Host = reg.RegistryStr()

	tokenService, err := parseTokenService(cfg.TokenService, base)
	if err != nil {
		return nil, err
	}
	transport, err := newTransport(cfg)
	if err != nil {
		return nil, err
	}

	c := &Client{
		log:              cfg.Logger,
		baseURL:          base,
		transport:        transport,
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
	c.auth = &authenticator{
		registry:           reg,
		creds:              newCredentials(cfg, reg),
		configuredAsHarbor: c.isHarbor,
		tokenService:       tokenService,
		outbound:           newOutbound(cfg, base, transport),
	}

	if cfg.ObeyRateLimit {
		c.rateLimit = new(rateLimit)
	}
	return c, nil
}

// newOutbound wraps inner in the transport that sets the User-Agent and enforces the timeouts of cfg. base is
// the address of the registry.
func newOutbound(cfg Config, base *url.URL, inner http.RoundTripper) *outbound {
	userAgent := orDefault(cfg.UserAgent, DefaultUserAgent)
	if cfg.Type == TypeHarbor {
		userAgent = HarborUserAgent
	}
	return &outbound{
		inner:         inner,
		userAgent:     userAgent,
		host:          base.Host,
		scheme:        base.Scheme,
		headerTimeout: orDefault(cfg.HeaderTimeout, DefaultHeaderTimeout),
		stallTimeout:  orDefault(cfg.StallTimeout, DefaultStallTimeout),
	}
}

// CloseIdleConnections closes the connections that no request uses. The client stays usable.
func (c *Client) CloseIdleConnections() {
	if t, ok := c.transport.(interface{ CloseIdleConnections() }); ok {
		t.CloseIdleConnections()
	}
}

// CloseIdle is another name for CloseIdleConnections.
func (c *Client) CloseIdle() { c.CloseIdleConnections() }

// orDefault returns v, or fallback if v is the zero value.
func orDefault[T comparable](v, fallback T) T {
	var zero T
	if v == zero {
		return fallback
	}
	return v
}

// parseURL parses an address of the form http(s)://HOST[:PORT], and refuses any other URL.
func parseURL(s string) (*url.URL, error) {
	u, err := url.Parse(s)
	if err != nil {
		return nil, fmt.Errorf("registry url: %w: %w", err, ErrInvalid)
	}

	isHTTP := u.Scheme == "http" || u.Scheme == "https"
	switch {
	case !isHTTP || u.Host == "":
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
		basicAuth:     c.isHarbor, // Harbor issues a token even for a wrong password
		needsNewLogin: true,
	}
	resp, err := c.do(ctx, req)
	if err != nil {
		return err
	}
	defer closeBody(resp)

	if isHTML(resp.Header) {
		// A web page, such as a login page, has answered. invalidResponse has its own message for that.
		return req.invalidResponse(resp, "" /* message */)
	}
	return nil
}
