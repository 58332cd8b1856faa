package view

import (
	"cmp"
	"fmt"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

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

	text := fmt.Sprintf("%s is frozen until %s", group, timeText(f.Until))
	if f.Since != nil && f.Until != nil {
		text += " (" + durationText(f.Until.Sub(*f.Since).Round(time.Minute)) + ")"
	}
	text += "\n" + wrap(f.Reason, 2, textWidth)
	for _, x := range f.Shorter {
		text += fmt.Sprintf("Only until %s by policy: %s, such as %s\n",
			timeText(x.Until), Plural(int(x.Refs), "ref"), Clean(x.Example))
	}

	return text + "Tags in this group and below don't change; content is still copied.\n" +
		"To end the freeze early, run: fanoutctl thaw " + Clean(f.Group) + "\n"
}
