// Package groupconfig computes the settings of a group from two sources: the group's own configuration file,
// and the Group documents that were applied at headquarters. For each key, the configuration wins unless it
// has the default value. Otherwise the first document that selects the group and sets the key wins.
//
// Headquarters stores the documents in the access table, a part of the catalog that reaches all groups. The
// leader of each group computes the group's settings from the documents and its own configuration. It stores
// them together with the values of the configuration, which are called the group's own values. So all members,
// and the groups above, can see where each value comes from. A group applies the documents only if its feature
// level is at least feature.GroupConfigs.
package groupconfig

import (
	"cmp"
	"iter"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// The functions of this file use these words for the settings of a group:
//
//	configured  the settings in the configuration file of the group's leader
//	own         the values of that file that differ from the defaults
//	wanted      the own values, completed by the documents: what the group should have
//	active      the settings that are stored in the group's catalog now
//
// GroupSettings has a value for each key, even if that is the default. GroupValues has only the keys that one
// source sets.
//
// For example, the file sets subscribe.keep to 5, and a document sets it to 3 and adds a label. Then the wanted
// settings have the value 5 and the label, and their field Own has only the value 5.

const (
	allRepositories = "**"     // the default of subscribe.repositories
	driftRepair     = "repair" // the default of drift.changed and drift.deleted
)

// Own returns the own values of a group. settings may be its configured, wanted or active settings.
func Own(settings *catalogv1.GroupSettings) *catalogv1.GroupValues {
	if isChangedByDocuments(settings) {
		return settings.GetOwn()
	}
	return nonDefaultValues(settings)
}

// isChangedByDocuments reports whether settings contain a value from a document. The field Own is set only in
// that case, because the own values can otherwise be read from the settings themselves.
func isChangedByDocuments(settings *catalogv1.GroupSettings) bool { return settings.GetOwn() != nil }

// nonDefaultValues returns the values of settings that differ from the defaults. It ignores the field Own.
func nonDefaultValues(settings *catalogv1.GroupSettings) *catalogv1.GroupValues {
	values := &catalogv1.GroupValues{Labels: settings.GetLabels(), Tags: settings.GetSubscribe().GetTags()}
	sub := settings.GetSubscribe()
	if sub != nil && !slices.Equal(sub.GetRepositories(), []string{allRepositories}) {
		values.Repositories = &catalogv1.Patterns{Patterns: sub.GetRepositories()}
	}
	if len(sub.GetExclude()) > 0 {
		values.Exclude = &catalogv1.Patterns{Patterns: sub.GetExclude()}
	}
	if sub.GetKeep() > 0 {
		values.Keep = proto.Uint32(sub.GetKeep())
	}

	if d := settings.GetDrift().GetChanged(); d != driftRepair {
		values.DriftChanged = d
	}
	if d := settings.GetDrift().GetDeleted(); d != driftRepair {
		values.DriftDeleted = d
	}
	return values
}

// Selecting yields the name and the values of each document that selects a group, in order. For headquarters
// it yields only the labels, since the other values do not apply to it.
func Selecting(documents *catalogv1.GroupConfigs, group string) iter.Seq2[string, *catalogv1.GroupValues] {
	return func(yield func(string, *catalogv1.GroupValues) bool) {
		for _, c := range documents.GetConfigs() {
			v := c.GetValues()
			if v == nil || !catalog.MatchPatterns(c.GetGroups(), nil /* exclude */, group) {
				continue
			}

			if isHeadquarters := grouppath.Parent(group) == ""; isHeadquarters {
				v = &catalogv1.GroupValues{Labels: v.GetLabels()}
			}
			if !yield(c.GetName(), v) {
				return
			}
		}
	}
}

// Resolve returns the effective values of a group: own, which are the values of its configuration, completed
// by the documents that select the group.
func Resolve(own *catalogv1.GroupValues, documents *catalogv1.GroupConfigs, group string) *catalogv1.GroupValues {
	v := &catalogv1.GroupValues{Labels: map[string]string{}}
	fillUnset(v, own)
	for _, from := range Selecting(documents, group) {
		fillUnset(v, from)
	}
	return v
}

// fillUnset copies the fields and the labels of src to dst, except those that dst already has.
func fillUnset(dst, src *catalogv1.GroupValues) {
	// The labels are merged one by one, and the labels of dst win.
	labels := map[string]string{}
	maps.Copy(labels, src.GetLabels())
	maps.Copy(labels, dst.Labels)
	dst.Labels = labels

	// Any other field is copied as a whole. Range visits only the fields that src sets.
	to := dst.ProtoReflect()
	src.ProtoReflect().Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		if !to.Has(field) {
			to.Set(field, value)
		}
		return true
	})
}

// Subscription returns the subscription that v describes. By default, it covers all repositories.
func Subscription(v *catalogv1.GroupValues) *catalogv1.Subscription {
	s := &catalogv1.Subscription{
		Repositories: []string{allRepositories},
		Exclude:      v.GetExclude().GetPatterns(),
		Keep:         v.GetKeep(),
	}
	if v.GetRepositories() != nil {
		s.Repositories = v.GetRepositories().GetPatterns()
	}
	if proto.Size(v.GetTags()) > 0 { // an empty filter selects all tags, like no filter
		s.Tags = v.GetTags()
	}
	return s
}

// withValues returns a copy of s whose labels, subscription and drift settings come from v. Keys that v does
// not set get their defaults.
func withValues(s *catalogv1.GroupSettings, v *catalogv1.GroupValues) *catalogv1.GroupSettings {
	s = proto.CloneOf(s)
	s.Labels = v.GetLabels()
	s.Subscribe = Subscription(v)
	s.Own = nil
	s.Drift = &catalogv1.DriftSettings{
		Changed: cmp.Or(v.GetDriftChanged(), driftRepair),
		Deleted: cmp.Or(v.GetDriftDeleted(), driftRepair),
	}
	return s
}

// recordOwn stores the group's own values in s.Own if s differs from them. Otherwise it clears s.Own.
func recordOwn(s *catalogv1.GroupSettings, own *catalogv1.GroupValues) {
	if proto.Equal(nonDefaultValues(s), own) {
		s.Own = nil
	} else {
		s.Own = own
	}
}

// Wanted returns the settings that a group should have. configured holds the settings of its configuration,
// and may be nil. Wanted returns configured itself if the documents of headquarters change nothing.
func Wanted(configured *catalogv1.GroupSettings, snap *catalog.Snapshot, group string) *catalogv1.GroupSettings {
	if configured == nil || snap.GroupConfigs() == nil || snap.Level() < feature.GroupConfigs {
		return configured
	}

	own := Own(configured)
	resolved := Resolve(own, snap.GroupConfigs(), group)
	wanted := withValues(configured, resolved)
	recordOwn(wanted, own)
	if !isChangedByDocuments(wanted) {
		return configured
	}
	return wanted
}

// Configured returns the active settings of a group without the values that come from documents.
func Configured(active *catalogv1.GroupSettings) *catalogv1.GroupSettings {
	if !isChangedByDocuments(active) {
		return active
	}
	return withValues(active, active.GetOwn())
}

// HoldSubscription returns the settings to use while a change of subscribe.keep or subscribe.tags waits for
// approval. They equal wanted, except that these two keys keep their active values.
//
// If headquarters has made the change, the whole subscription keeps its active value. Holding back only the two
// keys would not be enough: the group would fetch all tags of newly subscribed repositories, and lose track of
// the repositories that leave the subscription.
func HoldSubscription(wanted, active *catalogv1.GroupSettings) *catalogv1.GroupSettings {
	s := proto.CloneOf(wanted)
	if ChangedByHeadquarters(wanted, active) {
		s.Subscribe = active.GetSubscribe()
		recordOwn(s, Own(wanted))
		return s
	}

	s.Subscribe.Keep = active.GetSubscribe().GetKeep()
	s.Subscribe.Tags = active.GetSubscribe().GetTags()
	return s
}

// InvolvesHeadquarters reports whether the wanted or the active settings contain a value from a document.
func InvolvesHeadquarters(wanted, active *catalogv1.GroupSettings) bool {
	return isChangedByDocuments(wanted) || isChangedByDocuments(active)
}

// ChangedByHeadquarters reports whether a change of subscribe.keep or subscribe.tags is due to headquarters
// alone: headquarters is involved, and the group's configuration sets no new value for either key.
func ChangedByHeadquarters(wanted, active *catalogv1.GroupSettings) bool {
	if !InvolvesHeadquarters(wanted, active) {
		return false
	}

	own := Own(wanted)
	groupChangesKeep := own.Keep != nil && own.GetKeep() != active.GetSubscribe().GetKeep()
	groupChangesTags := own.Tags != nil && !proto.Equal(own.Tags, active.GetSubscribe().GetTags())
	return !groupChangesKeep && !groupChangesTags
}

// Labels returns the labels of topGroup and of all groups below it, by path. snap is the catalog of topGroup.
// The labels are computed from the documents in next, or from the stored documents if next is nil. It does not
// matter whether a group has received the documents yet.
func Labels(snap *catalog.Snapshot, topGroup string, next *catalogv1.GroupConfigs) map[string]map[string]string {
	documents := cmp.Or(next, snap.GroupConfigs())
	labels := map[string]map[string]string{}
	labels[topGroup] = Resolve(Own(snap.Settings()), documents, topGroup).GetLabels()
	for g := range snap.Groups() {
		labels[g.GetPath()] = labelsUnder(documents, g)
	}
	return labels
}

// labelsUnder returns the labels that the group g has under the given documents.
func labelsUnder(documents *catalogv1.GroupConfigs, g *catalogv1.Group) map[string]string {
	// A group that reports no own values is too old to apply the documents, so it keeps its reported labels.
	if g.GetOwn() == nil {
		return g.GetLabels()
	}
	return Resolve(g.GetOwn(), documents, g.GetPath()).GetLabels()
}

// HasGrandparent reports whether there is a group above the parent of a group.
func HasGrandparent(group string) bool { return grouppath.Parent(grouppath.Parent(group)) != "" }

// DisplayNames returns the display names that the documents give to groups, by path. Only a document with
// exactly one entry in its groups counts, and the first document for a group wins.
func DisplayNames(documents *catalogv1.GroupConfigs) map[string]string {
	names := map[string]string{}
	for _, c := range documents.GetConfigs() {
		if c.GetDisplayName() == "" || len(c.GetGroups()) != 1 {
			continue
		}
		if group := c.Groups[0]; names[group] == "" {
			names[group] = c.GetDisplayName()
		}
	}
	return names
}
