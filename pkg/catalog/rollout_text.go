package catalog

import (
	"strings"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// A rollout stores each text for people in two fields: as plain English, and as a storedtext.Text, which has an ID and
// arguments so that readers can translate it. This file has the helpers that build such texts.

// textFields returns the values of the two fields that store a text: its English, shortened to n bytes, and
// its translatable form. The second result is nil before feature.TextIDs.
func (e *edit) textFields(t *storedtext.Text, n int) (string, *storedtext.Text) {
	if e.machine.level < feature.TextIDs {
		return clip(t.GetText(), n), nil
	}
	if !e.hasContinuousChecks() {
		t = storedtext.WithoutGroups(t)
	}
	return storedtext.Fields(clip(t.GetText(), n), t)
}

// withDetail returns the text "subject: detail", or only the subject if the detail is empty. If the detail
// ends in ": ", the English text omits that ending.
func withDetail(subject, detail *storedtext.Text) *storedtext.Text {
	if detail.GetText() == "" {
		return subject
	}
	t := storedtext.Colon(subject, detail)
	t.Text = strings.TrimSuffix(t.Text, ": ")
	return t
}

// withUserReason returns the subject followed by the reason that a person gave with a command, if there is
// one.
func withUserReason(subject *storedtext.Text, reason string) *storedtext.Text {
	return withDetail(subject, storedtext.Quote(reason))
}

// inWave returns a text that begins with the name of a wave.
func inWave(w *catalogv1.RolloutWave, what *storedtext.Text) *storedtext.Text {
	return storedtext.New("in-wave", "wave %s: %s", w.Name, what)
}

func checkPassed(r *catalogv1.Rollout, c *catalogv1.Check, detail string) *storedtext.Text {
	return aboutCurrentWave(r, storedtext.New("check-passed", "check %s passed: %s", c.Url, storedtext.Quote(detail)))
}

// aboutCurrentWave marks a text as being about the lowest group that contains the whole current wave. So a gate of
// a wave in one region is no business of the others.
func aboutCurrentWave(r *catalogv1.Rollout, t *storedtext.Text) *storedtext.Text {
	var groups []string
	for _, g := range r.Groups {
		if g.Wave == r.Wave {
			groups = append(groups, g.Group)
		}
	}
	return storedtext.About(grouppath.Common(groups), t)
}

func supersededBy(id string) *storedtext.Text {
	return storedtext.New("superseded-by", "superseded by %s", id)
}
