package mirror

import (
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
)

// authorityFile has the certificate authorities. Podman and CRI-O read each file whose name ends with .crt.
const authorityFile = "fanout-ca.crt"

// runtimes add the files and the steps of each runtime.
var runtimes = map[string]func(*Mirror){
	"containerd": func(m *Mirror) {
		m.hostsFiles("/etc/containerd/certs.d")
		m.Steps = []string{`containerd reads them at each pull if "containerd config dump" shows
config_path = "/etc/containerd/certs.d" for its registries. Otherwise it pulls
from headquarters: set that in /etc/containerd/config.toml, and restart it.`}
	},
	"docker": func(m *Mirror) {
		m.hostsFiles("/etc/docker/certs.d")
		m.Steps = []string{`Docker reads them from version 28 on, and only with containerd's image store:
"docker info" must show io.containerd.snapshotter.v1. Otherwise it pulls from
headquarters.`}
	},
	"k3s": func(m *Mirror) {
		m.k3sFiles()
		m.Steps = []string{"Then restart k3s or k3s-agent. It no longer falls back to the original host for\nany mirror in registries.yaml."}
	},
	"cri-o": func(m *Mirror) {
		m.containersFiles()
		m.Steps = []string{"Then run: systemctl reload crio"}
	},
	"podman": func(m *Mirror) {
		m.containersFiles()
		m.Steps = []string{"Podman reads them at each pull, unless the user has a registries.conf in\n~/.config/containers."}
	},
}

// Runtimes returns the names of the runtimes.
func Runtimes() []string { return slices.Sorted(maps.Keys(runtimes)) }

// move is a rule of registry.names that only replaces the first parts of a name. rest is "", "*" or "**".
type move struct{ from, to, rest string }

// moves returns the rules of a source that the runtime can follow, and warns of the others. can gets the last rule
// first, since that is the widest, together with those that it has accepted.
func (m *Mirror) moves(s Source, can func(x move, accepted []move) bool) (out []move) {
	split := func(pattern string) (start, rest string) {
		if dir, last := path.Split(pattern); last == "*" || last == "**" {
			return strings.TrimSuffix(dir, "/"), last
		}
		return pattern, ""
	}
	for _, r := range slices.Backward(s.rules) {
		from, rest := split(r.Match)
		to, same := split(r.As)
		if x := (move{from, to, rest}); rest == same && !strings.Contains(from+to, "*") && can(x, out) {
			out = append(out, x)
			continue
		}
		m.warn("%s can't follow the rule of %s that stores %s as %s; nodes must pull these images as %s/%[4]s",
			m.Runtime, s.Site, r.Match, r.As, s.host)
	}
	return out
}

// within reports whether a repository begins with some parts.
func within(repository, start string) bool {
	return start == "" || strings.HasPrefix(repository+"/", start+"/")
}

// addAuthorities adds one file with the authorities of all sources, if they have any.
func (m *Mirror) addAuthorities(dir string) {
	all := ""
	for _, s := range m.Sources {
		if !strings.Contains(all, s.authority) {
			all += s.authority
		}
	}
	if all != "" {
		m.add(path.Join(dir, authorityFile), all)
	}
}

// hostsFiles adds containerd's hosts.toml. It tries each host, and then the server, which is headquarters by default.
// Version 1.6 needs at least one host.
func (m *Mirror) hostsFiles(dir string) {
	text := ""
	for i, s := range m.Sources {
		address, keys := s.URL, `capabilities = ["pull", "resolve"]`+"\n"
		for _, x := range m.moves(s, func(x move, _ []move) bool { return x.from == "" && x.rest == "**" }) {
			address, keys = s.URL+path.Join("/v2", x.to), keys+"override_path = true\n"
		}
		if s.authority != "" {
			keys += fmt.Sprintf("ca = %q\n", authorityFile)
		}
		last := i == len(m.Sources)-1
		if last {
			text = fmt.Sprintf("server = %q\n%s", address, keys) + text
		}
		if !last || i == 0 {
			text += fmt.Sprintf("\n[host.%q]\n%s", address, keys)
		}
	}
	for _, name := range m.Names {
		m.add(path.Join(dir, name, "hosts.toml"), text)
		m.addAuthorities(path.Join(dir, name))
	}
}

// containersFiles adds the registries.conf of Podman and CRI-O. They choose the table with the longest prefix, try
// its mirrors, and then its location.
func (m *Mirror) containersFiles() {
	prefixes, moves := []string{""}, make([][]move, len(m.Sources))
	for i, s := range m.Sources {
		moves[i] = m.moves(s, func(x move, _ []move) bool { return x.rest == "**" || x.from != "" })
		for _, x := range moves[i] {
			if !slices.Contains(prefixes, x.from) {
				prefixes = append(prefixes, x.from)
			}
		}
	}
	location := func(i int, prefix string) string {
		stored := prefix
		for _, x := range moves[i] { // the site's first rule comes last, and wins
			if within(prefix, x.from) {
				stored = path.Join(x.to, strings.TrimPrefix(prefix, x.from))
			}
		}
		keys := fmt.Sprintf("location = %q\n", path.Join(m.Sources[i].host, stored))
		if strings.HasPrefix(m.Sources[i].URL, "http://") {
			keys += "insecure = true\n"
		}
		return keys
	}
	text, last := "", len(m.Sources)-1
	for _, name := range m.Names {
		for _, prefix := range prefixes {
			text += fmt.Sprintf("\n[[registry]]\nprefix = %q\n%s", path.Join(name, prefix), location(last, prefix))
			for i := range last {
				text += "[[registry.mirror]]\n" + location(i, prefix)
			}
		}
	}
	m.add("/etc/containers/registries.conf.d/50-fanout.conf", text)
	for _, s := range m.Sources {
		if s.authority != "" {
			m.add(path.Join("/etc/containers/certs.d", s.host, authorityFile), s.authority)
		}
	}
}

// k3sFiles adds registries.yaml. Its rewrites apply to all endpoints, and in any order, so they must not overlap.
func (m *Mirror) k3sFiles() {
	const dir = "/etc/rancher/k3s"
	first := m.Sources[0]
	m.Sources = slices.DeleteFunc(m.Sources, func(s Source) bool {
		differs := !slices.Equal(s.rules, first.rules)
		if differs {
			m.warn("%s is left out, because k3s can't follow other registry.names there than at %s", s.Site, first.Site)
		}
		return differs
	})
	keys, configs := "    endpoint:\n", ""
	for _, s := range m.Sources {
		keys += fmt.Sprintf("    - %q\n", s.URL)
		if s.authority != "" {
			configs += fmt.Sprintf("  %q:\n    tls: {ca_file: %s}\n", s.host, path.Join(dir, authorityFile))
		}
	}
	for i, x := range m.moves(first, func(x move, accepted []move) bool {
		name := path.Join(x.from, strings.ReplaceAll(x.rest, "*", "x"))
		return !slices.ContainsFunc(accepted, func(y move) bool { return regexp.MustCompile(y.pattern()).MatchString(name) })
	}) {
		if i == 0 {
			keys += "    rewrite:\n"
		}
		if x.rest != "" {
			x.to = path.Join(x.to, "$1")
		}
		keys += fmt.Sprintf("      %q: %q\n", x.pattern(), x.to)
	}
	text := "mirrors:\n"
	for _, name := range m.Names {
		text += fmt.Sprintf("  %q:\n%s", name, keys)
	}
	if configs != "" {
		text += "configs:\n" + configs
	}
	m.add(dir+"/registries.yaml", text)
	m.add(dir+"/config.yaml.d/50-fanout.yaml", "disable-default-registry-endpoint: true\n")
	m.addAuthorities(dir)
}

// pattern returns a regular expression for the names that move.
func (x move) pattern() string {
	return "^" + path.Join(regexp.QuoteMeta(x.from), map[string]string{"*": "([^/]+)", "**": "(.+)"}[x.rest]) + "$"
}
