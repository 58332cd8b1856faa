package guard

import (
	"slices"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/settings"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/calls"
	"github.com/fanout-io/fanout/pkg/view"
)

// kindActions has the method that changes each kind of settings.
var kindActions = map[string]string{
	settings.KindBudget: "SetBudgets",
	settings.KindPolicy: "SetPolicies",
	settings.KindPlan:   "SetPlan",
	settings.KindGroup:  "SetGroupConfigs",
	settings.KindAccess: "SetAccess",
}

// logKinds adds an entry for each kind that a call of ApplySettings has changed. So a search for the action SetAccess
// finds each change of the roles, whichever command has made it. entry is that of the call.
func (g *Guard) logKinds(entry calls.Call, resp *adminv1.ApplySettingsResponse) {
	for _, kind := range settings.Kinds {
		var subjects, changes []string
		for _, c := range resp.GetChanges() {
			if c.GetKind() == kind && c.GetAction() != view.SettingUnchanged {
				subjects = append(subjects, c.GetName())
				changes = append(changes, c.GetName()+" "+c.GetAction())
			}
		}
		if kind == settings.KindGroup && resp.GetAllowsRemovals() {
			subjects = slices.Insert(subjects, 0, "--allow-removals")
		}
		if len(subjects) == 0 {
			continue
		}
		if kind == settings.KindAccess { // as for a call of SetAccess
			subjects = []string{g.Group}
		}
		entry.Action, entry.Subjects = kindActions[kind], subjects
		entry.Result, entry.Message = calls.Done, phrase.Clip(strings.Join(changes, ", "), calls.MaxText)
		g.Log.Begin(entry)
	}
}
