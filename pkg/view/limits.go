package view

import (
	"fmt"
	"strings"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Limits explains why a document may be incomplete or out of date.
type Limits struct {
	// CutOff is set if the responding group, or one above it, has no connection to its parent.
	CutOff *CutOff `json:"cutOff,omitempty"`
	// NoRoot is the reason why the responding agent's group has no leader, and is empty if it has one. Only a
	// leader has the state of all groups below it, so without one the document contains only the agent's own
	// data.
	NoRoot string `json:"noRoot,omitempty"`
}

// sinceText returns " since ", followed by the time t and its age. It returns "" if t is nil, and omits the
// age if now is nil.
func sinceText(now, t *time.Time) string { return timeWithAgeText(" since ", now, t) }

// timeWithAgeText is like sinceText, but begins with the given preposition, which must include its spaces.
func timeWithAgeText(preposition string, now, t *time.Time) string {
	switch {
	case t == nil:
		return ""
	case now == nil:
		return preposition + timeText(t)
	}
	return preposition + timeText(t) + " (" + ago(now, t) + ")"
}

// CutOff is a group without a connection to headquarters.
type CutOff struct {
	Group string     `json:"group"`
	Since *time.Time `json:"since,omitempty"`
}

// limitsOf converts the limits of a response. c is nil if no group is cut off.
func limitsOf(c *treev1.CutOff, noLeaderReason string) Limits {
	l := Limits{NoRoot: noLeaderReason}
	if c != nil {
		l.CutOff = &CutOff{Group: c.GetGroup(), Since: timeOrNil(c.GetSince())}
	}
	return l
}

// text returns a line with a warning for each limit. asOf is the time of the document.
func (l Limits) text(style Style, asOf *time.Time) string {
	var b strings.Builder
	if l.NoRoot != "" {
		fmt.Fprintln(&b, style.paint(yellow, "The output shows only what this agent knows itself, because its group has no root."))
	}
	if c := l.CutOff; c != nil {
		warning := c.Group + " is not attached to a parent" + sinceText(asOf, c.Since) +
			": newer revisions from headquarters are missing here."
		fmt.Fprintln(&b, style.paint(yellow, Clean(warning)))
	}
	return b.String()
}
