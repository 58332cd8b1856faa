package diagnose

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/config"
)

// The catalog has the settings of a group on which all members agree, and checkSettings compares them. There are more
// that should be equal at all members, since whichever leads the group uses them.

// Settings returns checksums of these settings, by key: they may contain secrets.
func (d *Doctor) Settings() map[string]string {
	out := map[string]string{}
	for key, value := range leaderSettings(d.Config, d.Desired.Shared()) {
		out[key] = checksum(value)
	}
	for key, value := range registrySettings(d.Config) {
		out[key] = checksum([]string{value})
	}
	if !d.Config.Headquarters() && !d.Config.Witness() { // any such member can become the carrier
		out["limits.download"] = checksum([]string{strconv.FormatBool(d.limitsDownload())})
	}
	return out
}

func checksum(lines []string) string {
	sum := sha256.Sum256([]byte(strings.Join(lines, "\n")))
	return hex.EncodeToString(sum[:8])
}

// limitsDownload reports whether limits.download is set. It prefers the file, since a reload changes this key.
func (d *Doctor) limitsDownload() bool {
	if d.File != nil {
		if c, err := d.File.Load(); err == nil {
			return c.Limits.Download > 0
		}
	}
	return d.Config.Limits.Download > 0
}

// registrySettings returns the settings that should be equal at those members whose registry needs them.
func registrySettings(c *config.Config) map[string]string {
	if c.Witness() {
		return nil
	}
	out := map[string]string{"mode": strconv.FormatBool(c.Mode == config.ModeShadow)}
	switch r := c.Registry; {
	case r.Type == registry.TypeHarbor:
		out["registry.projects"] = fmt.Sprint(r.Projects)
	case r.Type == registry.TypeOCI && c.Headquarters():
		out["registry.repositories"] = strings.Join(slices.Sorted(slices.Values(r.Repositories.List())), " ")
	}
	return out
}

// leaderSettings returns the settings of a member that should be equal at all of them.
func leaderSettings(c *config.Config, sharesStorage bool) map[string][]string {
	out := map[string][]string{"oidc": {c.OIDC.Issuer, c.OIDC.ClientID, c.OIDC.UsernameClaim, c.OIDC.TeamsClaim},
		"trust.records": {c.Trust.Records}, "notify": notifySettings(c)}
	if sharesStorage {
		out["holds.staged"] = []string{c.Holds.Staged}
	}
	if !c.Headquarters() {
		return out
	}
	out["oidc"] = append(out["oidc"], slices.Sorted(strings.FieldsSeq(c.OIDC.Scopes))...)
	out["rollouts.checks"] = slices.Sorted(slices.Values(c.Rollouts.Checks))
	if c.Rollouts.Checks == nil {
		out["rollouts.checks"] = []string{"any"}
	}
	if c.Authority.Dir != "" {
		out["authority.lifetime"] = []string{c.Authority.Lifetime.String()}
	}
	var logins []string
	for _, l := range c.Rollouts.Logins {
		logins = append(logins, l.URL+" "+l.Username)
	}
	out["rollouts.logins"] = slices.Sorted(slices.Values(logins))
	return out
}

// notifySettings returns a line for each target of notify.
func notifySettings(c *config.Config) (targets []string) {
	for _, n := range c.Notify {
		target, _ := n.Address()            // checkConfig reports a file that can't be read
		if n.About != "" || n.Group != "" { // without them, the line equals that of older versions
			target += " " + n.About + " " + n.Group
		}
		targets = append(targets, target)
	}
	slices.Sort(targets)
	return targets
}

// compareSettings adds a check to the answer of a member if a setting differs from that of the first member that
// reports it.
func compareSettings(r *adminv1.DoctorResponse, members []*adminv1.DoctorResponse) {
	differ := map[string][]string{} // keys, by the other member
	for _, key := range slices.Sorted(maps.Keys(r.GetSettings())) {
		first := members[slices.IndexFunc(members, func(m *adminv1.DoctorResponse) bool {
			_, reported := m.GetSettings()[key]
			return reported
		})]
		if first.GetSettings()[key] != r.GetSettings()[key] {
			differ[first.GetSite()] = append(differ[first.GetSite()], key)
		}
	}
	for _, site := range slices.Sorted(maps.Keys(differ)) {
		keys := strings.Join(differ[site], ", ")
		r.Checks = append(r.Checks, Warn("settings of all members", "it has other values than "+site+" in "+keys+
			", so the group behaves differently when another member takes over",
			"set "+keys+" to the same in the configuration of all members of "+r.GetGroup()+", and restart them").Message())
	}
}
