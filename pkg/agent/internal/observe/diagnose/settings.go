package diagnose

import (
	"strconv"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/domain/commonkeys"
	"github.com/fanout-io/fanout/internal/domain/problem"
)

// The catalog contains the settings of a group on which all members must agree, and checkSettings covers
// those. This file compares further settings that are only in each member's configuration. They should be
// equal at all members, too, since the group uses the values of whichever member leads it.

// Settings returns the settings that should be equal at all members, by key. It returns checksums instead of
// the values, which may contain secrets.
func (d *Doctor) Settings() map[string]string {
	out := commonkeys.Checksums(d.Config)

	// holds.staged decides where a registry keeps the images that are not released yet. So it is compared only if
	// other members may use this site's registry.
	if d.Desired.IsStorageShared() {
		out["holds.staged"] = commonkeys.Checksum(d.Config.Holds.Staged)
	}
	// Below headquarters, any member with a registry can become the carrier, which downloads over the group's
	// link. So either all of these members should limit their downloads, or none. The limits themselves may
	// differ.
	if !d.Config.Headquarters() && !d.Config.Witness() {
		out["limits.download"] = commonkeys.Checksum(strconv.FormatBool(d.limitsDownload()))
	}
	return out
}

// limitsDownload reports whether limits.download is set. It prefers the configuration file to d.Config, since
// a reload changes this key while the agent runs.
func (d *Doctor) limitsDownload() bool {
	if d.File != nil {
		if c, err := d.File.Load(); err == nil {
			return c.Limits.Download > 0
		}
	}
	return d.Config.Limits.Download > 0
}

// compareSettings adds a warning to a member's response if any of its settings differs from the value that
// most members have.
func compareSettings(resp *adminv1.DoctorResponse, members []*adminv1.DoctorResponse) {
	sums := problem.MemberChecksums{}
	for _, m := range members {
		sums[m.GetSite()] = m.GetSettings()
	}

	differingKeys, otherSites := sums.Differences(resp.GetSite())
	if len(differingKeys) == 0 {
		return
	}

	keys := strings.Join(differingKeys, ", ")
	warning := Warn("settings of all members",
		"it has other values than "+strings.Join(otherSites, ", ")+" in "+keys+
			", so the group behaves differently when another member takes over",
		"set "+keys+" to the same in the configuration of all members of "+resp.GetGroup()+", and restart them")
	resp.Checks = append(resp.Checks, warning.Message())
}
