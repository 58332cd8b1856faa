package view

import (
	"fmt"
	"strings"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Limits explain why a document is incomplete.
type Limits struct {
	// CutOff is set if the responding group, or one above it, is not attached to a parent.
	CutOff *CutOff `json:"cutOff,omitempty"`
	// NoRoot is why the responding agent's group has no root. The document then has only what the agent knows
	// itself.
	NoRoot string `json:"noRoot,omitempty"`
}

// sinceText returns " since", a time and its age, or "" if the time is unknown.
func sinceText(now, t *time.Time) string { return timeWithAgeText(" since ", now, t) }

// timeWithAgeText is since with another preposition.
func timeWithAgeText(preposition string, now, t *time.Time) string {
	switch {
	case t == nil:
		return ""
	case now == nil:
		return preposition + stamp(t)
	}
	return preposition + stamp(t) + " (" + ago(now, t) + ")"
}

// CutOff is a group without a connection to headquarters.
type CutOff struct {
	Group string     `json:"group"`
	Since *time.Time `json:"since,omitempty"`
}

func limitsOf(c *treev1.CutOff, noLeaderReason string) Limits {
	l := Limits{NoRoot: noLeaderReason}
	if c != nil {
		l.CutOff = &CutOff{Group: c.GetGroup(), Since: timeOrNil(c.GetSince())}
	}
	return l
}

// text returns one line for each limit.
func (l Limits) text(style Style, asOf *time.Time) string {
	var b strings.Builder
	if l.NoRoot != "" {
		fmt.Fprintln(&b, style.paint(yellow, "The output shows only what this agent knows itself, because its group has no root."))
	}
	if c := l.CutOff; c != nil {
		fmt.Fprintln(&b, style.paint(yellow, Clean(c.Group+" is not attached to a parent"+sinceText(asOf, c.Since)+": newer revisions from headquarters are missing here.")))
	}
	return b.String()
}
