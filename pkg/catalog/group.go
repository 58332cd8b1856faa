package catalog

import (
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A group consists of sites, which are its members. This file has the changes of its members, of its settings, and
// of the list of the groups below it. Snapshots share the slice m.members, so each change replaces it with a copy.

func compareMember(m *catalogv1.Member, site string) int { return strings.Compare(m.Site, site) }

// setMember adds or replaces a member. Setting the same member again is accepted, so that retries are safe.
func (m *Machine) setMember(member *catalogv1.Member) *Refusal {
	if err := validateMember(member); err != nil {
		return err
	}

	i, found := slices.BinarySearchFunc(m.members, member.Site, compareMember)
	members := slices.Clone(m.members)
	if found {
		members[i] = proto.CloneOf(member)
	} else {
		if len(members) >= maxMembers {
			return refuse(ErrInvalid, "member %s: there are %d members already", quote(member.Site),
				len(members))
		}
		members = slices.Insert(members, i, proto.CloneOf(member))
	}
	m.members = members
	return nil
}

func (m *Machine) removeMember(site string) {
	if i, found := slices.BinarySearchFunc(m.members, site, compareMember); found {
		m.members = slices.Delete(slices.Clone(m.members), i, i+1)
	}
}

// setSettings replaces the settings of this group.
func (m *Machine) setSettings(s *catalogv1.GroupSettings) *Refusal {
	if err := validateSettings(s); err != nil {
		return err
	}
	m.settings = proto.CloneOf(s)
	return nil
}

// setGroup adds or replaces a group below this one.
func (m *Machine) setGroup(g *catalogv1.Group) *Refusal {
	if err := validateGroup(g); err != nil {
		return err
	}
	if _, known := m.groups.Get(g); !known && m.groups.Len() >= maxGroups {
		return refuse(ErrInvalid, "group %s: %d groups are already known", g.Path, m.groups.Len())
	}

	g = proto.CloneOf(g)
	slices.SortFunc(g.Sites, func(a, b *catalogv1.GroupSite) int { return strings.Compare(a.Site, b.Site) })
	m.groups.Set(g)
	return nil
}

func validateMember(m *catalogv1.Member) *Refusal {
	if err := validateSite(m.GetSite()); err != nil {
		return err
	}
	return validateText(m.Incarnation, m.RaftAddress, m.FabricAddress, m.RegistryType, m.Shared)
}

func validateSite(site string) *Refusal {
	isInvalid := func(r rune) bool { return r == '/' || isNotVisibleASCII(r) }
	if site == "" || len(site) > maxTag || strings.ContainsFunc(site, isInvalid) {
		return refuse(ErrInvalid, "site %s: write 1 to %d letters, digits and signs without / and spaces",
			quote(site), maxTag)
	}
	return nil
}

// isNotVisibleASCII reports whether r is a space, a control character, or outside of ASCII.
func isNotVisibleASCII(r rune) bool { return r <= ' ' || r > '~' }

// ValidateSettings returns the error with which a group would refuse settings, or nil if they are valid.
func ValidateSettings(s *catalogv1.GroupSettings) error {
	// Do not return the result directly, since an error that contains a nil *Refusal is not nil.
	if err := validateSettings(s); err != nil {
		return err
	}
	return nil
}

func validateSettings(settings *catalogv1.GroupSettings) *Refusal {
	if settings == nil {
		return refuse(ErrInvalid, "no settings")
	}
	if err := validateLabels(settings.Labels); err != nil {
		return err
	}

	if sub := settings.Subscribe; sub != nil {
		if err := validatePatterns("subscribe", sub.Repositories, sub.Exclude); err != nil {
			return err
		}
	}
	if err := validatePatterns("publish", settings.GetPublish().GetRepositories(),
		settings.GetPublish().GetExclude()); err != nil {
		return err
	}

	// Each of these keys takes one of a few words. The first allowed value, "", means that the key is not set.
	choices := []struct {
		key, value string
		allowed    []string
	}{
		{"publish.existing", settings.GetPublish().GetExisting(), []string{"", "ignore", "publish"}},
		{"publish.deletes", settings.GetPublish().GetDeletes(), []string{"", "ignore", "propagate"}},
		{"drift.changed", settings.GetDrift().GetChanged(), []string{"", "repair", "report", "accept"}},
		{"drift.deleted", settings.GetDrift().GetDeleted(), []string{"", "repair", "report", "accept"}},
	}
	for _, choice := range choices {
		if !slices.Contains(choice.allowed, choice.value) {
			return refuse(ErrInvalid, "%s: %s: write %s", choice.key, quote(choice.value),
				strings.Join(choice.allowed[1:], ", "))
		}
	}
	return nil
}

func validateLabels(labels map[string]string) *Refusal {
	if len(labels) > maxLabels {
		return refuse(ErrInvalid, "%d labels, at most %d", len(labels), maxLabels)
	}

	// The keys are sorted, so that every replica refuses the same label.
	for _, k := range slices.Sorted(maps.Keys(labels)) {
		if err := validateText(k, labels[k]); err != nil {
			return err
		}
	}
	return nil
}

func validateGroup(group *catalogv1.Group) *Refusal {
	if err := validateGroupPath(group.GetPath()); err != nil {
		return err
	}
	if err := validateLabels(group.Labels); err != nil {
		return err
	}
	// Demand is the set of repositories to which the group and the groups below it subscribe.
	if err := ValidateScope(group.Demand); err != nil {
		return refuse(ErrInvalid, "group %s: %v", group.Path, err)
	}

	if len(group.Sites) > maxSites {
		return refuse(ErrInvalid, "group %s: %d sites, at most %d", group.Path, len(group.Sites), maxSites)
	}
	for _, s := range group.Sites {
		if err := validateSite(s.GetSite()); err != nil {
			return err
		}
		if err := validateText(s.RegistryType); err != nil {
			return err
		}
	}
	return nil
}

func validateGroupPath(path string) *Refusal {
	isInvalidName := func(name string) bool { return name == "" || strings.ContainsFunc(name, isNotVisibleASCII) }
	if path == "" || len(path) > maxText || slices.ContainsFunc(strings.Split(path, "/"), isInvalidName) {
		return refuse(ErrInvalid, "group %s: write names joined by /, such as hq/guangdong", quote(path))
	}
	return nil
}
