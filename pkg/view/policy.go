package view

import (
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Policies is the document of `policy`.
type Policies struct {
	SchemaVersion int      `json:"schemaVersion"`
	Policies      []Policy `json:"policies"`
}

// Policy contains the rules for the repositories that match its patterns.
type Policy struct {
	Name         string   `json:"name"`
	Repositories []string `json:"repositories"`
	// Delivery is "cascade" if a push is delivered to every site, or "staged" if its tag waits for a
	// promotion.
	Delivery string `json:"delivery"`
	// MaxFreezeSeconds limits how long a freeze can keep these tags from changing. It is 0 if there is no
	// limit.
	MaxFreezeSeconds float64 `json:"maxFreezeSeconds"`
	// RolledBack is "refuse" if an image that was rolled back can't be promoted again. The user must then
	// promote a fixed image, or give a reason.
	RolledBack string `json:"rolledBack,omitempty"`
	// Approval is "required" if groups below headquarters get a release only after a person has approved it.
	Approval string `json:"approval,omitempty"`
	// Plan is the name of the plan for promotions that don't name a plan.
	Plan string `json:"plan,omitempty"`
	// Require names the verifiers that must admit an image before it leaves headquarters.
	Require []string `json:"require,omitempty"`
}

// PoliciesOf converts a list of policies to its document.
func PoliciesOf(list []*catalogv1.Policy) Policies {
	doc := Policies{SchemaVersion: SchemaVersion, Policies: []Policy{}}
	for _, p := range list {
		doc.Policies = append(doc.Policies, Policy{
			Name:             p.GetName(),
			Repositories:     append([]string{}, p.GetRepositories()...),
			Delivery:         p.GetDelivery(),
			MaxFreezeSeconds: secondsOf(p.GetMaxFreeze()),
			RolledBack:       p.GetRolledBack(),
			Approval:         p.GetApproval(),
			Plan:             p.GetPlan(),
			Require:          p.GetRequire(),
		})
	}
	return doc
}

// policyColumn is a column in the table of policies.
type policyColumn struct {
	name    string
	valueOf func(Policy) string
}

// optionalPolicyColumns are displayed only if a policy has a value for them.
var optionalPolicyColumns = []policyColumn{
	{"ROLLED BACK", func(p Policy) string { return p.RolledBack }},
	{"APPROVAL", func(p Policy) string { return p.Approval }},
	{"PLAN", func(p Policy) string { return p.Plan }},
	{"REQUIRE", func(p Policy) string { return strings.Join(p.Require, ", ") }},
}

// usedOptionalColumns returns the optional columns for which at least one of the policies has a value.
func usedOptionalColumns(policies []Policy) (used []policyColumn) {
	for _, column := range optionalPolicyColumns {
		hasValue := func(p Policy) bool { return column.valueOf(p) != "" }
		if slices.ContainsFunc(policies, hasValue) {
			used = append(used, column)
		}
	}
	return used
}

// Text lists the policies in order of precedence.
func (d Policies) Text(style Style) string {
	if len(d.Policies) == 0 {
		return "No policies: all repositories use cascade delivery.\n"
	}

	optional := usedOptionalColumns(d.Policies)
	header := []string{"POLICY", "DELIVERY", "MAX FREEZE"}
	for _, c := range optional {
		header = append(header, c.name)
	}
	header = append(header, "REPOSITORIES")

	rows := make([][]cell, 0, len(d.Policies))
	for _, p := range d.Policies {
		freeze := ""
		if p.MaxFreezeSeconds > 0 {
			freeze = durationText(durationOf(p.MaxFreezeSeconds))
		}
		row := []cell{plain(p.Name), plain(p.Delivery), plain(freeze)}
		for _, c := range optional {
			row = append(row, plain(c.valueOf(p)))
		}
		row = append(row, plain(strings.Join(p.Repositories, ", ")))
		rows = append(rows, row)
	}

	return table(style, header, rows) + "\nThe first matching policy applies; repositories without one use cascade.\n"
}
