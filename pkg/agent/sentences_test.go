package agent

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// hasID checks that a sentence has an ID in it, and no words that the page would have to parse.
func hasID(s *view.Sentence, id string) error {
	text, err := json.Marshal(s)
	if !strings.Contains(string(text), `"id":"`+id+`"`) || strings.Contains(string(text), `"id":"quote"`) {
		return fmt.Errorf("the sentence is %s, want %s", text, id)
	}
	return err
}

// The waits of a backlog reach headquarters with their ID.
func TestSentences_Backlog(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"})
		hq := sites["hq"]
		hq.linkTo(sites["gd"]).Shape(10_000, 25*time.Millisecond)
		for n := range 40 {
			hq.push(fmt.Sprint("app/other", n, ":1"), image(400<<10, 1))
		}
		eventually(t, "a ref waits for its turn", func() error {
			doc, err := getDocument[view.Pending](hq, "pending?site=gd")
			for _, p := range doc.Refs {
				if p.State == "waiting" && p.Reason == "other images are fetched first" {
					return hasID(p.Sentences.Reason, "wait-permit")
				}
			}
			return fmt.Errorf("the refs are %+v; error: %v", doc.Refs, err)
		})
	})
}

// A city learns from its province that a budget stops the link above. The ID travels down with that, and up again.
func TestSentences_BudgetAbove(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"}, spec{name: "sz", group: "hq/gd/sz"})
		hq := sites["hq"]
		hq.waitSiteState("sz", "synced")
		hq.stopLink("hq/gd")
		hq.push("app/web:1", image(256<<10, 1))
		hq.waitRefStatus("app/web:1", "sz", func(s view.Site) error { return hasID(s.Sentences.Summary, "budget-stops") })
		answer, err := hq.admin.Why(t.Context(), &adminv1.WhyRequest{Ref: "app/web:1", Site: "sz"})
		must(t, err)
		why := view.WhyOf(answer)
		must(t, hasID(why.Sentences.Answer, "budget-stops"))
		must(t, hasID(why.Sentences.Mend, "fix-budget"))
	})
}
