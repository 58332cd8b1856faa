package guard

import (
	"slices"
	"strings"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/app/settings"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/plan"
	"github.com/fanout-io/fanout/pkg/view"
)

// kindActions maps each kind of settings to the name of the method that changes only this kind.
var kindActions = map[string]string{
	settings.KindBudget: "SetBudgets",
	settings.KindPolicy: "SetPolicies",
	settings.KindPlan:   "SetPlan",
	settings.KindGroup:  "SetGroupConfigs",
	settings.KindAccess: "SetAccess",
}

// logKinds adds a log entry for each kind of settings that a call of ApplySettings has changed. So a search
// for the action SetAccess finds every change of the roles, whichever command has made it. entry is the log
// entry of the call itself.
func (g *Guard) logKinds(entry calls.Call, resp *adminv1.ApplySettingsResponse) {
	for _, kind := range settings.Kinds {
		var subjects, changes []string
		for _, c := range resp.GetChanges() {
			if c.GetKind() == kind && c.GetAction() != view.SettingUnchanged {
				subjects = append(subjects, c.GetName())
				changes = append(changes, c.GetName()+" "+c.GetAction())
			}
		}

		// The subjects must be those that a call of the kind's own method would log. SetGroupConfigs lists its
		// option first, even if no group has changed.
		if kind == settings.KindGroup && resp.GetAllowsRemovals() {
			subjects = slices.Insert(subjects, 0, "--allow-removals")
		}

		if len(subjects) == 0 {
			continue
		}
		// SetAccess names no documents, so its subject is this agent's group.
		if kind == settings.KindAccess {
			subjects = []string{g.Group}
		}

		entry.Action = kindActions[kind]
		entry.Subjects = subjects
		entry.Result = calls.Done
		entry.Message = phrase.Clip(strings.Join(changes, ", "), calls.MaxText)
		g.Log.Begin(entry)
	}
}

// warningsOf returns warnings about the protections that a call has removed, according to its response. It
// joins the warnings into as few messages as fit the log's limit.
func warningsOf(resp any) (messages []string) {
	r, ok := resp.(interface{ GetRemovedProtections() []string })
	if !ok {
		return nil
	}

	const separator = ". "
	for _, text := range r.GetRemovedProtections() {
		text = phrase.Clip("warning: "+text, calls.MaxText)
		last := len(messages) - 1
		if last >= 0 && len(messages[last]+separator+text) <= calls.MaxText {
			messages[last] += separator + text
		} else {
			messages = append(messages, text)
		}
	}
	return messages
}

// settingsSubjects returns the options of a request that changes settings, and the names of its documents. It
// returns nil for any other request.
func settingsSubjects(req any) (subjects []string) {
	addOption := func(name string, set bool) {
		if set {
			subjects = append(subjects, name)
		}
	}

	switch r := req.(type) {
	case *adminv1.ApplySettingsRequest:
		addOption("--allow-removals", r.GetAllowRemovals())
		addOption("--prune", r.GetPrune())
		addOption("--prune-all", r.GetPruneAll())
		addOption("access", r.GetAccess() != nil)
		return slices.Concat(subjects,
			namesOf(r.GetBudgets()), namesOf(r.GetPolicies()), namesOf(r.GetPlans()), namesOf(r.GetGroups()))
	case *adminv1.SetPoliciesRequest:
		return append(namesOf(r.GetPolicies()), r.GetRemove()...)
	case *adminv1.SetBudgetsRequest:
		return append(namesOf(r.GetBudgets()), r.GetRemove()...)
	case *adminv1.SetGroupConfigsRequest:
		addOption("--allow-removals", r.GetConfigs().GetAllowRemovals())
		return append(subjects, namesOf(r.GetConfigs().GetConfigs())...)
	case *adminv1.SetPlanRequest:
		if p, err := plan.Parse("plan", r.GetFile(), time.LoadLocation); err == nil {
			subjects = append(subjects, p.Name)
		}
		return append(subjects, r.GetRemove()...)
	}
	return nil
}

func namesOf[T interface{ GetName() string }](documents []T) (names []string) {
	for _, d := range documents {
		names = append(names, d.GetName())
	}
	return names
}
