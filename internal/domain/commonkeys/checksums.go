package commonkeys

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/fanout-io/fanout/internal/auth/htpasswd"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/trust"
)

// Checksums returns a checksum for each key of a member's configuration that should be equal at all members of
// its group. It leaves out the keys that do not apply to this member.
//
// Members of different versions compare the checksums. So the way to compute one must never change, and a new
// detail must get a key of its own.
func Checksums(c *config.Config) map[string]string {
	v := linesByKey{"trust.records": {c.Trust.Records}}
	v.addOIDC(c)
	v.addNotify(c.Notify)
	if len(c.Notify) > 0 {
		// Each member may link to its own page, but the links should not vanish when another member leads.
		v.add("http.pageURL", strconv.FormatBool(c.HTTP.PageURL != ""))
	}
	if c.Headquarters() {
		v.addHeadquarters(c)
	}
	if !c.Witness() { // a witness only votes, and has no registry
		v.addRegistry(c)
	}
	// A standby has no registry, but needs the verifiers after a takeover.
	if c.Headquarters() && (!c.Witness() || c.Raft.Standby) {
		v.addVerifiers(c.Verifiers)
	}

	sums := map[string]string{}
	for key, lines := range v {
		sums[key] = Checksum(lines...)
	}
	return sums
}

// Checksum returns a short checksum of a value that consists of lines. Members report it instead of the value,
// which may contain secrets.
func Checksum(lines ...string) string {
	sum := sha256.Sum256([]byte(strings.Join(lines, "\n")))
	return hex.EncodeToString(sum[:8])
}

// linesByKey maps each key of the configuration to the lines from which its checksum is computed.
type linesByKey map[string][]string

// add appends lines to a key.
func (v linesByKey) add(key string, lines ...string) { v[key] = append(v[key], lines...) }

// addOIDC adds the keys for the login at an identity provider. The scopes count only at headquarters.
func (v linesByKey) addOIDC(c *config.Config) {
	v.add("oidc", c.OIDC.Issuer, c.OIDC.ClientID, c.OIDC.UsernameClaim, c.OIDC.TeamsClaim)
	if c.Headquarters() {
		v.add("oidc", slices.Sorted(strings.FieldsSeq(c.OIDC.Scopes))...)
	}

	if c.OIDC.Enabled() {
		v.add("oidc.clientSecretFile", readSecret(c.OIDC.ClientSecretFile))
	}
}

// addNotify adds the keys of the targets of notifications. Each key gets one line for each target. The targets
// are sorted, so that their order in the configuration does not matter.
func (v linesByKey) addNotify(targets []config.Notify) {
	sorted := slices.Clone(targets)
	slices.SortFunc(sorted, func(a, b config.Notify) int { return strings.Compare(targetLine(a), targetLine(b)) })

	v["notify"] = nil // a member without targets gets a checksum, too
	for _, n := range sorted {
		v.add("notify", targetLine(n))
		v.add("notify.format", cmp.Or(n.Format, "cloudevents"))
		v.add("notify.language", cmp.Or(n.Language, "en"))
		v.add("notify.secretFile", readSecret(n.SecretFile))
	}
}

// targetLine returns the line that identifies a target of notifications.
func targetLine(n config.Notify) string {
	// The error is ignored here, because "fanoutctl doctor" reports a file that can't be read.
	line, _ := n.Address()

	// Append the filters About and Group only if one is set. Other targets must keep the line that older
	// versions compute.
	if n.About != "" || n.Group != "" {
		line += " " + n.About + " " + n.Group
	}
	return line
}

// readSecret returns the secret in a file, or "" if the file can't be read.
func readSecret(file string) string {
	data, _ := files.ReadFile(file)
	return textfile.Value(data)
}

// addHeadquarters adds the keys that only the members of headquarters use.
func (v linesByKey) addHeadquarters(c *config.Config) {
	// A missing list allows checks at any address, and an empty list at none. So their checksums must differ.
	if c.Rollouts.Checks == nil {
		v.add("rollouts.checks", "any")
	} else {
		v.add("rollouts.checks", slices.Sorted(slices.Values(c.Rollouts.Checks))...)
	}

	// The secrets of the logins are left out, since each member may have a token of its own.
	var logins []string
	for _, l := range c.Rollouts.Logins {
		logins = append(logins, l.URL+" "+l.Username)
	}
	slices.Sort(logins)
	v.add("rollouts.logins", logins...)

	hasCA := c.Authority.Dir != ""
	if hasCA {
		v.add("authority.lifetime", c.Authority.Lifetime.String())
	}
}

// addVerifiers adds a line for each verifier, with its name and its command. A file counts by its content, since
// members must use equal keys and scripts, wherever they keep them.
func (v linesByKey) addVerifiers(verifiers []config.Verifier) {
	var lines []string
	for _, entry := range verifiers {
		words := []string{entry.Name, programWord(entry.Command[0])}
		for _, arg := range entry.Command[1:] {
			words = append(words, argumentWord(arg))
		}
		lines = append(lines, fmt.Sprintf("%q", words))
	}

	slices.Sort(lines)
	v["verifiers"] = lines
}

// programWord returns the checksum of a script, and the name of any other program. Members may have different
// versions of a program, or builds for different processors.
func programWord(path string) string {
	if content := readSmallFile(path); strings.HasPrefix(content, "#!") {
		return Checksum(content)
	}
	return filepath.Base(path)
}

// argumentWord replaces the path in an argument such as PATH or --key=PATH by the checksum of that file. It returns
// other arguments as they are.
func argumentWord(arg string) string {
	option, path, hasValue := strings.Cut(arg, "=")
	if !hasValue {
		option, path = "", arg
	}

	if content := readSmallFile(path); content != "" {
		return option + "=" + Checksum(content)
	}
	return arg
}

// readSmallFile returns the content of the regular file at an absolute path, or "" if there is none or it is large.
func readSmallFile(path string) string {
	info, err := os.Stat(path)
	if err != nil || !filepath.IsAbs(path) || !info.Mode().IsRegular() {
		return ""
	}
	content, _ := files.ReadFile(path)
	return string(content)
}

// addRegistry adds the keys that only a member with a registry uses.
func (v linesByKey) addRegistry(c *config.Config) {
	v.add("mode", strconv.FormatBool(c.Mode == config.ModeShadow))

	registry := c.Registry
	switch {
	case registry.Type == "harbor":
		v.add("registry.projects", fmt.Sprint(registry.Projects))
	case registry.Type == "oci" && c.Headquarters():
		repositories := slices.Sorted(slices.Values(registry.Repositories.List()))
		v.add("registry.repositories", strings.Join(repositories, " "))
	}
}

// PasswordFile returns the path of the file with the passwords for pushes, and whether the member needs that
// file. Like the keys above, the file should be equal at all members.
//
// A standby is a member that waits to take over from a lost headquarters, and has no registry until then. It
// keeps the file beside the directory of the CA, where its future registry will look for it.
func PasswordFile(c *config.Config) (file string, needed bool) {
	if c.Raft.Standby {
		return filepath.Join(filepath.Dir(c.Authority.Dir), htpasswd.FileName), true
	}
	return c.Registry.Auth.Htpasswd, c.Registry.Auth.Enabled()
}

// SigningKeyVersion returns the version of the member's signing key, which should also be equal at all members.
// It returns 0 if the file that trust.key names can't be read or decoded. Only this file counts, since a leader
// signs with it. The member may have learned of newer keys from others.
func SigningKeyVersion(c *config.Config) uint64 {
	data, err := files.ReadFile(c.Trust.Key)
	if err != nil {
		return 0
	}

	// Without root keys, the signature is not checked. "fanoutctl doctor" reports a wrong signature.
	_, _, keyList, err := trust.DecodeSigning(nil /* rootKeys */, data)
	if err != nil {
		return 0
	}
	return keyList.Version
}
