package mirror

import (
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/names/rename"
)

// This file generates the files of each container runtime. They send the pulls for each name to the sources:
//
//   - A name is the registry host in the names of images, such as hq.example.com or docker.io.
//   - A source is the registry of a site. The runtime tries the sources in the order of m.Sources.
//
// A source may store repositories under other names than headquarters, by the rules of its setting registry.names. A
// runtime "follows" such a rule if its files can express the same renaming. Each format can express only some rules.

// caFileName is the name of a file with CA certificates. Podman and CRI-O read each file whose name ends with
// .crt.
const caFileName = "fanout-ca.crt"

// ContainerdDir is the directory with the files for containerd. containerd's setting config_path must point to
// it.
const ContainerdDir = "/etc/containerd/certs.d"

// rancherFallbackNote is a part of the steps for k3s and RKE2.
const rancherFallbackNote = `For a mirror in registries.yaml, it then falls back to the original host only
if that host has an entry under configs.`

// runtimes maps the name of each supported runtime to the function that adds its files. The function also sets
// m.Steps, the text that tells the user how to put the files into effect.
var runtimes = map[string]func(*Mirror){
	"containerd": func(m *Mirror) {
		m.addHostsFiles(ContainerdDir)
		m.Steps = []string{`containerd reads them at each pull if "containerd config dump" shows
config_path = "/etc/containerd/certs.d" for its registries. Otherwise it pulls
from headquarters: set that in /etc/containerd/config.toml, and restart it.
Name only that directory: containerd 2.2 can ignore a list with a colon.
Remove registry.mirrors there, or the plugin for Kubernetes does not start.`}
	},
	"docker": func(m *Mirror) {
		m.addDockerFiles()
		m.Steps = []string{`Docker reads them from version 28 on, and only with containerd's image store:
"docker info" must show io.containerd.snapshotter.v1. Otherwise it pulls from
headquarters.`}
		if m.account == "" {
			m.Steps[0] += `
Docker sends no login to a mirror. For an image that needs one, log in to the
site's registry, and pull the image under that registry's name.`
		}
	},
	"k3s": func(m *Mirror) {
		m.addRancherFiles()
		m.Steps = []string{"Then restart k3s or k3s-agent.\n" + rancherFallbackNote}
	},
	"rke2": func(m *Mirror) {
		m.addRancherFiles()
		m.Steps = []string{"Then restart rke2-server or rke2-agent.\n" + rancherFallbackNote}
	},
	"cri-o": func(m *Mirror) {
		m.addContainersFiles()
		m.Steps = []string{"Then run: systemctl reload crio"}
	},
	"podman": func(m *Mirror) {
		m.addContainersFiles()
		m.Steps = []string{"Podman reads them at each pull, unless the user has a registries.conf in\n~/.config/containers."}
	},
}

// Runtimes returns the sorted names of the supported runtimes.
func Runtimes() []string { return slices.Sorted(maps.Keys(runtimes)) }

// prefixRule is a rule of a site's registry.names that only replaces the leading parts of a repository's name. Runtimes
// can follow no other rules. For example, the rule that stores shop/** as hq/shop/** is {"shop", "hq/shop", "**"}.
type prefixRule struct {
	from, to string
	// wildcard is what follows the prefix: "*" for one part, "**" for any number, or "" if from is a whole name.
	wildcard string
}

// A ruleFilter reports whether a runtime's files can express a rule, in addition to the rules accepted so far.
type ruleFilter func(rule prefixRule, accepted []prefixRule) bool

// prefixRules returns the rules for a name at a source that the runtime can follow, and warns of the other
// rules.
//
// The result has the widest rule first, so that a narrow rule never displaces a wide one in canFollow. That is
// the reverse of the site's order, in which the first matching rule applies.
func (m *Mirror) prefixRules(name string, source Source, canFollow ruleFilter) (accepted []prefixRule) {
	for _, siteRule := range slices.Backward(m.rulesFor(name, source)) {
		rule, ok := toPrefixRule(siteRule)
		if !ok || !canFollow(rule, accepted) {
			m.warn("%s can't follow the rule of %s that stores %s as %s; nodes must pull these images as %s/%[4]s",
				m.Runtime, source.Site, siteRule.Match, siteRule.As, source.host)
			continue
		}
		accepted = append(accepted, rule)
	}
	return accepted
}

// toPrefixRule converts a site's rule. It returns false if the rule does more than replace a prefix.
func toPrefixRule(siteRule rename.Rule) (_ prefixRule, ok bool) {
	from, fromWildcard := splitWildcard(siteRule.Match)
	to, toWildcard := splitWildcard(siteRule.As)
	if fromWildcard != toWildcard || strings.Contains(from+to, "*") {
		return prefixRule{}, false
	}
	return prefixRule{from: from, to: to, wildcard: fromWildcard}, true
}

// splitWildcard splits off the last part of a pattern if that is "*" or "**". Otherwise wildcard is empty.
func splitWildcard(pattern string) (prefix, wildcard string) {
	dir, last := path.Split(pattern)
	if last == "*" || last == "**" {
		return strings.TrimSuffix(dir, "/"), last
	}
	return pattern, ""
}

// hasPathPrefix reports whether a repository begins with the whole parts in prefix. An empty prefix matches
// every repository.
func hasPathPrefix(repository, prefix string) bool {
	return prefix == "" || strings.HasPrefix(repository+"/", prefix+"/")
}

// addCAFile adds one file in dir with the CAs of all sources. It adds nothing if no source has a CA.
func (m *Mirror) addCAFile(dir string) {
	all := ""
	for _, s := range m.Sources {
		if !strings.Contains(all, s.caPEM) { // sources often share a CA
			all += s.caPEM
		}
	}
	if all != "" {
		m.addFile(path.Join(dir, caFileName), all)
	}
}

// addHostsFiles adds a directory below dir for each name, with containerd's hosts.toml and the CAs.
func (m *Mirror) addHostsFiles(dir string) {
	for _, name := range m.Names {
		m.addFile(path.Join(dir, name, "hosts.toml"), m.hostsFileContent(name))
		m.addCAFile(path.Join(dir, name))
	}
}

// addDockerFiles adds the same files as for containerd, and also the CAs of each source under the source's own
// host. Docker sends a login only to the host in an image's name, so it must pull private images under the
// host of a source.
func (m *Mirror) addDockerFiles() {
	const dir = "/etc/docker/certs.d"
	m.addHostsFiles(dir)
	for _, s := range m.Sources {
		if s.caPEM != "" && !slices.Contains(m.Names, s.host) {
			m.addFile(path.Join(dir, s.host, caFileName), s.caPEM)
		}
	}
}

// dialTimeoutLine sets how long containerd waits for a host before it tries the next host. It waits again for
// each request, and the default is 30 seconds. Older versions ignore the key.
const dialTimeoutLine = `dial_timeout = "2s"` + "\n"

// hostsFileContent returns the hosts.toml for a name.
//
// containerd tries each "host" table in turn, and then the "server", which is the original registry by
// default. So the last source becomes the server, and the other sources become hosts.
func (m *Mirror) hostsFileContent(name string) string {
	const hostTableFormat = "\n[host.%q]\n%s"
	last := len(m.Sources) - 1

	hostTables := ""
	for _, s := range m.Sources[:last] {
		address, keys := m.hostSettings(name, s)
		hostTables += fmt.Sprintf(hostTableFormat, address, keys+dialTimeoutLine)
	}

	address, keys := m.hostSettings(name, m.Sources[last])
	if len(m.Sources) == 1 {
		// containerd 1.6 needs at least one host, so a single source is both the host and the server.
		hostTables = fmt.Sprintf(hostTableFormat, address, keys)
	}

	// In TOML, the top-level keys must come before all tables.
	return fmt.Sprintf("server = %q\n%s", address, keys) + hostTables
}

// hostSettings returns the address and the TOML keys with which containerd pulls a name's images from a source.
func (m *Mirror) hostSettings(name string, s Source) (address, keys string) {
	address = s.URL
	keys = `capabilities = ["pull", "resolve"]` + "\n" + m.loginHeader()

	// hosts.toml can only put the same prefix before all repositories, by adding it to the address.
	appliesToAll := func(rule prefixRule, _ []prefixRule) bool { return rule.from == "" && rule.wildcard == "**" }
	for _, rule := range m.prefixRules(name, s, appliesToAll) {
		address = s.URL + path.Join("/v2", rule.to)
		keys += "override_path = true\n" // containerd then adds no "/v2" of its own
	}

	if s.caPEM != "" {
		keys += fmt.Sprintf("ca = %q\n", caFileName)
	}
	return address, keys
}

// addContainersFiles adds the files of Podman and CRI-O: registries.conf, the node's login and the CAs.
func (m *Mirror) addContainersFiles() {
	text := ""
	for _, name := range m.Names {
		text += m.registryTables(name)
	}
	m.addFile("/etc/containers/registries.conf.d/50-fanout.conf", text)

	m.addAuthFile()
	for _, s := range m.Sources {
		if s.caPEM != "" {
			m.addFile(path.Join("/etc/containers/certs.d", s.host, caFileName), s.caPEM)
		}
	}
}

// registryTables returns the tables for a name in registries.conf. The runtime chooses the table with the
// longest matching prefix, tries that table's mirrors, and then its location. So the last source becomes the
// location, and the other sources become mirrors.
func (m *Mirror) registryTables(name string) (text string) {
	// The table for the whole name matches repositories of any depth, so it can't follow a rule for just "*".
	canFollow := func(rule prefixRule, _ []prefixRule) bool { return rule.wildcard == "**" || rule.from != "" }

	// There is one table for the whole name (the empty prefix), and one for each prefix that some source renames.
	prefixes := []string{""}
	rulesBySource := make([][]prefixRule, len(m.Sources))
	for i, s := range m.Sources {
		rulesBySource[i] = m.prefixRules(name, s, canFollow)
		for _, rule := range rulesBySource[i] {
			if !slices.Contains(prefixes, rule.from) {
				prefixes = append(prefixes, rule.from)
			}
		}
	}

	last := len(m.Sources) - 1
	for _, prefix := range prefixes {
		location := locationKeys(m.Sources[last], rulesBySource[last], prefix)
		text += fmt.Sprintf("\n[[registry]]\nprefix = %q\n%s", path.Join(name, prefix), location)
		for i, s := range m.Sources[:last] {
			text += "[[registry.mirror]]\n" + locationKeys(s, rulesBySource[i], prefix)
		}
	}
	return text
}

// locationKeys returns the TOML keys that send the repositories below prefix to a source with the given rules.
func locationKeys(s Source, rules []prefixRule, prefix string) string {
	keys := fmt.Sprintf("location = %q\n", path.Join(s.host, storedPrefix(prefix, rules)))
	if strings.HasPrefix(s.URL, "http://") {
		keys += "insecure = true\n"
	}
	return keys
}

// storedPrefix returns the prefix under which a source stores the repositories below prefix. rules is the
// result of prefixRules, in which the last matching rule wins.
func storedPrefix(prefix string, rules []prefixRule) string {
	for _, rule := range slices.Backward(rules) {
		if hasPathPrefix(prefix, rule.from) {
			return path.Join(rule.to, strings.TrimPrefix(prefix, rule.from))
		}
	}
	return prefix
}

// addRancherFiles adds the files of k3s or RKE2: registries.yaml, the setting that turns off the fallback to
// the original registry, and the CAs. It removes from m.Sources the sources that these runtimes can't use.
func (m *Mirror) addRancherFiles() {
	m.dropSourcesWithOtherRules()

	dir := path.Dir(RegistriesFile(m.Runtime))
	m.addFile(RegistriesFile(m.Runtime), m.mirrorsSection()+m.configsSection(dir))
	m.addFile(dir+"/config.yaml.d/50-fanout.yaml", "disable-default-registry-endpoint: true\n")
	m.addCAFile(dir)
}

// dropSourcesWithOtherRules keeps only the sources that have the same rules as the first one, because
// registries.yaml has one set of rewrites for all endpoints of a name.
func (m *Mirror) dropSourcesWithOtherRules() {
	first := m.Sources[0]
	var kept []Source
	for _, s := range m.Sources {
		if slices.Equal(s.rules, first.rules) {
			kept = append(kept, s)
		} else {
			m.warn("%s is left out, because %s can't follow other registry.names there than at %s", s.Site, m.Runtime, first.Site)
		}
	}
	m.Sources = kept
}

// mirrorsSection returns the section "mirrors" of registries.yaml. Each source is an endpoint of every name.
func (m *Mirror) mirrorsSection() string {
	endpoints := "    endpoint:\n"
	for _, s := range m.Sources {
		endpoints += fmt.Sprintf("    - %q\n", s.URL)
	}

	text := "mirrors:\n"
	for _, name := range m.Names {
		text += fmt.Sprintf("  %q:\n%s%s", name, endpoints, m.rewrites(name, m.Sources[0]))
	}
	return text
}

// configsSection returns the section "configs" of registries.yaml, with an entry for each source that needs a CA
// or a login. It returns "" if none does. caDir is the directory of the file with the CAs.
func (m *Mirror) configsSection(caDir string) string {
	entries := ""
	for _, s := range m.Sources {
		keys := ""
		if s.caPEM != "" {
			keys += fmt.Sprintf("    tls: {ca_file: %s}\n", path.Join(caDir, caFileName))
		}
		if m.account != "" {
			keys += fmt.Sprintf("    auth: {auth: %q}\n", loginPlaceholder)
		}
		if keys != "" {
			entries += fmt.Sprintf("  %q:\n%s", s.host, keys)
		}
	}

	if entries == "" {
		return ""
	}
	return "configs:\n" + entries
}

// rewrites returns the section "rewrite" for a name in registries.yaml, or "" if no rule applies. The runtime
// tries the rewrites in no fixed order, so a rule that overlaps with a wider rule is left out.
func (m *Mirror) rewrites(name string, s Source) string {
	rules := m.prefixRules(name, s, isDisjoint)
	if len(rules) == 0 {
		return ""
	}

	text := "    rewrite:\n"
	for _, rule := range rules {
		replacement := rule.to
		if rule.wildcard != "" {
			replacement = path.Join(rule.to, "$1")
		}
		text += fmt.Sprintf("      %q: %q\n", rule.pattern(), replacement)
	}
	return text
}

// isDisjoint reports whether a rule overlaps with none of the wider rules. It tries them on one made-up
// repository that the rule matches, such as shop/xx for shop/**.
func isDisjoint(rule prefixRule, wider []prefixRule) bool {
	example := path.Join(rule.from, strings.ReplaceAll(rule.wildcard, "*", "x"))
	for _, other := range wider {
		if regexp.MustCompile(other.pattern()).MatchString(example) {
			return false
		}
	}
	return true
}

// pattern returns a regular expression for the repositories that the rule renames. If the rule has a wildcard, the
// first group is the text that the wildcard matches.
func (r prefixRule) pattern() string {
	group := ""
	switch r.wildcard {
	case "*":
		group = "([^/]+)"
	case "**":
		group = "(.+)"
	}
	return "^" + path.Join(regexp.QuoteMeta(r.from), group) + "$"
}
