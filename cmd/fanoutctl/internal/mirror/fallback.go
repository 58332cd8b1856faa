package mirror

import (
	"net/url"
	"path"
	"slices"

	"go.yaml.in/yaml/v3"
)

// This file finds a setting with which k3s and RKE2 still fall back to the original registry. Falling back is
// a hazard: the node bypasses its site, and can pull an image that the site lacks or refuses on purpose.
//
// The two runtimes ignore disable-default-registry-endpoint for a registry that has an entry under "configs"
// in registries.yaml. A node that has pulled from a private Harbor usually has such an entry, with the login
// or the CA for that Harbor.

// These messages are shared by the script for the nodes, Mirror.Write and "fanoutctl node check".
const (
	// FallbackEntryFormat is the format of the message about such an entry. Its arguments are the file and the
	// registry's name.
	FallbackEntryFormat = `%s has the entry "%s" under configs, so the node pulls from that host what its site lacks or refuses`
	// FallbackLoginHint explains what to use instead of a login in that entry.
	FallbackLoginHint = "if the site needs a login, use pull secrets or fanoutctl mirror --pull-account"

	// fallbackWarning is the whole warning. Its third argument is the runtime.
	fallbackWarning = FallbackEntryFormat + "; remove that entry, and restart %s; " + FallbackLoginHint
)

// RegistriesFile returns the path of a runtime's registries.yaml, or "" if the runtime has none.
func RegistriesFile(runtime string) string {
	if runtime != "k3s" && runtime != "rke2" {
		return ""
	}
	return path.Join("/etc/rancher", runtime, "registries.yaml")
}

// HostsWithFallback returns those of the registry hosts in names that have an entry under "configs" in
// registriesYAML. Such an entry makes the runtime fall back to the original host. A host that is its own
// mirror endpoint is skipped, because the node needs the entry to reach that endpoint.
func HostsWithFallback(registriesYAML []byte, names []string) (found []string, err error) {
	var file struct {
		Mirrors map[string]struct{ Endpoint []string }
		Configs map[string]any
	}
	if err := yaml.Unmarshal(registriesYAML, &file); err != nil {
		return nil, err
	}

	for _, name := range names {
		_, hasEntry := file.Configs[name]
		isOwnEndpoint := containsHost(file.Mirrors[name].Endpoint, name)
		if hasEntry && !isOwnEndpoint {
			found = append(found, name)
		}
	}
	return found, nil
}

// containsHost reports whether one of the URLs has the given host.
func containsHost(urls []string, host string) bool {
	for _, raw := range urls {
		if u, err := url.Parse(raw); err == nil && u.Host == host {
			return true
		}
	}
	return false
}

// replacedNames returns the registry hosts in image names from which the nodes must not pull. These are all of
// m.Names, except the hosts of the site registries that the nodes use (m.Sources).
func (m *Mirror) replacedNames() []string {
	return slices.DeleteFunc(slices.Clone(m.Names), func(name string) bool {
		return slices.ContainsFunc(m.Sources, func(s Source) bool { return s.host == name })
	})
}

// warnOfFallbacks adds a warning for each entry that lets the node fall back to an original host. file is the
// path of a registries.yaml, and content is its content.
func (m *Mirror) warnOfFallbacks(file, content string) {
	names, err := HostsWithFallback([]byte(content), m.replacedNames())
	if err != nil {
		m.warn("the entries under configs in %s can't be checked: %v", file, err)
	}
	for _, name := range names {
		m.warn(fallbackWarning, file, name, m.Runtime)
	}
}
