// Package existing compares an installed site with the flags of a repeated "init" or "join".
//
// It compares only the values that the user has given. The first run has chosen the other values, such as free
// ports, and "harbor setup" or a person may have added more since then.
package existing

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/domain/serving"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/names/hosts"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/join"
)

// Site is a site that is already installed on this machine.
type Site struct {
	File   string // the path of the configuration
	Config *config.Config
	text   []byte // the content of File
}

// Read returns the site whose configuration is in dir, or nil if dir has no configuration. lookupEnv returns
// the value of an environment variable.
func Read(dir string, lookupEnv func(string) (string, bool)) (*Site, error) {
	file := filepath.Join(dir, join.ConfigFile)
	text, err := files.ReadFileUpTo(file, config.MaxBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	cfg, err := config.Parse(file, text, lookupEnv)
	if err != nil {
		return nil, fmt.Errorf("%s exists and is not overwritten, but is not valid: %w", file, err)
	}
	return &Site{File: file, Config: cfg, text: text}, nil
}

// Host returns the name or IP address at which other machines reach the site.
func (s *Site) Host() string {
	host, _, _ := net.SplitHostPort(cmp.Or(s.Config.Fabric.Advertise, s.Config.Fabric.Listen))
	return host
}

// Conflict returns an error that lists the differences between the flags and the site, or nil if there are
// none. want is the registry that the flags name.
func (s *Site) Conflict(differences []string, want config.Registry) error {
	if len(differences) == 0 {
		return nil
	}
	return &advice.Error{
		What: fmt.Sprintf("%s exists and is not overwritten: %s; correct the flags, or edit that file and restart the agent",
			s.File, strings.Join(differences, "; ")),
		Hint: s.RegistryHint(want),
	}
}

// RegistryHint explains to the user how to change the site's registry to want, the registry that the flags
// name. It returns "" if want has no address, or is the registry that the site already has. "That file" in the
// hint is the configuration, which the caller's message names.
func (s *Site) RegistryHint(want config.Registry) string {
	have := s.Config.Registry
	sameCA := want.CAFile == "" || isSameFile(want.CAFile, have.CAFile)
	if want.URL == "" || isTypeInPlaceOfURL(want.URL) {
		return ""
	}
	if isSameAddress(want.URL, have.URL) && sameCA {
		return ""
	}

	url := want.URL
	if !strings.Contains(url, "://") {
		url = "https://" + url
	}
	const editsConfig = true
	command := harbor.SetupCommand(phrase.ShellQuote(url), s.File, editsConfig)
	if want.CAFile != "" {
		command += " --ca-file " + phrase.ShellQuote(want.CAFile)
	}
	return "To change the site's registry, edit \"registry\" in that file, and restart the agent. For a Harbor, this edits it:\n  " + command
}

// isTypeInPlaceOfURL reports whether the value of --registry is not an address, but a type of registry that has none.
func isTypeInPlaceOfURL(url string) bool { return url == "embedded" || url == "none" }

// Differences returns a description of each flag whose value differs from the site's configuration. want has
// the values of the flags. Its empty fields match every value.
func (s *Site) Differences(want join.Site) (found []string) {
	have := s.Config
	registry := want.Registry
	if isTypeInPlaceOfURL(registry.URL) {
		registry.Type = registry.URL
		registry.URL = ""
	}
	// The account from "harbor setup" has replaced the login of the first run, so that login is not compared.
	if s.hasOwnRobot() {
		registry.Username = ""
		registry.PasswordFile = ""
	}

	equal := func(want, have string) bool { return want == have }
	comparisons := []struct {
		flag, want, have string
		same             func(want, have string) bool
	}{
		{"--site", want.Name, have.Site, equal},
		{"--group", want.Group, have.Group, equal},
		{"--trust-domain", want.TrustDomain, have.TLS.TrustDomain, equal},
		{"--host", want.Host, s.Host(), strings.EqualFold},
		{"--data-dir", want.DataDir, filepath.Clean(have.DataDir), equal},
		{"--registry", registry.URL, have.Registry.URL, isSameAddress},
		{"--registry-type", registry.Type, have.Registry.Type, equal},
		{"--registry-username", registry.Username, have.Registry.Username, equal},
		{"--registry-password-file", registry.PasswordFile, have.Registry.PasswordFile, isSameFile},
		{"--registry-ca-file", registry.CAFile, have.Registry.CAFile, isSameFile},
	}
	for _, comparison := range comparisons {
		if comparison.want != "" && !comparison.same(comparison.want, comparison.have) {
			found = append(found, fmt.Sprintf("%s is %s, but the site has %s",
				comparison.flag, comparison.want, cmp.Or(comparison.have, "none")))
		}
	}

	return slices.Concat(found, s.missingHosts(want.RegistryHosts), s.differingSettings(want.Extra))
}

// hasOwnRobot reports whether the site logs in with the robot account that "harbor setup" creates for it. It
// only compares the end of the name, because Harbor adds a prefix of its own.
func (s *Site) hasOwnRobot() bool {
	return strings.HasSuffix(s.Config.Registry.Username, "fanout-"+s.Config.Site)
}

// isSameAddress reports whether two addresses name the same registry. The user may omit the scheme in want.
func isSameAddress(want, have string) bool {
	if !strings.Contains(want, "://") {
		_, have, _ = strings.Cut(have, "://")
	}
	return strings.EqualFold(strings.TrimRight(want, "/"), strings.TrimRight(have, "/"))
}

// isSameFile reports whether two paths name the same file, or files with the same content. A copy counts as the
// same, because the first run copies a file that the service can't read.
func isSameFile(want, have string) bool {
	if path, err := filepath.Abs(want); err == nil && path == have {
		return true
	}

	original, err := files.ReadFileUpTo(want, files.MaxBundle)
	if err != nil {
		return false
	}
	copied, err := files.ReadFileUpTo(have, files.MaxBundle)
	return err == nil && bytes.Equal(bytes.TrimSpace(original), bytes.TrimSpace(copied))
}

// missingHosts returns a description of each host name in want for which the site's certificate is not valid.
// They are the names of the embedded registry, from --registry-host.
func (s *Site) missingHosts(want []string) (found []string) {
	names, err := hosts.Parse(want)
	if err != nil {
		return []string{"--registry-host: " + err.Error()}
	}

	certs, _ := serving.ReadCertificates(s.Config.TLS.Cert) // without a certificate, all hosts are missing
	for _, host := range names {
		if len(certs) == 0 || certs[0].VerifyHostname(host) != nil {
			found = append(found, fmt.Sprintf("--registry-host is %s, but %s is not for that host", host, s.Config.TLS.Cert))
		}
	}
	return found
}

// adjustedKeys are the keys of --settings that differingSettings skips. The first run may have written them with
// another value: a free port, an absolute path, or the value of a flag. For a key that also has a flag,
// Differences compares the value of the flag.
var adjustedKeys = []string{"dataDir", "http.listen", "registry.listen", "registry.data", "registry.type", "registry.url",
	"registry.username", "registry.passwordFile", "registry.caFile"}

// differingSettings returns a description of each key of --settings that has another value in the
// configuration. The descriptions contain no values, since a value may be a secret.
func (s *Site) differingSettings(settings []byte) (found []string) {
	if len(settings) == 0 {
		return nil
	}

	var want, have map[string]any
	if err := errors.Join(decodeSettings(settings, &want), decodeSettings(s.text, &have)); err != nil {
		return []string{"--settings can't be compared: " + err.Error()}
	}

	for _, key := range differingKeys("" /* prefix */, want, have) {
		if !slices.Contains(adjustedKeys, key) {
			found = append(found, "--settings has another value for "+key)
		}
	}
	return found
}

// decodeSettings parses a YAML document into keys, with scalars that are normalized for comparison.
func decodeSettings(text []byte, keys *map[string]any) error {
	_, doc, err := textfile.ParseYAML(text)
	if err != nil {
		return err
	}
	normalizeScalars(doc)
	return doc.Decode(keys)
}

// normalizeScalars marks all numbers, booleans and timestamps below n as strings, and gives each boolean one
// spelling. That is how the agent compares values: the label 12 is the same as "12", but 1.10 differs from
// 1.1.
func normalizeScalars(n *yaml.Node) {
	switch n.ShortTag() {
	case "!!int", "!!float", "!!bool", "!!timestamp":
		n.Tag = "!!str"
	}

	for i, child := range n.Content {
		normalizeScalars(child)

		// In a mapping, keys and values alternate. A key such as "on" is a name, and keeps its spelling.
		isKey := n.Kind == yaml.MappingNode && i%2 == 0
		if isKey {
			continue
		}
		if on, isBoolean := textfile.Boolean(child.Value); isBoolean {
			child.Value = strconv.FormatBool(on)
		}
	}
}

// differingKeys returns the full names, such as "http.listen", of the keys in want that have another value in
// have. Each name begins with prefix.
func differingKeys(prefix string, want, have map[string]any) (keys []string) {
	for _, key := range slices.Sorted(maps.Keys(want)) {
		if section, nested := want[key].(map[string]any); nested {
			other, _ := have[key].(map[string]any)
			keys = append(keys, differingKeys(prefix+key+".", section, other)...)
		} else if !reflect.DeepEqual(want[key], have[key]) {
			keys = append(keys, prefix+key)
		}
	}
	return keys
}
