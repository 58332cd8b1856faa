package recovery

import (
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file decides which of two access tables has the newer version of each setting.

// maxOriginBytes bounds the origins of one kind. Above it, the whole kind counts as decided by the last change.
const maxOriginBytes = 8 << 10

// origins has the versions of the settings of one kind, by name. The empty name stands for all of them.
type origins map[string]*catalogv1.Decision

func versionOf(table *catalogv1.Access) *catalogv1.Decision {
	return &catalogv1.Decision{Epoch: table.GetEpoch(), Revision: table.GetVersion()}
}

// originsOf reads the origins of a kind. They are not signed, so none may be later than the table itself.
func (h History) originsOf(table *catalogv1.Access, kind string) origins {
	all := origins{"": versionOf(table)}
	for _, o := range table.GetOrigins() {
		if o.GetKind() != kind {
			continue
		}
		version := &catalogv1.Decision{Epoch: o.GetEpoch(), Revision: o.GetVersion()}
		if h.Compare(version, versionOf(table)) > 0 { // also that of a rival which the table's headquarters has replaced
			version = &catalogv1.Decision{Epoch: table.GetEpoch()}
		}
		all[o.GetName()] = version
	}
	return all
}

func (h History) later(x, y *catalogv1.Decision) *catalogv1.Decision {
	if h.Compare(x, y) < 0 {
		return y
	}
	return x
}

// encodeOrigins returns origins as a table stores them, without those that the one for all settings covers.
func (h History) encodeOrigins(kind string, all origins) (list []*catalogv1.SettingOrigin) {
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if version := all[name]; name == "" || h.Compare(version, all[""]) > 0 {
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
	h := History{Ancestors: append(slices.Clone(saved.Ancestors()), &catalogv1.Ancestor{Position: saved.Position()})}
	for _, k := range kinds {
		list = append(list, h.encodeOrigins(k.name, h.originsOf(table, k.name))...)
	}
	return list
}

// NoteChanges gives the version of a table of headquarters to the settings in which it differs from the one before.
// The state machine calls it, so its result must not change within a feature level.
func NoteChanges(before, next *catalogv1.Access) {
	if len(next.GetOrigins()) == 0 {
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

// Confirm notes that a person wants a setting as a table of headquarters has it. The empty name stands for the whole kind.
// It changes nothing if the setting was already decided since the restore.
func Confirm(table *catalogv1.Access, kind, name string) {
	isDecided := slices.ContainsFunc(table.GetOrigins(), func(o *catalogv1.SettingOrigin) bool {
		return o.GetKind() == kind && (o.GetName() == name || o.GetName() == "") && o.GetEpoch() == table.GetEpoch()
	})
	if len(table.GetOrigins()) > 0 && !isDecided {
		setOrigin(table, kind, name)
	}
}

func setOrigin(table *catalogv1.Access, kind, name string) {
	size := 0
	for _, o := range table.Origins {
		if o.GetKind() == kind {
			size += proto.Size(o)
		}
	}
	if size > maxOriginBytes {
		name = ""
	}
	table.Origins = slices.DeleteFunc(slices.Clone(table.Origins), func(o *catalogv1.SettingOrigin) bool {
		return o.GetKind() == kind && (name == "" || o.GetName() == name)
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

// MergeSettings returns a copy of a restored headquarters' table with the settings that are newer in another table, and
// with the hashes of both. It adds the kinds that have changed to the field merged. It returns the table itself if the two
// can't be compared.
func (h History) MergeSettings(table, other *catalogv1.Access) *catalogv1.Access {
	if len(table.GetOrigins()) == 0 || !h.isRelated(table, other) {
		return table
	}
	merged := proto.CloneOf(table)
	otherWithoutRevoked := withoutRevokedSecrets(other, table)
	merged.Origins = nil
	for _, k := range kinds {
		ownOrigins := h.originsOf(table, k.name)
		otherOrigins := h.originsOf(other, k.name)
		if k.mayBeLeftOut != nil && k.mayBeLeftOut(other) {
			otherOrigins = nil
		}
		isNewer := func(name string) bool {
			return h.Compare(h.later(otherOrigins[name], otherOrigins[""]), h.later(ownOrigins[name], ownOrigins[""])) > 0
		}
		ownSettings := k.read(table)
		if next := k.merge(ownSettings, k.read(otherWithoutRevoked), isNewer); !slices.EqualFunc(ownSettings, next, setting.equal) {
			k.write(merged, next)
			merged.Merged = append(merged.Merged, k.name)
			if k.name == Roles { // their author administers a table that has only grants
				merged.ChangedBy = other.GetChangedBy()
			}
		}
		for name, version := range otherOrigins {
			ownOrigins[name] = h.later(ownOrigins[name], version)
		}
		encoded := h.encodeOrigins(k.name, ownOrigins)
		if proto.Size(&catalogv1.Access{Origins: encoded}) > 2*maxOriginBytes { // a group must not fill the table
			encoded = h.encodeOrigins(k.name, h.originsOf(table, k.name))
		}
		merged.Origins = append(merged.Origins, encoded...)
	}
	slices.SortStableFunc(merged.Origins, compareOrigins)
	merged.Merged = slices.Compact(slices.Sorted(slices.Values(merged.Merged)))
	merged.PullHashes = neededHashes(merged, slices.Concat(table.GetPullHashes(), other.GetPullHashes()))
	return merged
}

// isRelated reports whether another table is from a headquarters that was saved or restored. One that has started empty
// knows nothing newer.
func (h History) isRelated(table, other *catalogv1.Access) bool {
	isContinued := slices.ContainsFunc(table.GetOrigins(), func(o *catalogv1.SettingOrigin) bool {
		return o.GetEpoch() == other.GetEpoch() && o.GetEpoch() != table.GetEpoch()
	})
	return other != nil && (isContinued || h.ancestorIndex(other.GetEpoch()) >= 0 || len(other.GetOrigins()) > 0)
}

// merge returns the newer version of each setting.
func (k kind) merge(own, other []setting, isNewer func(name string) bool) (merged []setting) {
	ownValues := byName(own)
	otherValues := byName(other)
	kept := slices.DeleteFunc(slices.Clone(own), func(s setting) bool {
		return isNewer(s.name) && (otherValues[s.name] != nil || !k.onlyGrows)
	})
	// As in "fanoutctl apply", the other settings keep their places, and ours fill the rest in their own order.
	appendOwnOnly := func() {
		for len(kept) > 0 && otherValues[kept[0].name] == nil {
			merged = append(merged, kept[0])
			kept = kept[1:]
		}
	}
	appendOwnOnly()
	for _, s := range other {
		if isNewer(s.name) {
			merged = append(merged, s)
		} else if ownValues[s.name] != nil && len(kept) > 0 {
			merged = append(merged, kept[0])
			kept = kept[1:]
			appendOwnOnly()
		}
	}
	if k.name != Groups {
		sortByName(merged)
	}
	return merged
}
