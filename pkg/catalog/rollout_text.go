package catalog

import (
	"strings"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// textFields returns the two fields of a text whose English has at most n bytes.
func (e *edit) textFields(t *storedtext.Text, n int) (string, *storedtext.Text) {
	if e.machine.level < feature.TextIDs {
		return clip(t.GetText(), n), nil
	}
	return storedtext.Fields(clip(t.GetText(), n), t)
}

// withDetail returns "subject: detail". The English never ends in a colon.
func withDetail(subject, detail *storedtext.Text) *storedtext.Text {
	if detail.GetText() == "" {
		return subject
	}
	t := storedtext.Colon(subject, detail)
	t.Text = strings.TrimSuffix(t.Text, ": ")
	return t
}

// withUserReason adds the reason that came with a command.
func withUserReason(subject *storedtext.Text, reason string) *storedtext.Text {
	return withDetail(subject, storedtext.Quote(reason))
}

func inWave(w *catalogv1.RolloutWave, what *storedtext.Text) *storedtext.Text {
	return storedtext.New("in-wave", "wave %s: %s", w.Name, what)
}

func checkPassed(c *catalogv1.Check, detail string) *storedtext.Text {
	return storedtext.New("check-passed", "check %s passed: %s", c.Url, storedtext.Quote(detail))
}

func supersededBy(id string) *storedtext.Text {
	return storedtext.New("superseded-by", "superseded by %s", id)
}
