package diagnose

import (
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"slices"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/config"
)

// The catalog has the settings of a group on which all members agree, and checkSettings compares them. There are more
// that should be equal at all members, since whichever leads the group uses them.

// Settings returns checksums of these settings, by key: they may contain secrets.
func (d *Doctor) Settings() map[string]string {
	out := map[string]string{}
	for key, value := range leaderSettings(d.Config) {
		sum := sha256.Sum256([]byte(strings.Join(value, "\n")))
		out[key] = hex.EncodeToString(sum[:8])
	}
	return out
}

// leaderSettings returns the settings of a member that should be equal at all of them.
func leaderSettings(c *config.Config) map[string][]string {
	out := map[string][]string{"oidc": {c.OIDC.Issuer, c.OIDC.ClientID, c.OIDC.UsernameClaim, c.OIDC.TeamsClaim},
		"trust.records": {c.Trust.Records}}
	if c.Registry.Shared != "" {
		out["holds.staged"] = []string{c.Holds.Staged}
	}
	if !c.Headquarters() {
		return out
	}
	out["rollouts.checks"] = slices.Sorted(slices.Values(c.Rollouts.Checks))
	if c.Rollouts.Checks == nil {
		out["rollouts.checks"] = []string{"any"}
	}
	if c.Authority.Dir != "" {
		out["authority.lifetime"] = []string{c.Authority.Lifetime.String()}
	}
	var logins, notify []string
	for _, l := range c.Rollouts.Logins {
		logins = append(logins, l.URL+" "+l.Username)
	}
	for _, n := range c.Notify {
		address, _ := n.Address() // checkConfig reports a file that can't be read
		notify = append(notify, address)
	}
	out["rollouts.logins"], out["notify"] = slices.Sorted(slices.Values(logins)), slices.Sorted(slices.Values(notify))
	return out
}

// CompareSettings adds a check to the answer of another member if its settings differ from those here.
func (d *Doctor) CompareSettings(r *adminv1.DoctorResponse) {
	var differ []string
	own := d.Settings()
	for _, key := range slices.Sorted(maps.Keys(own)) {
		if theirs, known := r.GetSettings()[key]; known && theirs != own[key] {
			differ = append(differ, key)
		}
	}
	if len(differ) == 0 {
		return
	}
	keys := strings.Join(differ, ", ")
	r.Checks = append(r.Checks, Warn("settings of all members", "it has other values than "+d.Config.Site+" in "+keys+
		", so the group behaves differently when another member leads it",
		"set "+keys+" to the same in the configuration of all members of "+d.Config.Group+", and restart them").Message())
}
