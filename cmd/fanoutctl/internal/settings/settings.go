// Package settings reads, writes and compares the files with which a team keeps a fabric in Git: the settings of its
// groups, and its budgets, policies, plans and roles.
package settings

import (
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// The kinds of documents.
const (
	KindGroup  = "Group"
	KindBudget = "Budget"
	KindPolicy = "Policy"
	KindPlan   = "Plan"
	KindAccess = "Access"
)

// Kinds are in the order in which they are applied. Budgets limit what groups begin to fetch, so they come first. Access
// comes last, since it may take rights from the one who applies it.
var Kinds = []string{KindBudget, KindPolicy, KindPlan, KindGroup, KindAccess}

// Settings are those of some files, or those that headquarters has.
type Settings struct {
	Groups   []*catalogv1.GroupConfig
	Budgets  []*catalogv1.Budget
	Policies []*catalogv1.Policy
	Plans    []Plan
	Access   *catalogv1.Access // may be nil
	// RemovalsAllowed means that a person has approved the tags that Groups remove.
	RemovalsAllowed bool
}

// Plan is a plan as its author wrote it.
type Plan struct {
	Name, File string
	Text       []byte // one YAML document
}

// GetName returns the name, as the methods of the other kinds do.
func (p Plan) GetName() string { return p.Name }

// StoredPlans converts the plans that headquarters keeps.
func StoredPlans(stored []*catalogv1.StoredPlan) (plans []Plan) {
	for _, s := range stored {
		p := Plan{Name: s.GetName(), Text: s.GetFile()}
		if docs, err := split(p.Name, p.Text); err == nil && len(docs) == 1 {
			p.Text = docs[0].body()
		}
		plans = append(plans, p)
	}
	return plans
}
