package diagnose

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/install/commonkeys"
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
