package catalog

import (
	"bytes"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// MaxGroupConfigBytes is the maximum size of the settings that headquarters gives to groups. They are stored
// in the access table, which headquarters sends to all groups, and must leave room there for budgets and
// roles.
const MaxGroupConfigBytes = maxAccessBytes / 2

// GroupConfigs returns the settings that headquarters gives to groups, or nil if there are none.
func (s *Snapshot) GroupConfigs() *catalogv1.GroupConfigs { return s.groupConfigs }

// GroupConfigsChange returns the change that replaces the settings of all groups. If these settings are not
// valid, it returns the error with which the machine would refuse them.
func GroupConfigsChange(all *catalogv1.GroupConfigs) (*catalogv1.Change, error) {
	data, err := proto.MarshalOptions{Deterministic: true}.Marshal(all)
	if err != nil {
		return nil, err
	}
	if _, err := decodeGroupConfigs(data); err != nil {
		return nil, err
	}

	set := &catalogv1.SetGroupConfigs{Configs: data}
	return &catalogv1.Change{Kind: &catalogv1.Change_SetGroupConfigs{SetGroupConfigs: set}}, nil
}

// setGroupConfigs replaces the settings of groups with data, an encoded catalogv1.GroupConfigs.
func (m *Machine) setGroupConfigs(data []byte, actor string) *Refusal {
	switch {
	case m.level < feature.GroupConfigs:
		return refuse(ErrUnknown, "a member of this group is too old for the settings of groups: upgrade its agent")
	case !m.isHeadquarters:
		return refuse(ErrNotHeadquarters, "the settings of groups are set at headquarters only")
	}

	all, err := decodeGroupConfigs(data)
	if err != nil {
		return err
	}
	if proto.Equal(all, m.groupConfigs) {
		return refuse(ErrUnchanged, "these settings already apply")
	}
	// changeAccess calls putAccess, which updates m.groupConfigs.
	return m.changeAccess(actor, func(a *catalogv1.Access) { a.GroupConfigs = bytes.Clone(data) })
}

// putAccess stores an access table, and keeps m.groupConfigs, the decoded form of its settings, up to date.
//
// Invalid settings count as no settings, and the table is still stored. Older members can't check the settings
// and so accept the table, and all members must decide alike.
func (m *Machine) putAccess(a *catalogv1.Access) {
	if !bytes.Equal(a.GetGroupConfigs(), m.access.GetGroupConfigs()) {
		m.groupConfigs, _ = decodeGroupConfigs(a.GetGroupConfigs())
	}
	m.access = a
}

// decodeGroupConfigs decodes and validates the settings of groups. It returns nil for empty data.
func decodeGroupConfigs(data []byte) (*catalogv1.GroupConfigs, *Refusal) {
	if len(data) == 0 {
		return nil, nil
	}
	if len(data) > MaxGroupConfigBytes {
		return nil, refuse(ErrInvalid, "settings of groups of %d bytes, at most %d are kept: select groups by patterns",
			len(data), MaxGroupConfigBytes)
	}
	all := &catalogv1.GroupConfigs{}
	if err := proto.Unmarshal(data, all); err != nil {
		return nil, refuse(ErrInvalid, "the settings of groups can't be decoded")
	}

	seen := map[string]bool{}
	for _, c := range all.Configs {
		if c.GetName() == "" || seen[c.Name] {
			return nil, refuse(ErrInvalid, "Group %s: each document needs a name of its own", quote(c.GetName()))
		}
		seen[c.Name] = true
		if err := validateGroupConfig(c); err != nil {
			return nil, err
		}
	}
	return all, nil
}

func validateGroupConfig(c *catalogv1.GroupConfig) *Refusal {
	if err := validateText(c.Name, c.DisplayName); err != nil {
		return err
	}
	if err := validatePatterns("Group "+quote(c.Name), c.Groups); err != nil {
		return err
	}

	// The values must be valid as a group's own settings.
	values := c.GetValues()
	return validateSettings(&catalogv1.GroupSettings{
		Labels: values.GetLabels(),
		Subscribe: &catalogv1.Subscription{
			Repositories: values.GetRepositories().GetPatterns(),
			Exclude:      values.GetExclude().GetPatterns(),
		},
		Drift: &catalogv1.DriftSettings{Changed: values.GetDriftChanged(), Deleted: values.GetDriftDeleted()},
	})
}
