package join

import (
	"bytes"
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/auth/origin"
	"github.com/fanout-io/fanout/internal/domain/commonkeys"
	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	joinv1 "github.com/fanout-io/fanout/proto/fanout/join/v1"
)

// These are the default ports of an agent.
const (
	FabricPort   = "7400"
	RaftPort     = "7401"
	HTTPPort     = "7402"
	RegistryPort = "5000"
)

// TrustRootFile is the name of the public root key for signed records in a site's directory.
const TrustRootFile = "trust.pub"

// SigningKeyFile is the name of the signing key in the directory of a member of headquarters.
const SigningKeyFile = "signing.key"

// AuthorityDir is the name of the CA's subdirectory in the directory of a member of headquarters.
const AuthorityDir = "ca"

// defaultDataDir is the default directory for the catalog and for content.
const defaultDataDir = "/var/lib/fanoutd"

// ConfigFile is the name of the configuration file in a site's directory.
const ConfigFile = "fanoutd.yaml"

// Site contains the facts from which Config generates the configuration of a site. The configuration expects
// the site's certificate in Dir, under the file names that identity.Issue uses, and lets the agent renew it.
type Site struct {
	// Dir is the directory with the configuration, the certificate and the key.
	Dir string
	// DataDir is the directory for the catalog and for content. The default is /var/lib/fanoutd.
	DataDir string
	// Group and Name identify the site.
	Group, Name string
	// TrustDomain is the trust domain of the fabric.
	TrustDomain string

	// Host is the name or IP address at which other machines reach this one.
	Host string
	// Forwarded means that Host is the address of a gateway, which forwards connections to this machine.
	Forwarded bool
	// Ports are the ports on which the agent listens.
	Ports Ports
	// HTTPListen is the address of the web page. If it is empty, the page is served on Ports.HTTP, to this
	// machine only.
	HTTPListen string

	// Parents are the fabric addresses of the agents in the parent group. The list is empty at headquarters.
	Parents []string
	// fallbackParents are the fabric addresses of agents in groups above the parent group.
	fallbackParents []string
	// Members maps the name of each member of the group, including this site, to its raft address. It is nil
	// if the site is the only member.
	Members map[string]string
	// standby means that the site is a standby of headquarters.
	standby bool

	// Registry describes the registry of the site. If it has no type, the site uses the embedded registry.
	Registry config.Registry
	// RegistryHosts are the names and IP addresses under which clients in the network reach the embedded
	// registry. The site's certificate must contain them.
	RegistryHosts []string

	// Settings are the values on which all members of the group must agree, such as its subscription. A new
	// member receives them when it joins. If they are nil, the defaults apply.
	Settings *catalogv1.GroupSettings
	// Trust is the name of the file in Dir with the public root key. It is set if the site accepts only signed
	// records.
	Trust string
	// TrustKey is the path of the file with the signing key. It is set only at headquarters.
	TrustKey string
	// Access is the path of the access file with the initial roles. It is set only at headquarters.
	Access string
	// Authority is the directory of the CA that issues the certificates of all sites. It is set only at
	// headquarters.
	Authority string
	// Lifetime is the lifetime of the certificates that the CA issues. 0 means the default.
	Lifetime time.Duration
	// Checks lists the addresses that the checks of rollouts may query. It applies only at headquarters. If it
	// is nil, no address is allowed until somebody adds one that a plan needs.
	Checks *joinv1.RolloutChecks

	// commonKeys are the keys of the configuration that all members of headquarters share, such as oidc and
	// notify. A new member receives them when it joins. Extra takes precedence over them.
	commonKeys *commonkeys.Keys
	// Extra contains additional keys of the configuration, as YAML from the flag --settings. They replace the
	// keys that would be generated from the field Settings. Other sections, such as registry, are merged with
	// the generated ones: see addExtra.
	Extra []byte
}

// RaftAddress returns the address at which the other members of the group reach the site.
func (s *Site) RaftAddress() string { return net.JoinHostPort(s.Host, s.Ports.raft()) }

// FabricAddress returns the address at which fanoutctl and the groups below reach the site.
func (s *Site) FabricAddress() string { return net.JoinHostPort(s.Host, s.Ports.fabric()) }

// httpAddress returns the address of the web page.
func (s *Site) httpAddress() string {
	return cmp.Or(s.HTTPListen, net.JoinHostPort(s.loopbackHost(), s.Ports.http()))
}

// httpListenEntries returns the key http.listen, or nil if the web page has the default address.
func (s *Site) httpListenEntries() []entry {
	if address := s.httpAddress(); address != net.JoinHostPort("127.0.0.1", HTTPPort) {
		return []entry{{"listen", address}}
	}
	return nil
}

// httpHostsEntries returns the keys that restrict the web page to the host names of this site, which keeps
// other web sites from reading the page. It returns nil if Extra sets http.hosts itself.
func (s *Site) httpHostsEntries() []entry {
	var extra struct {
		HTTP struct{ Hosts yaml.Node }
		OIDC struct {
			RedirectURL string `yaml:"redirectURL"`
		}
	}
	if doc, err := parseExtra(s.Extra); err == nil {
		_ = doc.Decode(&extra) // the whole configuration is checked later
	}
	if !extra.HTTP.Hosts.IsZero() {
		return nil
	}

	// hostsOnlyForPage exempts health checks, metrics and webhooks from the restriction.
	return []entry{{"hosts", s.pageHosts(extra.OIDC.RedirectURL)}, {"hostsOnlyForPage", true}}
}

// pageHosts returns the host names under which people may open the web page. With logins, that includes the
// host of redirectURL.
func (s *Site) pageHosts(redirectURL string) (names []string) {
	listenHost, _, _ := net.SplitHostPort(s.httpAddress())
	candidates := []string{s.Host, listenHost}
	if u, err := url.Parse(redirectURL); err == nil {
		candidates = append(candidates, u.Hostname())
	}
	candidates = append(candidates, "localhost")

	for _, name := range candidates {
		if _, err := netip.ParseAddr(name); err == nil {
			continue // The agent always serves requests for an IP address.
		}
		isValidName := origin.Host(name) != ""
		if isValidName && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// entry is a key of the configuration with its value. A value of type []entry is a nested section. Unlike a
// map, a list of entries keeps the order of the keys.
type entry struct {
	key   string
	value any
}

// Config generates the content of the site's configuration file. It returns an error if the result would not
// be a valid configuration.
//
// The keys come from three sources. The fields of s give the generated keys, Extra replaces or extends those,
// and commonKeys fill in what is still missing.
func (s *Site) Config() ([]byte, error) {
	if err := s.normalizeRegistryHosts(); err != nil {
		return nil, err
	}

	node, err := toMapping(s.entries())
	if err != nil {
		return nil, err
	}
	if err := s.addExtra(node); err != nil {
		return nil, err
	}
	if err := s.addCommonKeys(node); err != nil {
		return nil, err
	}

	var text bytes.Buffer
	text.WriteString("# docs/reference/configuration.md explains every key. Check the file after a change:\n# fanoutd --config " +
		phrase.ShellQuote(s.path(ConfigFile)) + " --check\n")
	enc := yaml.NewEncoder(&text)
	enc.SetIndent(2)
	if err := enc.Encode(node); err != nil {
		return nil, err
	}

	if err := s.checkConfig(text.Bytes()); err != nil {
		return nil, err
	}
	return text.Bytes(), nil
}

// checkConfig returns an error unless the generated text is a valid configuration. It tolerates faults that
// come from the group's Settings, since those must not keep a new member out. A fault is a mistake that
// config.Parse lists without failing.
func (s *Site) checkConfig(text []byte) error {
	noEnv := func(string) (string, bool) { return "", false }
	cfg, err := config.Parse(s.path(ConfigFile), text, noEnv)
	if err != nil {
		return fmt.Errorf("the configuration would not be valid: %w", err)
	}
	if len(cfg.Faults) == 0 {
		return nil
	}
	if s.Settings == nil {
		return fmt.Errorf("the configuration would not be valid: %s", strings.Join(cfg.Faults, "\n"))
	}

	// Generate the configuration once more without the Settings. Any fault that remains is this site's own.
	withoutSettings := *s
	withoutSettings.Settings = nil
	_, err = withoutSettings.Config()
	return err
}

// path returns the path of a file in the site's directory.
func (s *Site) path(name string) string { return filepath.Join(s.Dir, name) }

// entries returns the top-level keys of the configuration, without those from s.Extra and s.commonKeys.
func (s *Site) entries() []entry {
	doc := []entry{
		{"site", s.Name},
		{"group", s.Group},
		{"dataDir", cmp.Or(s.DataDir, defaultDataDir)},
		{"raft", s.raftEntries()},
		{"fabric", s.fabricEntries()},
		{"http", append(s.httpListenEntries(), s.httpHostsEntries()...)},
		{"registry", s.registryEntries()},
		{"tls", []entry{
			{"cert", s.path(identity.CertFile)},
			{"key", s.path(identity.KeyFile)},
			{"ca", s.path(identity.CACertFile)},
			{"trustDomain", s.TrustDomain},
			{"renew", true},
		}},
	}

	if s.Authority != "" {
		authority := []entry{{"dir", s.Authority}}
		if s.Lifetime > 0 && s.Lifetime != config.DefaultCertificate {
			authority = append(authority, entry{"lifetime", s.Lifetime.String()})
		}
		doc = append(doc, entry{"authority", authority})
	}

	if s.Trust != "" {
		trust := []entry{{"root", s.path(s.Trust)}, {"records", "signed"}}
		if s.TrustKey != "" {
			trust = append(trust, entry{"key", s.TrustKey})
		}
		doc = append(doc, entry{"trust", trust})
	}

	if s.Access != "" {
		doc = append(doc, entry{"access", []entry{{"initial", s.Access}}})
	}

	isHeadquarters := len(s.Parents) == 0
	// GetAny is true if the checks may query any address.
	if isHeadquarters && !s.Checks.GetAny() {
		// The list is written even if it is empty, since a missing list would allow all addresses.
		origins := append([]string{}, s.Checks.GetOrigins()...)
		doc = append(doc, entry{"rollouts", []entry{{"checks", origins}}})
	}

	return append(doc, s.settingsEntries()...)
}

// fabricEntries returns the keys of the section "fabric".
func (s *Site) fabricEntries() []entry {
	fabric := []entry{{"listen", s.listenAddress(s.Ports.fabric())}}
	if s.listensOnAllAddresses() {
		fabric = append(fabric, entry{"advertise", s.FabricAddress()})
	}
	if len(s.Parents) > 0 {
		fabric = append(fabric, entry{"parents", s.Parents})
	}
	if len(s.fallbackParents) > 0 {
		fabric = append(fabric, entry{"fallbackParents", s.fallbackParents})
	}
	return fabric
}

// raftEntries returns the keys of the section "raft".
func (s *Site) raftEntries() []entry {
	out := []entry{{"listen", s.listenAddress(s.Ports.raft())}}
	if s.listensOnAllAddresses() {
		out = append(out, entry{"advertise", s.RaftAddress()})
	}
	if s.standby {
		out = append(out, entry{"standby", true})
	}

	members := s.Members
	if members == nil {
		members = map[string]string{s.Name: s.RaftAddress()}
	}
	return append(out, entry{"members", members})
}

// listensOnAllAddresses reports whether the agent must listen on all addresses of its machine. That is the
// case if Host is a host name or a gateway's address. Otherwise Host is an IP address of this machine, and the
// agent listens only there.
func (s *Site) listensOnAllAddresses() bool { return s.Forwarded || net.ParseIP(s.Host) == nil }

// listenAddress returns the address on which the agent listens for other agents at the given port.
func (s *Site) listenAddress(port string) string {
	switch {
	case !s.listensOnAllAddresses():
		return net.JoinHostPort(s.Host, port)
	case strings.Contains(s.Host, ":"): // an IPv6 address
		return net.JoinHostPort("::", port)
	}
	return net.JoinHostPort("0.0.0.0", port)
}

// loopbackHost returns the IP address for listeners that only this machine may reach.
func (s *Site) loopbackHost() string {
	if ip := net.ParseIP(s.Host); ip != nil && ip.IsLoopback() {
		return s.Host
	}
	return "127.0.0.1"
}

// settingsEntries returns the top-level keys that are generated from Settings, on which all members of the
// group must agree. It also returns the section "holds", which configures the tags that protect content from
// garbage collection.
func (s *Site) settingsEntries() (out []entry) {
	settings := s.Settings
	if len(settings.GetLabels()) > 0 {
		out = append(out, entry{"labels", settings.GetLabels()})
	}

	isHeadquarters := len(s.Parents) == 0
	if publish := settings.GetPublish(); publish != nil && isHeadquarters {
		out = append(out, entry{"publish", publishEntries(publish)})
	}

	// groupconfig.Own omits the keys that have their default value, so that headquarters decides those keys.
	own := groupconfig.SpecOf(groupconfig.Own(settings))
	if own.Subscribe != nil {
		out = append(out, entry{"subscribe", own.Subscribe})
	}
	if own.Drift != nil {
		out = append(out, entry{"drift", own.Drift})
	}

	// With "private", clients cannot pull a staged image by its digest before its wave.
	holds := []entry{{"staged", "private"}}
	if d := settings.GetHoldTime(); d != nil {
		holds = append(holds, entry{"duration", d.AsDuration().String()})
	}
	return append(out, entry{"holds", holds})
}

// publishEntries returns the keys of the section "publish".
func publishEntries(publish *catalogv1.PublishSettings) []entry {
	// An empty list and a missing list have different meanings, so these lists are written even if they are
	// empty.
	keys := []entry{
		{"repositories", append([]string{}, publish.GetRepositories()...)},
		{"exclude", append([]string{}, publish.GetExclude()...)},
		{"existing", publish.GetExisting()},
		{"deletes", publish.GetDeletes()},
		{"copies", publish.GetCopies()},
	}
	if n := publish.GetDeleteLimit(); n > 0 {
		keys = append(keys, entry{"deleteLimit", n})
	}
	if len(publish.GetDigests()) > 0 {
		keys = append(keys, entry{"digests", publish.GetDigests()})
	}
	return keys
}

// toMapping converts entries to a YAML mapping with the keys in the same order.
func toMapping(entries []entry) (*yaml.Node, error) {
	out := &yaml.Node{Kind: yaml.MappingNode}
	for _, e := range entries {
		value, err := toValueNode(e.value)
		if err != nil {
			return nil, err
		}
		out.Content = append(out.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: e.key}, value)
	}
	return out, nil
}

// toValueNode converts the value of an entry to YAML. It writes a list on one line.
func toValueNode(value any) (*yaml.Node, error) {
	if section, ok := value.([]entry); ok {
		return toMapping(section)
	}

	node := &yaml.Node{}
	if err := node.Encode(value); err != nil {
		return nil, err
	}
	if node.Kind == yaml.SequenceNode {
		node.Style = yaml.FlowStyle
	}
	return node, nil
}
