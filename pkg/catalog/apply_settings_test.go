package catalog_test

import (
	"errors"
	"fmt"
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// changesOfEachKind returns one change for each kind of settings.
func changesOfEachKind(name string) []*catalogv1.Change {
	groups, _ := catalog.GroupConfigsChange(&catalogv1.GroupConfigs{Configs: []*catalogv1.GroupConfig{{Name: name}}})
	return []*catalogv1.Change{
		groups,
		{Kind: &catalogv1.Change_SetBudgets{SetBudgets: &catalogv1.SetBudgets{Budgets: []*catalogv1.Budget{{Name: name}}}}},
		{Kind: &catalogv1.Change_SetPolicies{SetPolicies: &catalogv1.SetPolicies{
			Policies: []*catalogv1.Policy{{Name: name, Repositories: []string{"**"}, Delivery: catalog.DeliveryStaged}}}}},
		{Kind: &catalogv1.Change_SetPlan{SetPlan: &catalogv1.SetPlan{Name: "plan", File: []byte(name)}}},
		{Kind: &catalogv1.Change_SetAccess{SetAccess: &catalogv1.SetAccess{Access: &catalogv1.Access{
			Bindings: []*catalogv1.AccessBinding{{Role: catalog.RoleAdmin, Users: []string{name}}}}}}},
	}
}

func settingsText(s *catalog.Snapshot) string {
	return fmt.Sprint(s.GroupConfigs(), s.Budgets(), s.Policies(), s.Plan("plan").GetFile(), s.Access().GetBindings(), s.Access().GetVersion())
}

// drafted returns a machine at a feature level, and a draft that changes each kind of its settings.
func drafted(t *testing.T, level uint32) (*catalog.Machine, *catalog.SettingsDraft) {
	m := populated(t)
	err := applyAtLevel(m, level, &catalogv1.Change{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: level}}})
	draft := m.Snapshot().DraftSettings("alice")
	for _, c := range changesOfEachKind("mine") {
		err = errors.Join(err, draft.Add(c), draft.Add(c)) // the second has no effect
	}
	if err != nil {
		t.Fatal(err)
	}
	return m, draft
}

// The machine ends where the draft did, also at a level without ApplySettings.
func TestApplySettings(t *testing.T) {
	for level, changes := range map[uint32]int{catalog.GroupConfigLevel: 5, catalog.ApplySettingsLevel: 1} {
		m, draft := drafted(t, level)
		for _, c := range draft.Proposal() {
			if err := applyAtLevel(m, level, c); err != nil {
				t.Fatal(err)
			}
		}
		if got, want := settingsText(m.Snapshot()), settingsText(draft.Result()); got != want || len(draft.Proposal()) != changes {
			t.Errorf("level %d, %d changes: got %s, want %s", level, len(draft.Proposal()), got, want)
		}
	}
}

func TestApplySettings_AllOrNothing(t *testing.T) {
	const level = catalog.ApplySettingsLevel
	refuses := func(m *catalog.Machine, level uint32, c *catalogv1.Change, want error) {
		t.Helper()
		before := settingsText(m.Snapshot())
		if err := applyAtLevel(m, level, c); !errors.Is(err, want) || settingsText(m.Snapshot()) != before {
			t.Errorf("got %v, want %v; the settings are %s", err, want, settingsText(m.Snapshot()))
		}
	}
	for _, meanwhile := range changesOfEachKind("theirs") {
		m, draft := drafted(t, level)
		if err := applyAtLevel(m, level, meanwhile); err != nil {
			t.Fatal(err)
		}
		refuses(m, level, draft.Proposal()[0], catalog.ErrConflict)
	}
	m, draft := drafted(t, level)
	refuses(m, level-1, draft.Proposal()[0], catalog.ErrUnknown)
	for _, invalid := range []*catalogv1.Change{changesOfEachKind("")[1], {}, draft.Proposal()[0]} {
		c := draft.Proposal()[0]
		c.GetApplySettings().Changes = append(changesOfEachKind("mine"), invalid)
		refuses(m, level, c, catalog.ErrInvalid)
	}
}
