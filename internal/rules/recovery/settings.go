package recovery

import (
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file decides which of two access tables has the newer version of each setting. An access table holds
// the settings of the fabric. A setting is, for example, one pull account, and all pull accounts together are
// one kind. Each change of a table raises its version.
//
// After a restore, a table stores the origin of each setting: the epoch and the version of the table in which
// the setting was last decided. The table of a headquarters that was never restored has no origins.
//
// For example, a backup has version 7 of epoch A, and a pull account was added in version 9. After the
// restore, all settings at headquarters have the origin (A, 7). A group still has version 9, so MergeSettings
// takes the account from the group's table. But a setting that a person has changed since the restore has an
// origin in the new epoch, and stays.

// maxOriginBytes limits the encoded size of the origins of one kind. Above this limit, the next change counts
// as a change of all settings of the kind, so that one origin replaces them all.
const maxOriginBytes = 8 << 10

// wholeKind is the name that stands for all settings of a kind.
const wholeKind = ""

// origins maps the names of the settings of one kind to their origins. The entry wholeKind applies to all
// settings that have no later origin of their own.
type origins map[string]*catalogv1.Decision

// versionOf returns the epoch and the version of a table, in the form that History.Compare takes.
func versionOf(table *catalogv1.Access) *catalogv1.Decision {
	return &catalogv1.Decision{Epoch: table.GetEpoch(), Revision: table.GetVersion()}
}

// hasOrigins reports whether a table stores origins. It does so only if its headquarters was restored.
func hasOrigins(table *catalogv1.Access) bool { return len(table.GetOrigins()) > 0 }

// originsOf returns the origins that a table has for one kind. If the table has none, all settings are as new
// as the table.
func (h History) originsOf(table *catalogv1.Access, kind string) origins {
	all := origins{wholeKind: versionOf(table)}
	for _, o := range table.GetOrigins() {
		if o.GetKind() != kind {
			continue
		}

		// An origin that is later than its own table counts as the beginning of the table's epoch. Such an
		// origin is either forged, since origins are not signed, or comes from another restored headquarters
		// that the table's headquarters has replaced.
		version := &catalogv1.Decision{Epoch: o.GetEpoch(), Revision: o.GetVersion()}
		if h.Compare(version, versionOf(table)) > 0 {
			version = &catalogv1.Decision{Epoch: table.GetEpoch()}
		}
		all[o.GetName()] = version
	}
	return all
}

// later returns the later of two changes.
func (h History) later(x, y *catalogv1.Decision) *catalogv1.Decision {
	if h.Compare(x, y) < 0 {
		return y
	}
	return x
}

// originOf returns the origin of a setting: its own or that of the whole kind, whichever is later.
func (h History) originOf(all origins, name string) *catalogv1.Decision {
	return h.later(all[name], all[wholeKind])
}

// encodeOrigins converts origins to the form in which a table stores them. It omits the origins that are not
// later than the origin of the whole kind.
func (h History) encodeOrigins(kind string, all origins) (list []*catalogv1.SettingOrigin) {
	for _, name := range slices.Sorted(maps.Keys(all)) {
		version := all[name]
		if name == wholeKind || h.Compare(version, all[wholeKind]) > 0 {
			list = append(list, &catalogv1.SettingOrigin{
				Kind:    kind,
				Name:    name,
				Epoch:   version.Epoch,
				Version: version.Revision,
			})
		}
	}
	return list
}

// RestoredOrigins returns the origins that the settings of a saved table have after a restore.
func RestoredOrigins(saved Catalog, table *catalogv1.Access) (list []*catalogv1.SettingOrigin) {
	// Order the origins as the restored headquarters will: the saved epoch becomes the last ancestor.
	ancestors := append(slices.Clone(saved.Ancestors()), &catalogv1.Ancestor{Position: saved.Position()})
	h := History{Ancestors: ancestors}
	for _, k := range kinds {
		list = append(list, h.encodeOrigins(k.name, h.originsOf(table, k.name))...)
	}
	return list
}

// NoteChanges updates the origins when headquarters replaces the table before with the table next. Each setting
// that has changed gets the version of next as its origin. NoteChanges does nothing if next has no origins,
// which means that headquarters was never restored.
//
// The catalog's state machine calls it, so its result must not change within a feature level.
func NoteChanges(before, next *catalogv1.Access) {
	if !hasOrigins(next) {
		return
	}

	for _, k := range kinds {
		oldSettings := k.read(before)
		newSettings := k.read(next)
		oldValues := byName(oldSettings)
		newValues := byName(newSettings)
		for _, s := range slices.Concat(oldSettings, newSettings) {
			if k.isChanged(oldValues[s.name], newValues[s.name]) {
				setOrigin(next, k.name, s.name)
			}
		}
	}
}

// Confirm records that a person accepts a setting as it is in a table of headquarters. The table becomes the
// setting's origin, so a merge no longer replaces the setting with one from before the restore. The empty name
// confirms the whole kind. Confirm changes nothing if the table has no origins, or if the setting was already
// decided since the restore.
func Confirm(table *catalogv1.Access, kind, name string) {
	if hasOrigins(table) && !isDecidedSinceRestore(table, kind, name) {
		setOrigin(table, kind, name)
	}
}

// isDecidedSinceRestore reports whether a setting, or its whole kind, has an origin in the table's own epoch.
func isDecidedSinceRestore(table *catalogv1.Access, kind, name string) bool {
	for _, o := range table.GetOrigins() {
		if o.GetKind() != kind || o.GetEpoch() != table.GetEpoch() {
			continue
		}
		if o.GetName() == name || o.GetName() == wholeKind {
			return true
		}
	}
	return false
}

// setOrigin makes the current version of a table the origin of a setting. If name is empty, or if the origins
// of the kind exceed maxOriginBytes, it does so for all settings of the kind.
func setOrigin(table *catalogv1.Access, kind, name string) {
	size := 0
	for _, o := range table.Origins {
		if o.GetKind() == kind {
			size += proto.Size(o)
		}
	}
	if size > maxOriginBytes {
		name = wholeKind
	}

	table.Origins = slices.DeleteFunc(slices.Clone(table.Origins), func(o *catalogv1.SettingOrigin) bool {
		isReplaced := name == wholeKind || o.GetName() == name
		return o.GetKind() == kind && isReplaced
	})
	table.Origins = append(table.Origins, &catalogv1.SettingOrigin{
		Kind:    kind,
		Name:    name,
		Epoch:   table.Epoch,
		Version: table.Version,
	})
	slices.SortStableFunc(table.Origins, compareOrigins)
}

func compareOrigins(x, y *catalogv1.SettingOrigin) int {
	return cmp.Or(cmp.Compare(x.GetKind(), y.GetKind()), cmp.Compare(x.GetName(), y.GetName()))
}

// MergeSettings returns a copy of table in which the newer settings of other replace the older ones. table comes
// from a restored headquarters. The copy lists the changed kinds in its field Merged, and takes the hashes for
// its pull secrets from both tables.
//
// MergeSettings returns table itself if it has no origins, or if the two tables are not related by a restore.
func (h History) MergeSettings(table, other *catalogv1.Access) *catalogv1.Access {
	if !hasOrigins(table) || !h.isRelated(table, other) {
		return table
	}

	merged := proto.CloneOf(table)
	otherWithoutRevoked := withoutRevokedSecrets(other, table)
	merged.Origins = nil
	for _, k := range kinds {
		ownOrigins := h.originsOf(table, k.name)
		otherOrigins := h.trustedOrigins(other, k)
		isNewerInOther := func(name string) bool {
			return h.Compare(h.originOf(otherOrigins, name), h.originOf(ownOrigins, name)) > 0
		}

		ownSettings := k.read(table)
		mergedSettings := k.merge(ownSettings, k.read(otherWithoutRevoked), isNewerInOther)
		if !slices.EqualFunc(ownSettings, mergedSettings, setting.equal) {
			k.write(merged, mergedSettings)
			merged.Merged = append(merged.Merged, k.name)
			// ChangedBy belongs to the roles: if a table has grants but no bindings, the user in ChangedBy
			// is its administrator.
			if k.name == Roles {
				merged.ChangedBy = other.GetChangedBy()
			}
		}
		merged.Origins = append(merged.Origins, h.mergeOrigins(k.name, ownOrigins, otherOrigins)...)
	}

	slices.SortStableFunc(merged.Origins, compareOrigins)
	merged.Merged = slices.Compact(slices.Sorted(slices.Values(merged.Merged)))
	merged.PullHashes = neededHashes(merged, slices.Concat(table.GetPullHashes(), other.GetPullHashes()))
	return merged
}

// trustedOrigins is like originsOf, but returns nil if a group could have stripped the kind from the table
// unnoticed. Without origins, none of the table's settings counts as newer.
func (h History) trustedOrigins(table *catalogv1.Access, k kind) origins {
	if k.mayBeLeftOut != nil && k.mayBeLeftOut(table) {
		return nil
	}
	return h.originsOf(table, k.name)
}

// mergeOrigins returns the later origin of each setting, in the form in which a table stores them. If the result
// is too large, it returns only own, so that a group can't fill the table.
func (h History) mergeOrigins(kind string, own, other origins) []*catalogv1.SettingOrigin {
	merged := maps.Clone(own)
	for name, version := range other {
		merged[name] = h.later(own[name], version)
	}

	encoded := h.encodeOrigins(kind, merged)
	if proto.Size(&catalogv1.Access{Origins: encoded}) > 2*maxOriginBytes {
		return h.encodeOrigins(kind, own)
	}
	return encoded
}

// isRelated reports whether other comes from a headquarters that was saved in a backup or restored from one. A
// headquarters that has started empty has no newer settings, so its table is not merged.
func (h History) isRelated(table, other *catalogv1.Access) bool {
	if other == nil {
		return false
	}

	// isContinued is true if table has settings that were restored from other's epoch.
	isContinued := slices.ContainsFunc(table.GetOrigins(), func(o *catalogv1.SettingOrigin) bool {
		return o.GetEpoch() == other.GetEpoch() && o.GetEpoch() != table.GetEpoch()
	})
	isAncestor := h.ancestorIndex(other.GetEpoch()) >= 0
	wasRestored := hasOrigins(other)
	return isContinued || isAncestor || wasRestored
}

// merge combines two lists of settings of this kind, and returns the newer version of each setting. That may
// also be the deletion of the setting.
func (k kind) merge(own, other []setting, isNewerInOther func(name string) bool) []setting {
	otherValues := byName(other)
	var kept []setting
	for _, s := range own {
		isInOther := otherValues[s.name] != nil
		switch {
		case !isNewerInOther(s.name):
			kept = append(kept, s)
		case !isInOther && k.onlyGrows:
			kept = append(kept, s) // This kind ignores deletions.
		}
	}

	merged := interleave(own, kept, other, isNewerInOther)
	// Only Group documents have an order of their own, which follows "fanoutctl apply".
	if k.name != Groups {
		sortByName(merged)
	}
	return merged
}

// interleave returns kept, which is a part of own, together with the newer settings of other. The settings of
// each list stay in their order. For example, if own is [a, x, b], and other is [a, c, b] with a newer c, the
// result is [a, x, c, b].
func interleave(own, kept, other []setting, isNewerInOther func(name string) bool) (merged []setting) {
	ownValues := byName(own)
	otherValues := byName(other)

	// The places in other determine the order. A setting that other lacks has no such place, so it stays at the
	// start, or right after its predecessor in kept.
	n := countLeadingAbsent(kept, otherValues)
	merged = append(merged, kept[:n]...)
	kept = kept[n:]

	for _, s := range other {
		isInOwn := ownValues[s.name] != nil
		switch {
		case isNewerInOther(s.name):
			merged = append(merged, s)
		case isInOwn && len(kept) > 0:
			// The next kept setting takes this place.
			n := 1 + countLeadingAbsent(kept[1:], otherValues)
			merged = append(merged, kept[:n]...)
			kept = kept[n:]
		}
	}
	return merged
}

// countLeadingAbsent returns how many settings at the start of list are absent from values.
func countLeadingAbsent(list []setting, values map[string]proto.Message) int {
	n := 0
	for n < len(list) && values[list[n].name] == nil {
		n++
	}
	return n
}
