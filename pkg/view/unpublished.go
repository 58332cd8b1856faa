package view

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/names/states"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Unpublished is a push to a registry at headquarters that is not published yet. No other site gets the image
// until it is published. Three special cases have the same type: a deleted tag (Digest is empty), new referrers
// (Referrers), and a ref that can't be read (Unread).
type Unpublished struct {
	Ref  string `json:"ref"`
	Site string `json:"site"`
	// Digest is the digest that was pushed. It is empty if the tag was deleted.
	Digest string `json:"digest"`
	// Referrers means that the digest itself is published, and that only its new referrers, such as
	// signatures, are not.
	Referrers bool `json:"referrers,omitempty"`
	// Unread means that the agent can't read the ref in the registry, so newer pushes are not known.
	Unread bool       `json:"unread,omitempty"`
	Since  *time.Time `json:"since,omitempty"`

	// Reason explains why the push is not published. Cause is the fixed word for that, and ExactCause, if it
	// is set, is a more precise one. Summary describes the cause in one sentence, and Mend describes the fix.
	Reason     string `json:"reason"`
	Cause      string `json:"cause"`
	ExactCause string `json:"exactCause,omitempty"`
	Summary    string `json:"summary"`
	Mend       string `json:"mend"`
	// Attempts is the number of consecutive failed attempts to publish.
	Attempts    uint32     `json:"attempts"`
	NextAttempt *time.Time `json:"nextAttempt,omitempty"`
	// Sentences contains the texts above in a form that can be translated.
	Sentences Sentences `json:"sentences,omitzero"`
}

// unpublishedOf converts a list of unpublished pushes.
func unpublishedOf(list []*treev1.PendingRef) (out []Unpublished) {
	for _, p := range list {
		condition := p.GetTrouble()
		out = append(out, Unpublished{
			Ref:         p.GetRepository() + ":" + p.GetTag(),
			Site:        p.GetSite(),
			Digest:      p.GetDigest(),
			Referrers:   p.GetReferrers(),
			Unread:      p.GetUnread(),
			Since:       timeOrNil(p.GetSince()),
			Reason:      p.GetReason(),
			Cause:       condition.GetCause(),
			ExactCause:  condition.GetExactCause(),
			Summary:     condition.GetSummary(),
			Mend:        condition.GetMend(),
			Attempts:    p.GetAttempts(),
			NextAttempt: timeOrNil(p.GetNextAttempt()),
			Sentences:   sentencesOf(p, condition),
		})
	}
	return out
}

// text describes what was pushed, to which site, and when.
func (u Unpublished) text(now *time.Time) string {
	since := sinceText(now, u.Since)
	switch {
	case u.Unread:
		return u.Site + " can't read it" + since
	case u.Referrers:
		return u.Site + " has new referrers of " + digests.Short(u.Digest) + since
	case u.Digest == "":
		return "the deletion at " + u.Site + since
	}
	return u.Site + " shows " + digests.Short(u.Digest) + since
}

// reasonText returns the reason and the time of the next attempt.
func (u Unpublished) reasonText(now *time.Time) string {
	// Describe the push as a row of the table of sites, so that both use the same words.
	row := Site{
		State:       string(states.Unpublished),
		Reason:      cmp.Or(u.Summary, u.Reason),
		Attempts:    u.Attempts,
		NextAttempt: u.NextAttempt,
	}
	return row.reasonText(now)
}

// unpublishedText lists the unpublished pushes of a ref, with their fixes. It omits the reason of a push if
// the table of sites already displays a reason for that site.
func unpublishedText(s Style, list []Unpublished, sites []Site, now *time.Time) string {
	var b strings.Builder
	for _, u := range list {
		line := "Not published: " + u.text(now)
		if u.Unread {
			line = "Newer pushes are not known: " + u.text(now)
		}
		hasReasonInTable := slices.ContainsFunc(sites, func(x Site) bool { return x.Site == u.Site && x.Reason != "" })
		if !hasReasonInTable {
			line += ": " + u.reasonText(now)
		}

		b.WriteString(s.paint(yellow, Clean(line)) + "\n")
		if u.Mend != "" {
			b.WriteString(s.paint(bold, "What to do") + "  " + Clean(u.Mend) + "\n")
		}
	}
	return b.String()
}

// maxNamedPushes is the maximum number of unpublished pushes that the text of a tree names.
const maxNamedPushes = 3

// unpublishedSummary returns one line about all unpublished pushes, or "" if there are none. total is their
// number, which may be greater than the length of the list.
func unpublishedSummary(s Style, list []Unpublished, total uint64) string {
	if total == 0 {
		return ""
	}

	var names []string
	for _, u := range list[:min(len(list), maxNamedPushes)] {
		name := u.Ref + " at " + u.Site
		switch {
		case u.Unread:
			name = u.Ref + " can't be read at " + u.Site
		case u.Digest == "":
			name = u.Ref + " deleted at " + u.Site
		}
		names = append(names, name)
	}
	if int(total) > len(names) {
		names = append(names, fmt.Sprintf("%d more", int(total)-len(names)))
	}

	text := fmt.Sprintf("Not published at headquarters: %s (%s). For details, run: fanoutctl where REF",
		Plural(int(total), "push", "pushes"), strings.Join(names, ", "))
	return s.paint(yellow, Clean(text)) + "\n"
}
