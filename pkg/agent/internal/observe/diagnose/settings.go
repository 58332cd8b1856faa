package diagnose

import (
	"strconv"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/domain/commonkeys"
	"github.com/fanout-io/fanout/internal/domain/problem"
)

// The catalog has the settings of a group on which all members agree, and checkSettings compares them. There are more
// that should be equal at all members, since whichever leads the group uses them.

// Settings returns checksums of these settings, by key: they may contain secrets.
func (d *Doctor) Settings() map[string]string {
	out := commonkeys.Checksums(d.Config)
	if d.Desired.Shared() {
		out["holds.staged"] = commonkeys.Checksum(d.Config.Holds.Staged)
	}
	if !d.Config.Headquarters() && !d.Config.Witness() { // any such member can become the carrier
		out["limits.download"] = commonkeys.Checksum(strconv.FormatBool(d.limitsDownload()))
	}
	return out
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

// compareSettings adds a check to the answer of a member if a setting differs from that of most members.
func compareSettings(resp *adminv1.DoctorResponse, members []*adminv1.DoctorResponse) {
	sums := problem.MemberChecksums{}
	for _, m := range members {
		sums[m.GetSite()] = m.GetSettings()
	}
	differing, others := sums.Differences(resp.GetSite())
	if len(differing) == 0 {
		return
	}
	keys := strings.Join(differing, ", ")
	resp.Checks = append(resp.Checks, Warn("settings of all members", "it has other values than "+strings.Join(others, ", ")+" in "+keys+
		", so the group behaves differently when another member takes over",
		"set "+keys+" to the same in the configuration of all members of "+resp.GetGroup()+", and restart them").Message())
}
