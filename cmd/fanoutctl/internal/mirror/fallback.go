package mirror

import (
	"net/url"
	"path"
	"slices"

	"go.yaml.in/yaml/v3"
)

// k3s and RKE2 ignore disable-default-registry-endpoint for a name that has an entry under "configs" in registries.yaml.
// A node that has pulled from a private Harbor usually has its login or its CA there.

// The script, Write and "fanoutctl node check" share these messages.
const (
	// FallbackEntry is a format for the file and the name.
	FallbackEntry = `%s has the entry "%s" under configs, so the node pulls from that host what its site lacks or refuses`
	// FallbackLoginHint says what replaces a login in that entry.
	FallbackLoginHint = "if the site needs a login, use pull secrets or fanoutctl mirror --pull-account"

	fallbackWarning = FallbackEntry + "; remove that entry, and restart %s; " + FallbackLoginHint
)

// RegistriesFile returns the path of a runtime's registries.yaml, or "" if the runtime has none.
func RegistriesFile(runtime string) string {
	if runtime != "k3s" && runtime != "rke2" {
		return ""
	}
	return path.Join("/etc/rancher", runtime, "registries.yaml")
}

// FallbackEntries returns the names for which an entry under "configs" adds the original host as a source. It skips a
// name that is one of its own endpoints, because the node needs that entry.
func FallbackEntries(registriesYAML []byte, names []string) (found []string, err error) {
	var file struct {
		Mirrors map[string]struct{ Endpoint []string }
		Configs map[string]any
	}
	if err := yaml.Unmarshal(registriesYAML, &file); err != nil {
		return nil, err
	}
	for _, name := range names {
		_, hasEntry := file.Configs[name]
		isEndpoint := slices.ContainsFunc(file.Mirrors[name].Endpoint, func(endpoint string) bool {
			u, err := url.Parse(endpoint)
			return err == nil && u.Host == name
		})
		if hasEntry && !isEndpoint {
			found = append(found, name)
		}
	}
	return found, nil
}

// replacedNames returns the names whose original host is not a source.
func (m *Mirror) replacedNames() []string {
	return slices.DeleteFunc(slices.Clone(m.Names), func(name string) bool {
		return slices.ContainsFunc(m.Sources, func(s Source) bool { return s.host == name })
	})
}

// warnOfFallbacks warns of the entries in a registries.yaml that let the node fall back.
func (m *Mirror) warnOfFallbacks(file, content string) {
	names, err := FallbackEntries([]byte(content), m.replacedNames())
	if err != nil {
		m.warn("the entries under configs in %s can't be checked: %v", file, err)
	}
	for _, name := range names {
		m.warn(fallbackWarning, file, name, m.Runtime)
	}
}
