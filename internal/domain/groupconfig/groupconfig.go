// Package groupconfig decides the settings of a group from its configuration and from the documents of headquarters.
// For each key the configuration wins, unless it has the default value, and then the first document that selects the
// group and sets the key.
//
// Headquarters stores the documents in the access table, which reaches all groups. The root of each group computes its
// settings from that and from its own configuration, and stores them with the values of the configuration. So all
// members, and the groups above, know where each value comes from. A group obeys from feature.GroupConfigs on.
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

const everything, repair = "**", "repair"

// Own returns the values that a configuration sets. The settings are those of the configuration, or the active ones.
func Own(settings *catalogv1.GroupSettings) *catalogv1.GroupValues {
	if settings.GetOwn() != nil {
		return settings.GetOwn()
	}
	values := &catalogv1.GroupValues{Labels: settings.GetLabels(), Tags: settings.GetSubscribe().GetTags()}
	sub := settings.GetSubscribe()
	if sub != nil && !slices.Equal(sub.GetRepositories(), []string{everything}) {
		values.Repositories = &catalogv1.Patterns{Patterns: sub.GetRepositories()}
	}
	if len(sub.GetExclude()) > 0 {
		values.Exclude = &catalogv1.Patterns{Patterns: sub.GetExclude()}
	}
	if sub.GetKeep() > 0 {
		values.Keep = proto.Uint32(sub.GetKeep())
	}
	if d := settings.GetDrift().GetChanged(); d != repair {
		values.DriftChanged = d
	}
	if d := settings.GetDrift().GetDeleted(); d != repair {
		values.DriftDeleted = d
	}
	return values
}

// Selecting returns the names and values of the documents that select a group. Headquarters takes only labels.
func Selecting(all *catalogv1.GroupConfigs, group string) iter.Seq2[string, *catalogv1.GroupValues] {
	return func(yield func(string, *catalogv1.GroupValues) bool) {
		for _, c := range all.GetConfigs() {
			v := c.GetValues()
			if v == nil || !catalog.MatchPatterns(c.GetGroups(), nil, group) {
				continue
			}
			if grouppath.Parent(group) == "" {
				v = &catalogv1.GroupValues{Labels: v.GetLabels()}
			}
			if !yield(c.GetName(), v) {
				return
			}
		}
	}
}

// Resolve returns the values of a group whose configuration sets own.
func Resolve(own *catalogv1.GroupValues, all *catalogv1.GroupConfigs, group string) *catalogv1.GroupValues {
	v := &catalogv1.GroupValues{Labels: map[string]string{}}
	fillUnset(v, own)
	for _, from := range Selecting(all, group) {
		fillUnset(v, from)
	}
	return v
}

// fillUnset gives v the keys of from that it lacks.
func fillUnset(v, from *catalogv1.GroupValues) {
	labels := map[string]string{}
	maps.Copy(labels, from.GetLabels())
	maps.Copy(labels, v.Labels)
	from.ProtoReflect().Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		if to := v.ProtoReflect(); !to.Has(field) {
			to.Set(field, value)
		}
		return true
	})
	v.Labels = labels
}

// Subscription returns the subscription that some values make.
func Subscription(v *catalogv1.GroupValues) *catalogv1.Subscription {
	s := &catalogv1.Subscription{
		Repositories: []string{everything},
		Exclude:      v.GetExclude().GetPatterns(),
		Keep:         v.GetKeep(),
	}
	if v.GetRepositories() != nil {
		s.Repositories = v.GetRepositories().GetPatterns()
	}
	if proto.Size(v.GetTags()) > 0 {
		s.Tags = v.GetTags()
	}
	return s
}

// withValues returns settings that have some values, and the defaults for the other keys.
func withValues(s *catalogv1.GroupSettings, v *catalogv1.GroupValues) *catalogv1.GroupSettings {
	s = proto.CloneOf(s)
	s.Labels = v.GetLabels()
	s.Subscribe = Subscription(v)
	s.Own = nil
	s.Drift = &catalogv1.DriftSettings{Changed: cmp.Or(v.GetDriftChanged(), repair), Deleted: cmp.Or(v.GetDriftDeleted(), repair)}
	return s
}

// withOwn notes in new settings what the configuration sets, unless that is all that they have.
func withOwn(s *catalogv1.GroupSettings, own *catalogv1.GroupValues) *catalogv1.GroupSettings {
	s.Own = nil
	if !proto.Equal(Own(s), own) {
		s.Own = own
	}
	return s
}

// Wanted returns the settings that a group should have. file has those of its configuration, and may be nil.
func Wanted(configured *catalogv1.GroupSettings, snap *catalog.Snapshot, group string) *catalogv1.GroupSettings {
	if configured == nil || snap.GroupConfigs() == nil || snap.Level() < feature.GroupConfigs {
		return configured
	}
	own := Own(configured)
	if s := withOwn(withValues(configured, Resolve(own, snap.GroupConfigs(), group)), own); s.Own != nil {
		return s
	}
	return configured
}

// Configured returns active settings without what headquarters has set in them.
func Configured(active *catalogv1.GroupSettings) *catalogv1.GroupSettings {
	if active.GetOwn() == nil {
		return active
	}
	return withValues(active, active.GetOwn())
}

// HoldSubscription returns the settings while a change of subscribe.keep or subscribe.tags waits. If headquarters has made it, the
// repositories wait, too. Otherwise the group would fetch all tags of new ones, and lose sight of those that leave.
func HoldSubscription(wanted, active *catalogv1.GroupSettings) *catalogv1.GroupSettings {
	s := proto.CloneOf(wanted)
	if ChangedByHeadquarters(wanted, active) {
		s.Subscribe = active.GetSubscribe()
		return withOwn(s, Own(wanted))
	}
	s.Subscribe.Keep = active.GetSubscribe().GetKeep()
	s.Subscribe.Tags = active.GetSubscribe().GetTags()
	return s
}

// InvolvesHeadquarters reports whether headquarters sets a key of the wanted or the active settings.
func InvolvesHeadquarters(wanted, active *catalogv1.GroupSettings) bool {
	return wanted.GetOwn() != nil || active.GetOwn() != nil
}

// ChangedByHeadquarters reports whether no new value of subscribe.keep or subscribe.tags is one of the configuration.
func ChangedByHeadquarters(wanted, active *catalogv1.GroupSettings) bool {
	own := Own(wanted)
	current := active.GetSubscribe()
	return InvolvesHeadquarters(wanted, active) && (own.Keep == nil || own.GetKeep() == current.GetKeep()) &&
		(own.Tags == nil || proto.Equal(own.Tags, current.GetTags()))
}

// Labels returns the labels of a group and of those below it, by path: as they would be under some documents, or under
// the stored ones if next is nil. It does not matter whether a group has received the documents.
func Labels(snap *catalog.Snapshot, ownGroup string, next *catalogv1.GroupConfigs) map[string]map[string]string {
	next = cmp.Or(next, snap.GroupConfigs())
	labels := map[string]map[string]string{}
	top := &catalogv1.Group{Path: ownGroup, Labels: snap.Settings().GetLabels(), Own: Own(snap.Settings())}
	for _, g := range slices.AppendSeq([]*catalogv1.Group{top}, snap.Groups()) {
		labels[g.GetPath()] = g.GetLabels()
		if g.GetOwn() != nil {
			labels[g.GetPath()] = Resolve(g.GetOwn(), next, g.GetPath()).GetLabels()
		}
	}
	return labels
}

// HasGrandparent reports whether there is a group above the parent of a group.
func HasGrandparent(group string) bool { return grouppath.Parent(grouppath.Parent(group)) != "" }

// DisplayNames returns the display names by the paths of their groups.
func DisplayNames(all *catalogv1.GroupConfigs) map[string]string {
	names := map[string]string{}
	for _, c := range all.GetConfigs() {
		if c.GetDisplayName() != "" && len(c.GetGroups()) == 1 {
			names[c.Groups[0]] = cmp.Or(names[c.Groups[0]], c.GetDisplayName())
		}
	}
	return names
}
