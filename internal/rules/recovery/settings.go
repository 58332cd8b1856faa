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

// encode returns origins as a table stores them, without those that the one for all settings covers.
func (h History) encode(kind string, all origins) (list []*catalogv1.SettingOrigin) {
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
		list = append(list, h.encode(k.name, h.originsOf(table, k.name))...)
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
		old := k.read(before)
		now := k.read(next)
		was := byName(old)
		is := byName(now)
		for _, s := range slices.Concat(old, now) {
			if k.isDecision(was[s.name], is[s.name]) {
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
	current := withoutRevokedSecrets(other, table)
	merged.Origins = nil
	for _, k := range kinds {
		ours := h.originsOf(table, k.name)
		theirs := h.originsOf(other, k.name)
		if k.mayBeLeftOut != nil && k.mayBeLeftOut(other) {
			theirs = nil
		}
		isNewer := func(name string) bool {
			return h.Compare(h.later(theirs[name], theirs[""]), h.later(ours[name], ours[""])) > 0
		}
		own := k.read(table)
		if next := k.merge(own, k.read(current), isNewer); !slices.EqualFunc(own, next, setting.equal) {
			k.write(merged, next)
			merged.Merged = append(merged.Merged, k.name)
			if k.name == Roles { // their author administers a table that has only grants
				merged.ChangedBy = other.GetChangedBy()
			}
		}
		for name, version := range theirs {
			ours[name] = h.later(ours[name], version)
		}
		list := h.encode(k.name, ours)
		if proto.Size(&catalogv1.Access{Origins: list}) > 2*maxOriginBytes { // a group must not fill the table
			list = h.encode(k.name, h.originsOf(table, k.name))
		}
		merged.Origins = append(merged.Origins, list...)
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
	return other != nil && (isContinued || h.index(other.GetEpoch()) >= 0 || len(other.GetOrigins()) > 0)
}

// merge returns the newer version of each setting.
func (k kind) merge(own, other []setting, isNewer func(name string) bool) (next []setting) {
	ours := byName(own)
	theirs := byName(other)
	staying := slices.DeleteFunc(slices.Clone(own), func(s setting) bool {
		return isNewer(s.name) && (theirs[s.name] != nil || !k.onlyGrows)
	})
	// As in "fanoutctl apply", the other settings keep their places, and ours fill the rest in their own order.
	takeUnplaced := func() {
		for len(staying) > 0 && theirs[staying[0].name] == nil {
			next = append(next, staying[0])
			staying = staying[1:]
		}
	}
	takeUnplaced()
	for _, s := range other {
		if isNewer(s.name) {
			next = append(next, s)
		} else if ours[s.name] != nil && len(staying) > 0 {
			next = append(next, staying[0])
			staying = staying[1:]
			takeUnplaced()
		}
	}
	if k.name != Groups {
		sortByName(next)
	}
	return next
}
