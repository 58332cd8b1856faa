package config

import (
	"time"
)

// ModeShadow is the value of Config.Mode with which the agent only compares and reports, and does not change
// its registry.
const ModeShadow = "shadow"

// These are the defaults and the lower limits of optional keys.
const (
	// DefaultSweep is the interval at which the registry is compared with the catalog.
	DefaultSweep = 5 * time.Minute
	// DefaultScrub is the time in which all blobs of the catalog are checked once.
	DefaultScrub = 168 * time.Hour
	// defaultHold is how long content is protected from garbage collection, so that a deletion can be undone.
	defaultHold = 168 * time.Hour
	// DefaultCopies is how many registries at headquarters must store a published image.
	DefaultCopies = 2

	// DefaultSpool is the size limit of the spool, which is the disk cache for blobs in transit.
	DefaultSpool Size = 20 << 30
	// DefaultDeltaScratch is the size limit of the temporary files for deltas.
	DefaultDeltaScratch Size = 20 << 30
	// LeastDeltaMemory is the lowest valid limit of the memory for one delta.
	LeastDeltaMemory Size = 128 << 20
	// minRecommendedSpool is the smallest recommended size of the spool. With a smaller spool, large blobs are
	// transferred in small parts.
	minRecommendedSpool Size = 256 << 20

	// DefaultCertificate is the lifetime of the certificates that headquarters issues.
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

// Config is the configuration of an agent. docs/reference/configuration.md describes each key.
type Config struct {
	// Site is the name of this site, which is one registry and the agent beside it.
	Site string `yaml:"site"`
	// Group is the path of the site's group, such as hq/guangdong. The top group is called headquarters.
	Group string `yaml:"group"`
	// Mode is empty or ModeShadow.
	Mode string `yaml:"mode"`
	// Labels are the labels by which rollout plans select the group.
	Labels map[string]string `yaml:"labels"`
	// DataDir is the directory for the catalog and for content in transit.
	DataDir string `yaml:"dataDir"`

	// These keys configure the listeners.
	Raft   Raft   `yaml:"raft"`
	Fabric Fabric `yaml:"fabric"`
	HTTP   HTTP   `yaml:"http"`

	// These keys configure the registry and its content.
	Registry  Registry  `yaml:"registry"`
	Publish   Publish   `yaml:"publish"`
	Subscribe Subscribe `yaml:"subscribe"`
	Sweep     Interval  `yaml:"sweep"` // compares the registry's tags with the catalog
	Scrub     Interval  `yaml:"scrub"` // reads all content to find damage
	Drift     Drift     `yaml:"drift"`
	Holds     Holds     `yaml:"holds"`

	// Limits limits the resources that the agent uses.
	Limits Limits `yaml:"limits"`
	// Delta selects when a layer is fetched as the difference from a similar layer: auto, always or never.
	Delta string `yaml:"delta"`

	// These keys configure security.
	TLS       TLS       `yaml:"tls"`
	OIDC      OIDC      `yaml:"oidc"`
	Reporter  Reporter  `yaml:"reporter"`
	Authority Authority `yaml:"authority"`
	Trust     Trust     `yaml:"trust"`
	Access    Access    `yaml:"access"`
	// Verifiers are the programs that policies can require to admit an image.
	Verifiers []Verifier `yaml:"verifiers"`

	// These keys connect the agent with other systems.
	Webhook  Webhook  `yaml:"webhook"`
	Notify   []Notify `yaml:"notify"`
	Rollouts Rollouts `yaml:"rollouts"`

	// Faults describes the settings that can't do what their author meant, such as a pattern that no
	// repository can match. Each entry names the line and the fix. An agent starts despite faults, but Check
	// refuses them.
	Faults []string `yaml:"-"`
}

// Raft configures the consensus within the group.
type Raft struct {
	Listen    string `yaml:"listen"`
	Advertise string `yaml:"advertise"`
	// Members maps the name of each member that creates the group to its raft address.
	Members map[string]string `yaml:"members"`
	// Standby turns a witness of headquarters into a member that never votes. A witness is a site without a
	// registry.
	Standby bool `yaml:"standby"`
	// MaxFeatureLevel is the highest feature level to which the group may rise, so that it can go back to an
	// earlier version. It is 0 if there is no limit.
	MaxFeatureLevel int `yaml:"maxFeatureLevel"`
}

// Fabric configures the gRPC server for child groups, other members and fanoutctl.
type Fabric struct {
	Listen    string `yaml:"listen"`
	Advertise string `yaml:"advertise"`

	// Socket is the path of the Unix socket for fanoutctl on the same machine.
	Socket string `yaml:"socket"`
	// SocketGroup is a Unix group whose members may use the socket, in addition to the agent's own user.
	SocketGroup string `yaml:"socketGroup"`

	// Parents are the addresses of the agents of the parent group. The list is empty at headquarters.
	Parents []string `yaml:"parents"`
	// FallbackParents are addresses in groups above the parent, which the site uses while no parent answers.
	FallbackParents []string `yaml:"fallbackParents"`
	// Siblings is accepted, but has no effect.
	Siblings bool `yaml:"siblings"`
}

// HTTP configures the server for webhooks, health checks, metrics and the web page.
type HTTP struct {
	Listen string  `yaml:"listen"`
	TLS    KeyPair `yaml:"tls"`
	// Hosts are the host names under which the server answers, in addition to IP addresses and localhost. If
	// it is empty, the server answers under all names.
	Hosts Names `yaml:"hosts"`
	// HostsOnlyForPage exempts health checks, metrics and webhooks from the restriction of Hosts.
	HostsOnlyForPage bool `yaml:"hostsOnlyForPage"`
	// PageFrom selects from where the web page and the HTTP API can be read without a login: "anywhere" or
	// "loopback". Empty means "anywhere".
	PageFrom string `yaml:"pageFrom"`
	// PageURL is the address at which people open the web page, such as https://fanout.example.com. Notifications
	// link to it, and the server answers under its host name. If it is empty, notifications have no links.
	PageURL string `yaml:"pageURL"`
}

// Reporter admits a reporter whose token was created by another tool, such as the Helm chart. A reporter is a
// program that reports which images run in a cluster.
type Reporter struct {
	TokenFile string `yaml:"tokenFile"`
}

// KeyPair names the PEM files of a certificate and its key.
type KeyPair struct {
	Cert string `yaml:"cert"`
	Key  string `yaml:"key"`
}

// Registry configures the registry of the site. Type is harbor, oci, embedded, or none for a witness. Listen,
// Data, GC, TLS and Auth apply only to an embedded registry.
type Registry struct {
	Type string `yaml:"type"`
	URL  string `yaml:"url"`
	// TokenService is the address of the registry's token service. It is needed only if that is a private
	// address other than the registry's.
	TokenService string `yaml:"tokenService"`

	Listen             string `yaml:"listen"`
	Username           string `yaml:"username"`
	PasswordFile       string `yaml:"passwordFile"`
	CAFile             string `yaml:"caFile"`
	InsecureSkipVerify bool   `yaml:"insecureSkipVerify"`
	// Shared is a name for a registry or a storage that several members share.
	Shared string `yaml:"shared"`

	// Data is the directory in which an embedded registry stores its content.
	Data string `yaml:"data"`
	GC   GC     `yaml:"gc"`
	// TLS is the certificate of an embedded registry. If Auth is set, it defaults to the site's certificate.
	TLS  KeyPair      `yaml:"tls"`
	Auth RegistryAuth `yaml:"auth"`

	// Repositories lists repositories that headquarters compares with the catalog even if the registry doesn't
	// list them.
	Repositories Names `yaml:"repositories"`
	// Names are rules for repositories that have another name in this registry than in the catalog.
	Names Renames `yaml:"names"`
	// Projects are the settings of projects that the agent creates in Harbor.
	Projects Projects `yaml:"projects"`
}

// GC configures the garbage collection of the embedded registry.
type GC struct {
	// Interval is the time between two collections. Zero turns them off.
	Interval time.Duration `yaml:"interval"`
	// Grace is how long unreferenced content is kept after its last use.
	Grace time.Duration `yaml:"grace"`
}

// RegistryAuth decides who may use an embedded registry. The zero value allows everybody to do everything.
// With any other value, users with a certificate may push and pull, and so may the users in the file Htpasswd.
type RegistryAuth struct {
	Htpasswd      string `yaml:"htpasswd"`
	AnonymousPull bool   `yaml:"anonymousPull"`
}

// Enabled reports whether a push requires authentication.
func (a RegistryAuth) Enabled() bool { return a != RegistryAuth{} }

// Publish selects what headquarters publishes.
type Publish struct {
	Repositories []string `yaml:"repositories"`
	Exclude      []string `yaml:"exclude"`

	// Existing is "publish" if the images that the registry had before the agent was installed are published
	// too. Otherwise it is "ignore".
	Existing string `yaml:"existing"`
	// Deletes is "propagate" if a tag that is deleted at headquarters is deleted at all sites. Otherwise it is
	// "ignore".
	Deletes string `yaml:"deletes"`
	// DeleteLimit is how many tags may be deleted in an hour without an approval. Zero selects the default.
	DeleteLimit int `yaml:"deleteLimit"`
	// Copies is how many registries at headquarters must store a published image.
	Copies int `yaml:"copies"`
	// Digests selects the repositories in which an image that is pushed without a tag is published by its
	// digest.
	Digests []string `yaml:"digests"`
}

// Subscribe selects the images that the group receives.
type Subscribe struct {
	Repositories []string `yaml:"repositories"`
	Exclude      []string `yaml:"exclude"`
	// Keep is how many of the newest images of each repository the group's registries keep. Zero means all.
	Keep int  `yaml:"keep"`
	Tags Tags `yaml:"tags"`
	// Platforms selects the platforms of a multi-platform image that this site's registry receives, as
	// OS/ARCHITECTURE[/VARIANT]. Empty means all platforms.
	Platforms []string `yaml:"platforms"`
}

// Interval is the interval of a periodic task. Config.Sweep and Config.Scrub share this type, so a key for
// only one of them needs its own field in Config.
type Interval struct {
	Interval time.Duration `yaml:"interval"`
}

// Drift selects what the agent does when somebody changes or deletes a tag in a registry below headquarters.
// Each value is repair, report or accept.
type Drift struct {
	Changed string `yaml:"changed"`
	Deleted string `yaml:"deleted"`
}

// Holds are the settings for content that is kept for an undo, a rollback or a later wave.
type Holds struct {
	// Duration is how long a deletion can be undone. At headquarters, it is also how long a rollout can be
	// rolled back.
	Duration time.Duration `yaml:"duration"`
	// Staged is "pullable" if an image that waits for its wave of a rollout can already be pulled by its
	// digest. Otherwise it is "private".
	Staged string `yaml:"staged"`
}

// Limits limits the resources that the agent uses.
type Limits struct {
	// Download and Upload limit the bandwidth for content from and to other sites.
	Download Rate `yaml:"download"`
	Upload   Rate `yaml:"upload"`
	// Spool limits the disk cache for blobs in transit and for images on demand.
	Spool Size `yaml:"spool"`
	// DeltaMemory limits the memory for making one delta.
	DeltaMemory Size `yaml:"deltaMemory"`
	// DeltaScratch limits the temporary files of all deltas.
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

// Enabled reports whether the fabric and raft listeners use TLS.
func (t TLS) Enabled() bool { return t != TLS{} }

// Authority configures the certificate authority from which sites get their certificates.
type Authority struct {
	// Dir is the directory that contains the authority's files.
	Dir string `yaml:"dir"`
	// Lifetime is how long the issued certificates are valid.
	Lifetime time.Duration `yaml:"lifetime"`
}

// OIDC configures the OpenID Connect issuer at which people log in, and the claims that contain their names
// and teams.
type OIDC struct {
	Issuer           string `yaml:"issuer"`
	ClientID         string `yaml:"clientID"`
	ClientSecretFile string `yaml:"clientSecretFile"`
	UsernameClaim    string `yaml:"usernameClaim"`
	TeamsClaim       string `yaml:"teamsClaim"`
	CAFile           string `yaml:"caFile"`
	// RedirectURL is the address to which the issuer sends browsers back. If it is empty, that is CallbackPath
	// on the host that the browser has requested.
	RedirectURL string `yaml:"redirectURL"`
	// Scopes are the scopes that a login requests, separated by spaces. If it is empty, the usual scopes are
	// requested.
	Scopes string `yaml:"scopes"`
}

// Enabled reports whether people can log in.
func (o OIDC) Enabled() bool { return o != OIDC{} }

// Trust configures the signatures of the catalog's records.
type Trust struct {
	// Root is the file with the public half of the root key, which signs the signing key of headquarters.
	Root string `yaml:"root"`
	// Records selects which records the site refuses. With "verify", it refuses records with a wrong
	// signature. With "signed", it also refuses records without a signature.
	Records string `yaml:"records"`
	// Key is the file with the signing key. Only headquarters has it.
	Key string `yaml:"key"`
}

// Access configures who may do what.
type Access struct {
	// Initial is the file with the first roles of a new headquarters.
	Initial string `yaml:"initial"`
}

// Webhook configures the notifications that the registry sends to the agent.
type Webhook struct {
	// URL is the address at which Harbor reaches the agent. If it is set, the agent creates a webhook in each
	// project. Otherwise people must create the webhooks.
	URL string `yaml:"url"`
	// SecretFile is the file with the secret that the registry sends in the Authorization header.
	SecretFile string `yaml:"secretFile"`
}

// Notify configures one target that receives notifications from the agent.
type Notify struct {
	// URL is the target's address. Alternatively, URLFile is a file that contains the address.
	URL     string `yaml:"url"`
	URLFile string `yaml:"urlFile"`
	// Format is cloudevents, or the format of a chat: slack, feishu, dingtalk, wecom or teams. Empty means
	// cloudevents.
	Format string `yaml:"format"`
	// SecretFile is the file with the secret that signs the notifications.
	SecretFile string `yaml:"secretFile"`
	// About selects the subjects: rollouts, problems or all. Empty means rollouts.
	About string `yaml:"about"`
	// Language is the language of the messages to a chat: en or zh. Empty means en.
	Language string `yaml:"language"`
	// Group limits the notifications to a group and the groups below it.
	Group string `yaml:"group"`
}

// Rollouts configures the automatic checks that headquarters runs during rollouts.
type Rollouts struct {
	// Checks lists the origins (scheme, host and port) that the checks of plans may query. Nil allows all
	// origins, and an empty list allows none.
	Checks []string `yaml:"checks"`
	// Logins contains the credentials for some of those origins.
	Logins []CheckLogin `yaml:"logins"`
}

// CheckLogin is how headquarters logs in at one origin that checks query. It uses either a bearer token, or a
// name and a password. CAFile is needed if the system does not trust the origin's certificate.
type CheckLogin struct {
	URL          string `yaml:"url"`
	TokenFile    string `yaml:"tokenFile"`
	Username     string `yaml:"username"`
	PasswordFile string `yaml:"passwordFile"`
	CAFile       string `yaml:"caFile"`
}

// ValidSite reports whether name is a valid name for a site.
func ValidSite(name string) bool { return siteName.MatchString(name) }

// Headquarters reports whether the group is at the top of the tree.
func (c *Config) Headquarters() bool { return len(c.Fabric.Parents) == 0 }

// OpenRegistry reports whether other machines may push to the embedded registry without a login.
func (c *Config) OpenRegistry() bool {
	return c.Registry.Type == "embedded" && !c.Registry.Auth.Enabled() && !isLoopback(c.Registry.Listen)
}

// Witness reports whether the site has no registry.
func (c *Config) Witness() bool { return c.Registry.Type == "none" }

// defaults returns the configuration into which a file is decoded. The defaults that depend on other keys are
// set by fillDefaults.
func defaults() Config {
	return Config{
		HTTP: HTTP{Listen: DefaultHTTPListen},
		Registry: Registry{
			GC:       GC{Interval: DefaultGCInterval, Grace: DefaultGCGrace},
			Projects: defaultProjects,
		},
		Publish: Publish{
			Repositories: []string{"**"},
			Existing:     "ignore",
			Deletes:      "ignore",
			Copies:       DefaultCopies,
		},
		Subscribe: Subscribe{Repositories: []string{"**"}},
		Sweep:     Interval{DefaultSweep},
		Scrub:     Interval{DefaultScrub},
		Drift:     Drift{Changed: "repair", Deleted: "repair"},
		Holds:     Holds{Duration: defaultHold, Staged: "pullable"},
		Trust:     Trust{Records: "verify"},
		Limits: Limits{
			Spool:        DefaultSpool,
			DeltaMemory:  2 * LeastDeltaMemory,
			DeltaScratch: DefaultDeltaScratch,
		},
		Delta:     "auto",
		Authority: Authority{Lifetime: DefaultCertificate},
	}
}
