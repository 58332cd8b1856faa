package config

import (
	"fmt"
	"maps"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/dustin/go-humanize"

	"github.com/fanout-io/fanout/internal/names/cause"
)

// ModeShadow is the mode in which the agent compares and reports, and changes no registry.
const ModeShadow = "shadow"

// Defaults of optional keys.
const (
	// DefaultSweep is the interval at which the registry is compared with the catalog.
	DefaultSweep = 5 * time.Minute
	// DefaultScrub is the time in which all blobs of the catalog are checked once.
	DefaultScrub = 168 * time.Hour
	// defaultHold is how long content is held.
	defaultHold = 168 * time.Hour
	// DefaultCopies is how many registries at headquarters must store a published image.
	DefaultCopies = 2
	// DefaultSpool is the size limit of the spool in bytes.
	DefaultSpool Size = 20 << 30
	// DefaultDeltaScratch is the size limit of the temporary files for deltas, and LeastDeltaMemory the lowest limit of
	// the memory for one delta.
	DefaultDeltaScratch Size = 20 << 30
	LeastDeltaMemory    Size = 128 << 20
	// minRecommendedSpool is the smallest recommended spool. In a smaller one, large blobs are transferred in small
	// parts.
	minRecommendedSpool Size = 256 << 20
	// DefaultCertificate is how long the certificates are valid that headquarters issues.
	DefaultCertificate = 7 * 24 * time.Hour
	// DefaultGCInterval is the interval between garbage collections of the embedded registry.
	DefaultGCInterval = 24 * time.Hour
	// DefaultGCGrace is how long the embedded registry keeps unreferenced content after its last use.
	DefaultGCGrace = 24 * time.Hour
	// MinSharedGrace is the shortest grace period if several registries share a directory.
	MinSharedGrace = time.Hour
	// DefaultHTTPListen is the address for webhooks, health checks, metrics and the web page.
	DefaultHTTPListen = "127.0.0.1:7402"
)

// Config is the configuration of an agent.
type Config struct {
	Site      string            `yaml:"site"`
	Group     string            `yaml:"group"`
	Mode      string            `yaml:"mode"`
	Labels    map[string]string `yaml:"labels"`
	DataDir   string            `yaml:"dataDir"`
	Raft      Raft              `yaml:"raft"`
	Fabric    Fabric            `yaml:"fabric"`
	HTTP      HTTP              `yaml:"http"`
	Registry  Registry          `yaml:"registry"`
	Publish   Publish           `yaml:"publish"`
	Subscribe Subscribe         `yaml:"subscribe"`
	Sweep     Interval          `yaml:"sweep"`
	Scrub     Interval          `yaml:"scrub"`
	Drift     Drift             `yaml:"drift"`
	Holds     Holds             `yaml:"holds"`
	Limits    Limits            `yaml:"limits"`
	Delta     string            `yaml:"delta"` // auto, always or never
	TLS       TLS               `yaml:"tls"`
	OIDC      OIDC              `yaml:"oidc"`
	Reporter  Reporter          `yaml:"reporter"`
	Authority Authority         `yaml:"authority"`
	Trust     Trust             `yaml:"trust"`
	Access    Access            `yaml:"access"`
	Webhook   Webhook           `yaml:"webhook"`
	Notify    []Notify          `yaml:"notify"`
	Rollouts  Rollouts          `yaml:"rollouts"`

	// Faults describe settings that can't do what their author meant, such as a pattern that no repository can
	// match. Each names the line and the fix. An agent starts with them, and Check refuses them.
	Faults []string `yaml:"-"`
}

// Raft configures the consensus within the group.
type Raft struct {
	Listen    string            `yaml:"listen"`
	Advertise string            `yaml:"advertise"`
	Members   map[string]string `yaml:"members"`
	// Standby makes a witness of headquarters a member that never votes.
	Standby bool `yaml:"standby"`
}

// Fabric configures the gRPC server for child groups, other members and fanoutctl.
type Fabric struct {
	Listen          string   `yaml:"listen"`
	Advertise       string   `yaml:"advertise"`
	Socket          string   `yaml:"socket"`
	SocketGroup     string   `yaml:"socketGroup"` // of users who may use the socket, besides the agent's own
	Parents         []string `yaml:"parents"`
	FallbackParents []string `yaml:"fallbackParents"`
	Siblings        bool     `yaml:"siblings"`
}

// HTTP configures the server for webhooks, health checks, metrics and the web page.
type HTTP struct {
	Listen string  `yaml:"listen"`
	TLS    KeyPair `yaml:"tls"`
	// Hosts are the names under which it answers, besides IP addresses and localhost; empty: all.
	Hosts Names `yaml:"hosts"`
	// HostsOnlyForPage lets health checks, metrics and webhooks answer under all names.
	HostsOnlyForPage bool `yaml:"hostsOnlyForPage"`
	// PageFrom says from where the page and the HTTP API can be read without a login: "anywhere" or "loopback"; empty: anywhere.
	PageFrom string `yaml:"pageFrom"`
}

// Reporter admits a reporter whose token was made by another tool, such as the Helm chart.
type Reporter struct {
	TokenFile string `yaml:"tokenFile"`
}

// KeyPair names the PEM files of a certificate and its key.
type KeyPair struct {
	Cert string `yaml:"cert"`
	Key  string `yaml:"key"`
}

// Registry is the registry of the site. Type is harbor, oci, embedded or none (a witness). Listen, Data, GC, TLS
// and Auth only apply to an embedded registry.
type Registry struct {
	Type               string `yaml:"type"`
	URL                string `yaml:"url"`
	TokenService       string `yaml:"tokenService"`
	Listen             string `yaml:"listen"`
	Username           string `yaml:"username"`
	PasswordFile       string `yaml:"passwordFile"`
	CAFile             string `yaml:"caFile"`
	InsecureSkipVerify bool   `yaml:"insecureSkipVerify"`
	Shared             string `yaml:"shared"`
	Data               string `yaml:"data"`
	GC                 GC     `yaml:"gc"`
	// TLS is the certificate of an embedded registry. With Auth, the default is the certificate of the site.
	TLS  KeyPair      `yaml:"tls"`
	Auth RegistryAuth `yaml:"auth"`
	// Repositories are swept at headquarters even if the registry doesn't list them.
	Repositories Names `yaml:"repositories"`
	// Names are rules for repositories that have another name in this registry than in the catalog.
	Names Renames `yaml:"names"`
	// Projects are the settings of projects that the agent creates in Harbor.
	Projects Projects `yaml:"projects"`
}

// GC configures the garbage collection of the embedded registry: its interval (0 means never), and how long
// unreferenced content is kept after its last use.
type GC struct {
	Interval time.Duration `yaml:"interval"`
	Grace    time.Duration `yaml:"grace"`
}

// RegistryAuth decides who may use an embedded registry. The zero value allows everything to everybody. Otherwise
// users with a certificate may push and pull, and so may the users of the file Htpasswd.
type RegistryAuth struct {
	Htpasswd      string `yaml:"htpasswd"`
	AnonymousPull bool   `yaml:"anonymousPull"`
}

// Enabled reports whether not everybody may push.
func (a RegistryAuth) Enabled() bool { return a != RegistryAuth{} }

// Publish selects what headquarters publishes.
type Publish struct {
	Repositories []string `yaml:"repositories"`
	Exclude      []string `yaml:"exclude"`
	Existing     string   `yaml:"existing"`
	Deletes      string   `yaml:"deletes"`
	DeleteLimit  int      `yaml:"deleteLimit"`
	Copies       int      `yaml:"copies"`
	Digests      []string `yaml:"digests"`
}

// Subscribe selects what the group receives. Keep is how many of the newest images of each repository its
// registries have; 0 means all.
type Subscribe struct {
	Repositories []string `yaml:"repositories"`
	Exclude      []string `yaml:"exclude"`
	Keep         int      `yaml:"keep"`
	Tags         Tags     `yaml:"tags"`
	// Platforms of an index that this site's registry receives, as OS/ARCHITECTURE[/VARIANT]; empty means
	// all.
	Platforms []string `yaml:"platforms"`
}

// Interval is the interval of a periodic task. Sweep and Scrub share it, so a key for one of them needs a field of its
// own in Config.
type Interval struct {
	Interval time.Duration `yaml:"interval"`
}

// Drift selects what happens after local changes below headquarters: repair, report or accept.
type Drift struct {
	Changed string `yaml:"changed"`
	Deleted string `yaml:"deleted"`
}

// Holds are the settings for content that is kept for an undo, a rollback or a later wave.
type Holds struct {
	// Duration is how long a deletion can be undone, and at headquarters how long a rollout can be rolled back.
	Duration time.Duration `yaml:"duration"`
	// Staged is "pullable" if content that waits for its wave can be pulled by digest, or else "private".
	Staged string `yaml:"staged"`
}

// Limits limit the resources of the agent.
type Limits struct {
	Download Rate `yaml:"download"`
	Upload   Rate `yaml:"upload"`
	Spool    Size `yaml:"spool"`
	// DeltaMemory bounds the memory for making one delta, and DeltaScratch the temporary files of all deltas.
	DeltaMemory  Size `yaml:"deltaMemory"`
	DeltaScratch Size `yaml:"deltaScratch"`
}

// TLS names the files of the agent's identity, and the trust domain of its SPIFFE ID.
type TLS struct {
	Cert        string `yaml:"cert"`
	Key         string `yaml:"key"`
	CA          string `yaml:"ca"`
	TrustDomain string `yaml:"trustDomain"`
	// Renew lets the agent renew its certificate at headquarters.
	Renew bool `yaml:"renew"`
}

// Authority is the directory of the authority from which sites get their certificates, and how long these are
// valid.
type Authority struct {
	Dir      string        `yaml:"dir"`
	Lifetime time.Duration `yaml:"lifetime"`
}

// Enabled reports whether the fabric and raft listeners use TLS.
func (t TLS) Enabled() bool { return t != TLS{} }

// OIDC is the OpenID Connect issuer where people log in, and the claims that name them.
type OIDC struct {
	Issuer           string `yaml:"issuer"`
	ClientID         string `yaml:"clientID"`
	ClientSecretFile string `yaml:"clientSecretFile"`
	UsernameClaim    string `yaml:"usernameClaim"`
	TeamsClaim       string `yaml:"teamsClaim"`
	CAFile           string `yaml:"caFile"`
	// RedirectURL is where the issuer sends browsers back. Empty: CallbackPath at the address that they use.
	RedirectURL string `yaml:"redirectURL"`
	// Scopes are what a login asks for, separated by spaces. Empty: the usual ones.
	Scopes string `yaml:"scopes"`
}

// Enabled reports whether people can log in.
func (o OIDC) Enabled() bool { return o != OIDC{} }

// Trust names the files for signed records: the public root key and, at headquarters, the signing key. Records
// selects what the site refuses: with verify wrong signatures, with signed missing ones too.
type Trust struct {
	Root    string `yaml:"root"`
	Records string `yaml:"records"`
	Key     string `yaml:"key"`
}

// Access names the file with who may do what at a new headquarters.
type Access struct {
	Initial string `yaml:"initial"`
}

// Webhook names the file with the secret that the registry sends in the Authorization header. URL is where Harbor
// reaches the agent, which then gives each project a webhook; empty: people do that.
type Webhook struct {
	URL        string `yaml:"url"`
	SecretFile string `yaml:"secretFile"`
}

// Notify is an address that receives notifications, or the file with that address, and the file with the secret that
// signs them. Format is cloudevents, or a chat: slack, feishu, dingtalk, wecom or teams. About is rollouts, problems or all;
// empty means rollouts. Group limits them to a group and those below it.
type Notify struct {
	URL        string `yaml:"url"`
	URLFile    string `yaml:"urlFile"`
	Format     string `yaml:"format"`
	SecretFile string `yaml:"secretFile"`
	About      string `yaml:"about"`
	Language   string `yaml:"language"`
	Group      string `yaml:"group"`
}

// Rollouts limits what rollouts do at headquarters. Checks lists the origins that the checks of plans may ask; nil
// means all, and an empty list means none. Logins are for some of them.
type Rollouts struct {
	Checks []string     `yaml:"checks"`
	Logins []CheckLogin `yaml:"logins"`
}

// CheckLogin is how headquarters logs in at one origin that checks ask: with a bearer token, or with a name and a
// password. CAFile is for a certificate that the system does not trust.
type CheckLogin struct {
	URL          string `yaml:"url"`
	TokenFile    string `yaml:"tokenFile"`
	Username     string `yaml:"username"`
	PasswordFile string `yaml:"passwordFile"`
	CAFile       string `yaml:"caFile"`
}

// ValidSite reports whether a site can have a name.
func ValidSite(name string) bool { return siteName.MatchString(name) }

// Headquarters reports whether the group is at the top of the tree.
func (c *Config) Headquarters() bool { return len(c.Fabric.Parents) == 0 }

// OpenRegistry reports whether other machines may push to the embedded registry without a login.
func (c *Config) OpenRegistry() bool {
	return c.Registry.Type == "embedded" && !c.Registry.Auth.Enabled() && !isLoopback(c.Registry.Listen)
}

// Witness reports whether the site has no registry.
func (c *Config) Witness() bool { return c.Registry.Type == "none" }

func defaults() Config {
	return Config{
		HTTP:      HTTP{Listen: DefaultHTTPListen},
		Registry:  Registry{GC: GC{Interval: DefaultGCInterval, Grace: DefaultGCGrace}, Projects: defaultProjects},
		Publish:   Publish{Repositories: []string{"**"}, Existing: "ignore", Deletes: "ignore", Copies: DefaultCopies},
		Subscribe: Subscribe{Repositories: []string{"**"}},
		Sweep:     Interval{DefaultSweep},
		Scrub:     Interval{DefaultScrub},
		Drift:     Drift{Changed: "repair", Deleted: "repair"},
		Holds:     Holds{Duration: defaultHold, Staged: "pullable"},
		Trust:     Trust{Records: "verify"},
		Limits:    Limits{Spool: DefaultSpool, DeltaMemory: 2 * LeastDeltaMemory, DeltaScratch: DefaultDeltaScratch},
		Delta:     "auto",
		Authority: Authority{Lifetime: DefaultCertificate},
	}
}

// Warning is about a setting that is valid but probably wrong.
type Warning struct {
	Problem, Fix string
	// Cause is set if fanoutctl status lists the same as a problem.
	Cause string
}

func (w Warning) String() string { return w.Problem + "; " + w.Fix }

// Doubts returns Warnings as text.
func (c *Config) Doubts() []string {
	var out []string
	for _, w := range c.Warnings() {
		out = append(out, w.String())
	}
	return out
}

// Warnings returns the settings that are valid but probably wrong.
func (c *Config) Warnings() []Warning {
	var out []Warning
	warn := func(fix, problem string, args ...any) {
		out = append(out, Warning{Problem: fmt.Sprintf(problem, args...), Fix: fix})
	}
	for _, l := range []struct {
		key   string
		addrs []string
	}{{"fabric.parents", c.Fabric.Parents}, {"fabric.fallbackParents", c.Fabric.FallbackParents}} {
		for _, addr := range l.addrs {
			if addr == c.Fabric.Listen || addr == c.Fabric.Advertise {
				warn("list agents of groups above "+c.Group, "%s contains %s, which is this agent's own address", l.key, addr)
			}
		}
	}
	siteByAddress := map[string]string{}
	for _, site := range slices.Sorted(maps.Keys(c.Raft.Members)) {
		addr := c.Raft.Members[site]
		if other, twice := siteByAddress[addr]; twice {
			warn("give each member its own address",
				"raft.members has the address %s for both %s and %s, so the group can't start", addr, other, site)
			continue
		}
		siteByAddress[addr] = site
	}
	for _, t := range []struct{ key, value string }{
		{"dataDir", c.DataDir}, {"registry.data", c.Registry.Data}, {"registry.username", c.Registry.Username}, {"registry.shared", c.Registry.Shared},
	} {
		if strings.TrimFunc(t.value, isInvisible) != t.value {
			warn("remove it", "%s is %q, which starts or ends with an invisible character", t.key, t.value)
		}
	}
	if c.Limits.Spool < minRecommendedSpool {
		warn("set it to at least "+humanize.IBytes(uint64(minRecommendedSpool))+", or better, to more than the largest layer",
			"limits.spool is %s, so most layers are transferred in small parts, which is slower",
			humanize.IBytes(uint64(c.Limits.Spool)))
	}
	if c.OpenRegistry() {
		warn("set registry.auth.htpasswd to a file of users, or registry.auth.anonymousPull to allow only pulls",
			"registry.listen is %s, where everybody can push and delete images", c.Registry.Listen)
		out[len(out)-1].Cause = cause.RegistryOpen
	}
	for _, s := range c.sentSecrets() {
		if u, err := url.Parse(s.url); err == nil && u.Scheme == "http" && !isLoopback(net.JoinHostPort(u.Hostname(), "80")) {
			warn("use https", "%s is %s, so the %s is sent unencrypted", s.key, s.url, s.secret)
		}
	}
	if c.OIDC.Enabled() && c.HTTP.TLS.Cert == "" && !isLoopback(c.HTTP.Listen) &&
		!strings.HasPrefix(c.OIDC.RedirectURL, "https:") {
		warn("set http.tls, or oidc.redirectURL to the https:// address of a proxy before it",
			"http.listen is %s without TLS, so others on the way can read logins and use them", c.HTTP.Listen)
	}
	if c.OIDC.Enabled() && c.OIDC.UsernameClaim == "" {
		warn("set it to email if the login server verifies all addresses, or else to a claim that people can't change, "+
			"such as sub; the access file must have the names from that claim",
			"oidc.usernameClaim is not set, so people who can change their email address or user name at the login server "+
				"may get another person's roles")
	}
	for _, a := range c.wildcardAdvertises() {
		warn("set it to the HOST:PORT at which they can reach this agent",
			"%s is %s, which other machines can't connect to", a.key, a.addr)
	}
	return append(out, c.regexpWarnings()...)
}

// sentSecret is a secret that is sent to the address of a key.
type sentSecret struct{ key, url, secret string }

// sentSecrets returns the secrets that the agent sends to servers.
func (c *Config) sentSecrets() (list []sentSecret) {
	if c.Registry.Username != "" {
		const secret = "registry's password"
		list = append(list, sentSecret{"registry.url", c.Registry.URL, secret},
			sentSecret{"registry.tokenService", c.Registry.TokenService, secret})
	}
	for _, l := range c.Rollouts.Logins {
		if l.TokenFile+l.PasswordFile != "" {
			list = append(list, sentSecret{"rollouts.logins", l.URL, "login"})
		}
	}
	return list
}

func isInvisible(r rune) bool { return unicode.IsSpace(r) || !unicode.IsGraphic(r) }

// NotInForce returns the keys that are set but have no effect in this version.
func (c *Config) NotInForce() []string {
	var keys []string
	for _, k := range []struct {
		key string
		set bool
	}{
		{"fabric.siblings", c.Fabric.Siblings},
	} {
		if k.set {
			keys = append(keys, k.key)
		}
	}
	return keys
}
