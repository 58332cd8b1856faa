package view

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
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
		})
	}
	return doc
}

// Text lists the policies in order of precedence.
func (d Policies) Text(style Style) string {
	if len(d.Policies) == 0 {
		return "No policies: all repositories use cascade delivery.\n"
	}

	// These columns are displayed only if a policy has a value for them.
	type column struct {
		name    string
		valueOf func(Policy) string
	}
	optional := []column{
		{"ROLLED BACK", func(p Policy) string { return p.RolledBack }},
		{"APPROVAL", func(p Policy) string { return p.Approval }},
		{"PLAN", func(p Policy) string { return p.Plan }},
	}
	isUnused := func(c column) bool {
		return !slices.ContainsFunc(d.Policies, func(p Policy) bool { return c.valueOf(p) != "" })
	}
	optional = slices.DeleteFunc(optional, isUnused)

	header := []string{"POLICY", "DELIVERY", "MAX FREEZE"}
	for _, c := range optional {
		header = append(header, c.name)
	}
	header = append(header, "REPOSITORIES")

	rows := make([][]cell, 0, len(d.Policies))
	for _, p := range d.Policies {
		freeze := ""
		if p.MaxFreezeSeconds > 0 {
			freeze = span(durationOf(p.MaxFreezeSeconds))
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

// Freeze is the document of `freeze` and `thaw`. A freeze stops all changes of tags in a group and below it,
// for a limited time.
type Freeze struct {
	SchemaVersion int        `json:"schemaVersion"`
	Group         string     `json:"group"`
	Frozen        bool       `json:"frozen"`
	Reason        string     `json:"reason"`
	By            string     `json:"by"`
	Since         *time.Time `json:"since,omitempty"`
	Until         *time.Time `json:"until,omitempty"`
	// Shorter describes the refs whose freeze ends earlier, because a policy limits it.
	Shorter []ShorterFreeze `json:"shorter,omitempty"`

	// Thawed means that an active freeze was ended.
	Thawed bool `json:"thawed,omitempty"`
	// FrozenAbove are the groups higher in the tree whose freezes still apply after a thaw.
	FrozenAbove []string `json:"frozenAbove,omitempty"`
}

// ShorterFreeze counts the refs whose freeze ends early, at the time Until. Example is one of these refs.
type ShorterFreeze struct {
	Until   *time.Time `json:"until"`
	Refs    uint64     `json:"refs"`
	Example string     `json:"example"`
}

// FreezeOf converts the response of SetFreeze to its document. group is the group as the user named it. It is
// used if the response names no group.
func FreezeOf(group string, resp *adminv1.SetFreezeResponse) Freeze {
	freeze := resp.GetFreeze()
	doc := Freeze{SchemaVersion: SchemaVersion, Group: group, Thawed: resp.GetThawed()}
	if freeze != nil {
		doc.Group = cmp.Or(freeze.GetGroup(), group)
		doc.Frozen = true
		doc.Reason = freeze.GetReason()
		doc.By = freeze.GetBy()
		doc.Since = timeOrNil(freeze.GetSince())
		doc.Until = timeOrNil(freeze.GetUntil())
	}

	for _, above := range resp.GetAbove() {
		doc.FrozenAbove = append(doc.FrozenAbove, above.GetGroup())
	}
	for _, x := range resp.GetShorter() {
		doc.Shorter = append(doc.Shorter, ShorterFreeze{
			Until:   timeOrNil(x.GetUntil()),
			Refs:    x.GetRefs(),
			Example: x.GetExample(),
		})
	}
	return doc
}

// Text describes the freeze and how to end it.
func (f Freeze) Text(style Style) string {
	group := style.paint(bold, Clean(f.Group))
	if len(f.FrozenAbove) > 0 {
		text := group + " has no freeze of its own now.\nIts tags stay frozen by a group above.\n"
		for _, above := range f.FrozenAbove {
			text += "To end that freeze, run: fanoutctl thaw " + Clean(above) + "\n"
		}
		return text
	}
	if f.Thawed {
		return group + " is no longer frozen; its tags are updated again\n"
	}
	if !f.Frozen {
		return group + " is not frozen\n"
	}

	text := fmt.Sprintf("%s is frozen until %s", group, stamp(f.Until))
	if f.Since != nil && f.Until != nil {
		text += " (" + span(f.Until.Sub(*f.Since).Round(time.Minute)) + ")"
	}
	text += "\n" + wrap(f.Reason, 2, textWidth)
	for _, x := range f.Shorter {
		text += fmt.Sprintf("Only until %s by policy: %s, such as %s\n",
			stamp(x.Until), Plural(int(x.Refs), "ref"), Clean(x.Example))
	}

	return text + "Tags in this group and below don't change; content is still copied.\n" +
		"To end the freeze early, run: fanoutctl thaw " + Clean(f.Group) + "\n"
}
