// Package harbortest is an in-memory registry with the unexpected behaviour of Harbor 2.15: a missing project
// gives 401 without a challenge, an immutable tag refuses even the manifest that it has, a quota refuses
// after all bytes were sent, a broken upload is lost, and wrong credentials get a token without rights. With
// Knobs.Plain it is an ordinary registry instead.
//
// Its responses are compared with those of a real Harbor v2.15.2 to the same requests (testdata,
// TestAnswers). Known differences:
//
//   - The read-only mode changes immediately; in Harbor after up to 6 s.
//   - A webhook is sent immediately and once; by Harbor after 0.5 to 5 s and up to three times.
//   - There are no accessories, and tags of the cosign scheme are ordinary tags.
//   - Only the list of referrers has an X-Total-Count.
//   - A wrong password is refused immediately; Harbor waits 1.5 s.
//   - There are no other accounts than the administrator and robot accounts. Those that may push have all rights of the
//     first one.
//   - Nobody can pull without a login, even from a public project, unless Knobs.AnonymousPulls is set.
//   - A replication rule copies a push immediately, and pushes by event only.
//
// It is a test double, not a registry for real use. It is safe for concurrent use, and faults of many kinds
// can be switched on while it serves. Invariant: what a client must not send to a Harbor (Expect, a body of
// unknown length) is refused and recorded in Violations.
package harbortest

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const jsonType = "application/json; charset=utf-8"

// The User-Agent whose reads Harbor does not count as pulls.
const quietUserAgent = "harbor-registry-client"

// Config of a Harbor.
type Config struct {
	// Username and Password of the account; default "robot$fanout" and "secret".
	Username, Password string
	// NoAccount: the administrator must create the account first.
	NoAccount bool
	// AdministratorPassword is that of the administrator; default the constant of that name.
	AdministratorPassword string
	// HookURL receives the webhooks of all projects; empty: only webhooks that a project has are sent.
	HookURL string
	// HookAuth is the Authorization header of webhooks.
	HookAuth string
	// HookTransport sends the webhooks; nil: the network of this machine.
	HookTransport http.RoundTripper
	// CloudEvents selects that format for webhooks.
	CloudEvents bool
	// Clock tells the time of a push, for webhooks and the API; nil: the machine's.
	Clock interface{ Now() time.Time }
	// Knobs are the initial settings.
	Knobs Knobs
}

// Knobs change the behaviour. The zero value is a Harbor without faults.
type Knobs struct {
	// Plain makes it an ordinary registry: no projects, rules or API, and DELETE of a tag works.
	Plain bool
	// Open requires no credentials.
	Open bool
	// AnonymousPulls lets everybody pull from public projects, as Harbor does.
	AnonymousPulls bool
	// BasicChallenge requires basic authentication instead of a token.
	BasicChallenge bool
	// AcceptIncomplete accepts a manifest although the repository lacks what it names.
	AcceptIncomplete bool
	// ReadOnly refuses all changes.
	ReadOnly bool
	// DeleteRight is the account's right to delete in repositories. Without it Harbor refuses even to cancel
	// an upload.
	DeleteRight bool
	// NoProjectRight refuses to create projects.
	NoProjectRight bool
	// RobotPrefix is what the names of new accounts begin with; default robot$.
	RobotPrefix string
	// NoQuotaRight hides quotas.
	NoQuotaRight bool
	// ArtifactRight allows the account to list and read artifacts with the API.
	ArtifactRight bool
	// WebhookRight allows the account to list, create and update webhooks.
	WebhookRight bool
	// WebhookJobTime is how long the job of a webhook counts as unfinished after an event. Until then the webhook can't be
	// deleted. In Harbor that takes up to 30 s, and minutes if the receiver is down.
	WebhookJobTime time.Duration
	// MetadataRight allows the account to make projects private or public.
	MetadataRight bool
	// Version that the API reports; empty: v2.15.2. With another one, it behaves as before that version: only
	// pulls change the update_time of a repository. Rights of robot accounts and the referrers API are those of the
	// version that it names.
	Version string
	// ExternalURL is the address that the API reports; empty: that of the request.
	ExternalURL string
	// NoCatalog refuses /v2/_catalog, as for a robot account of one project.
	NoCatalog bool
	// NoReferrers removes the referrers API.
	NoReferrers bool
	// Sessions3 allows interrupted uploads to continue, like version 3 of the distribution registry. In
	// version 2.8 they are lost.
	Sessions3 bool
	// IgnoreRange responds to a range request with the whole blob.
	IgnoreRange bool
	// NoOpenRange refuses ranges without an end.
	NoOpenRange bool
	// NoMounts starts an upload session instead of mounting a blob.
	NoMounts bool
	// NoDigestHeader omits Docker-Content-Digest.
	NoDigestHeader bool
	// NoTagDelete refuses to delete a tag in a plain registry too, like version 2.8 of the distribution
	// registry.
	NoTagDelete bool
	// NoDelete refuses to delete manifests by digest too.
	NoDelete bool
	// RelativeLocations returns upload locations without scheme and host.
	RelativeLocations bool
	// LocationHost replaces the request's host in upload locations.
	LocationHost string
	// RedirectBlobs redirects GET requests for blobs to this URL, followed by the digest.
	RedirectBlobs string
	// PageSize is the maximum length of a page of a list; 0: 1000.
	PageSize int
}

// Project of Harbor.
type Project struct {
	// Quota in bytes; 0: none.
	Quota int64
	// Immutable lists patterns (as in path.Match) of REPOSITORY:TAG.
	Immutable []string
	// Vulnerable lists the digests of manifests that must not be pulled because of a rule against vulnerable
	// images. "*" matches all, as before a scan.
	Vulnerable []string
	// Proxy makes the project a proxy cache.
	Proxy bool
	// Metadata are its other settings, by their names in the API. It is private unless public is "true".
	Metadata map[string]string
}

// Request is a received request.
type Request struct {
	Method, Path, Query, UserAgent, Authorization string
	Length                                        int64
	Header                                        http.Header
}

// String returns the method and path.
func (r Request) String() string { return r.Method + " " + r.Path }

// Harbor is the simulated registry. It is an http.Handler.
type Harbor struct {
	cfg   Config
	hooks *hooks
	done  chan struct{}
	close sync.Once

	pulls, upstream atomic.Int64

	mu         sync.Mutex
	knobs      Knobs
	password   string
	tokens     map[string]grant
	projects   map[string]*Project
	repos      map[string]*repository
	uploads    map[string]*session
	faults     []*fault
	requests   []Request
	writes     []TagWrite
	violations []string
	serial     int
	account    account
	others     []*another // robot accounts
	projectIDs map[string]int64
	retention  map[string]string // the rules of projects, in JSON
	// replication has the rules.
	replication replication
	lastRepo    int // the ID of the newest repository
	lastUpdate  time.Time
}

// New returns an empty Harbor. The caller must close it.
func New(cfg Config) *Harbor {
	if cfg.Username == "" {
		cfg.Username = "robot$fanout"
	}
	if cfg.Password == "" {
		cfg.Password = "secret"
	}
	return &Harbor{
		cfg: cfg, hooks: newHooks(cfg), done: make(chan struct{}), knobs: cfg.Knobs, password: cfg.Password,
		tokens: map[string]grant{}, projects: map[string]*Project{}, repos: map[string]*repository{},
		uploads: map[string]*session{}, account: account{missing: cfg.NoAccount}, projectIDs: map[string]int64{},
	}
}

// Close ends hanging requests and waits for webhooks that are being sent.
func (h *Harbor) Close() {
	h.close.Do(func() { close(h.done) })
	h.hooks.stop()
}

// Username returns the name of the account.
func (h *Harbor) Username() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.cfg.Username
}

// Password returns the current password.
func (h *Harbor) Password() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.password
}

// SetPassword changes the password and revokes all tokens.
func (h *Harbor) SetPassword(p string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.password, h.tokens = p, map[string]grant{}
}

// ExpireTokens revokes all tokens.
func (h *Harbor) ExpireTokens() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.tokens = map[string]grant{}
}

// Turn changes the knobs.
func (h *Harbor) Turn(f func(*Knobs)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f(&h.knobs)
}

// SetProject creates or changes a project.
func (h *Harbor) SetProject(name string, p Project) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.projects[name] = &p
}

// RemoveProject removes a project with its content.
func (h *Harbor) RemoveProject(name string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.projects, name)
	for repo := range h.repos {
		if strings.HasPrefix(repo, name+"/") {
			delete(h.repos, repo)
		}
	}
}

// Project returns a project, without its rules; false: there is none.
func (h *Harbor) Project(name string) (Project, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if p := h.projects[name]; p != nil {
		return Project{Quota: p.Quota, Proxy: p.Proxy, Metadata: maps.Clone(p.Metadata)}, true
	}
	return Project{}, false
}

// HasProject reports whether a project exists.
func (h *Harbor) HasProject(name string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.projects[name] != nil
}

// Requests returns the requests since the last call.
func (h *Harbor) Requests() []Request {
	h.mu.Lock()
	defer h.mu.Unlock()
	seen := h.requests
	h.requests = nil
	return seen
}

// Violations returns requests that a client must not send to a Harbor.
func (h *Harbor) Violations() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return append([]string(nil), h.violations...)
}

// Pulls returns the number of counted pulls.
func (h *Harbor) Pulls() int { return int(h.pulls.Load()) }

// Upstream returns the number of requests for which proxy caches contacted their upstream registry.
func (h *Harbor) Upstream() int { return int(h.upstream.Load()) }

// Sessions returns the number of open upload sessions.
func (h *Harbor) Sessions() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.uploads)
}

// ServeHTTP implements http.Handler.
func (h *Harbor) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	f := h.note(r)
	w.Header().Set("Date", h.cfg.now().UTC().Format(http.TimeFormat))
	if r.Header.Get("Expect") != "" || r.ContentLength < 0 {
		h.violation(r)
		fail(w, http.StatusInternalServerError, "UNKNOWN",
			"Expect and bodies of unknown length are not for Harbor")
		return
	}
	if f == nil {
		h.route(w, r)
	} else {
		h.serveFault(w, r, f)
	}
}

// note records the request and returns the fault that applies to it.
func (h *Harbor) note(r *http.Request) *fault {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.requests = append(h.requests, Request{
		Method: r.Method, Path: r.URL.EscapedPath(), Query: r.URL.RawQuery, UserAgent: r.UserAgent(),
		Authorization: r.Header.Get("Authorization"),
		Length:        r.ContentLength, Header: r.Header.Clone(),
	})
	return h.strike(r)
}

func (h *Harbor) violation(r *http.Request) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.violations = append(h.violations, fmt.Sprintf("%s %s: Expect %q, length %d", r.Method, r.URL.Path,
		r.Header.Get("Expect"), r.ContentLength))
}

func (h *Harbor) behaviour() Knobs {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.knobs
}

func fail(w http.ResponseWriter, status int, code, message string) {
	failWith(w, status, []wireError{{Code: code, Message: message}})
}

type wireError struct {
	Code    string `json:"code"`
	Message string `json:"message"`
	Detail  any    `json:"detail,omitempty"`
}

func failWith(w http.ResponseWriter, status int, errs []wireError) {
	w.Header().Set("Content-Type", jsonType)
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(map[string]any{"errors": errs})
}

// forbids reports whether a rule forbids to pull a manifest.
func (p *Project) forbids(digest string) bool {
	return p != nil && (slices.Contains(p.Vulnerable, digest) || slices.Contains(p.Vulnerable, "*"))
}

func (p *Project) immutable(repo, tag string) bool {
	for _, pattern := range p.Immutable {
		if ok, err := path.Match(pattern, repo+":"+tag); ok && err == nil {
			return true
		}
	}
	return false
}

// grant lists the rights of a token.
type grant struct {
	user    bool
	actions map[string]string // project, or with Plain repository → actions
	expires time.Time
}

func (c Config) now() time.Time {
	if c.Clock == nil {
		return time.Now()
	}
	return c.Clock.Now()
}

// ownURL returns the scheme and the host at which a request has arrived.
func ownURL(r *http.Request) string {
	if r.TLS != nil {
		return "https://" + r.Host
	}
	return "http://" + r.Host
}
