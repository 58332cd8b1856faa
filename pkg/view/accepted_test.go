package view

import (
	"encoding/json"
	"strings"
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestTree_Accepted: a site that is synced since it accepts differences shows their number, also when it is folded.
func TestTree_Accepted(t *testing.T) {
	tree := TreeOf(&adminv1.TreeResponse{Groups: []*adminv1.TreeGroup{
		{Group: "hq", State: "synced", Members: []*adminv1.TreeMember{{Site: "hq-a", State: "synced"}}},
		{Group: "hq/gd", Parent: "hq", State: "synced", Members: []*adminv1.TreeMember{
			{Site: "gd-a", State: "synced", AcceptedMissing: 354, AcceptedChanged: 1}}},
	}})
	for _, p := range []Picture{{Tree: tree}, {Tree: tree, Fold: true}} {
		// Once for the site, and once in the summary.
		if text := p.Text(Style{}); strings.Count(text, "354 tags missing and 1 tag changed (accepted)") != 2 {
			t.Errorf("folded: %t\n%s", p.Fold, text)
		}
	}
	if doc, err := json.Marshal(tree); err != nil || !strings.Contains(string(doc), `"acceptedMissing":354,"acceptedChanged":1`) {
		t.Errorf("%s, %v", doc, err)
	}
}
