package region

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/storedtext"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
)

// TestLimit: a person who views hq/gd and below learns nothing of hq/hn, nor of what is pushed at headquarters.
func TestLimit(t *testing.T) {
	p := guangdong()
	pushes := []*treev1.PendingRef{{Repository: "secret"}}
	unread := []*treev1.UnreadRegistry{{Site: "secret"}}
	rollout := func(id string, groups ...string) *catalogv1.Rollout {
		r := &catalogv1.Rollout{Id: id, Reason: "1 group failed: hq/hn", Items: []*catalogv1.RolloutItem{{Repository: "app"}},
			Plan: &catalogv1.Plan{Waves: []*catalogv1.Wave{{Groups: groups, Patterns: groups}}}, Steps: []*catalogv1.RolloutStep{{Text: "hq/hn failed"}}}
		for _, g := range groups {
			r.Groups = append(r.Groups, &catalogv1.RolloutGroup{Group: g})
		}
		return r
	}
	for name, got := range map[string]proto.Message{
		"tree": p.Limit(&adminv1.TreeResponse{Unpublished: pushes, UnpublishedTotal: 1, Unread: unread,
			Groups: []*adminv1.TreeGroup{{Group: "hq", Root: "secret"}, {Group: "hq/gd"}, {Group: "hq/gd/sz"}, {Group: "hq/hn"}}}),
		"where": p.Limit(&adminv1.WhereResponse{Ref: "a:1", Unpublished: pushes, Unread: unread, Notes: []string{"secret"},
			Sites: []*adminv1.SiteRef{{Group: "hq/gd"}, {Group: "hq/gd/sz"}, {Group: "hq/hn"}, {Group: "hq", Site: "secret"}}}),
		"running": p.Limit(&adminv1.WhereResponse{
			Running: []*adminv1.GroupRunning{{Group: "hq/gd"}, {Group: "hq/gd/sz"}, {Group: "hq/hn"}}}),
		"links": p.Limit(&adminv1.LinksResponse{Links: []*adminv1.Link{{Group: "hq/gd"}, {Group: "hq/gd/sz"}, {Group: "hq/hn"}},
			Absent: []*adminv1.Absent{{Group: "hq/hn", Site: "secret"}}}),
		"regional": p.Limit(&adminv1.RolloutsResponse{Regional: []*adminv1.RegionalRollout{
			{Id: "r1", Groups: map[string]string{"hq/gd": "held", "hq/gd/sz": "held", "hq/hn": "held"}},
			{Id: "secret", Groups: map[string]string{"hq/hn": "held"}}}}),
		"rollouts": p.Limit(&adminv1.RolloutsResponse{Rollouts: []*catalogv1.Rollout{rollout("r1", "hq/gd", "hq/gd/sz", "hq/hn"), rollout("secret", "hq/hn")},
			Sites: []*adminv1.RolloutSite{{Group: "hq/gd/sz"}, {Group: "hq/hn"}}}),
	} {
		text := prototext.Format(got)
		if !strings.Contains(text, `"hq/gd"`) || !strings.Contains(text, `"hq/gd/sz"`) {
			t.Errorf("%s lacks groups that the person views:\n%s", name, text)
		}
		if strings.Contains(text, "hq/hn") || strings.Contains(text, "secret") {
			t.Errorf("%s shows more than the person views:\n%s", name, text)
		}
	}
}

func guangdong() *Region {
	return &Region{
		includes:  func(group string) bool { return grouppath.Within(group, "hq/gd") },
		groups:    []*catalogv1.Group{{Path: "hq/gd", Demand: &catalogv1.Scope{AnyOf: []*catalogv1.Subscription{{Repositories: []string{"**"}}}}}},
		isForeign: map[string]bool{"hq/hn": true, "hn-a": true},
	}
}

func TestRedact(t *testing.T) {
	for text, want := range map[string]string{
		"wave one: hq/hn, hq/gd: hn-a is unreachable.": "wave one: X, hq/gd: X is unreachable.",
		"it waits for hq/hn.":                          "it waits for X.",
		"app:hn-a is at hn-ab of hq/hn2":               "app:hn-a is at hn-ab of hq/hn2",
	} {
		if got := strings.ReplaceAll(guangdong().Redact(text), Hidden, "X"); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// TestLimit_OwnFailure: a region learns why its own city has paused a rollout, although another region has failed first.
func TestLimit_OwnFailure(t *testing.T) {
	r := &catalogv1.Rollout{Phase: "paused", Reason: "2 groups failed: hq/hn, hq/gd/sz", Items: []*catalogv1.RolloutItem{{Repository: "app"}},
		Groups: []*catalogv1.RolloutGroup{{Group: "hq/hn", Phase: "failed"}, {Group: "hq/gd/sz", Phase: "failed", Reason: "quota"}}}
	if got := guangdong().limitRollouts([]*catalogv1.Rollout{r})[0].GetReason(); got != "hq/gd/sz: failed: quota" {
		t.Errorf("the reason is %q", got)
	}
}

// failureIn returns the reason of a wave in which a group has failed.
func failureIn(group string) *storedtext.Text {
	details := storedtext.New("running-in", "%s in cluster %s", storedtext.State("failing"), "east")
	failure := storedtext.About(group, storedtext.Colon(storedtext.Value(group), details))
	return storedtext.New("in-wave", "wave %s: %s", "one", failure)
}

// TestLimit_Why: the explanation of a rollback has no details of another region, however its reason was stored.
func TestLimit_Why(t *testing.T) {
	const hidden = "wave one: " + Hidden
	marked := failureIn("hq/hn")
	shortened := strings.TrimSuffix(failureIn("hq/gone").Text, "st") + "…"
	for _, c := range []struct {
		name, text string
		why        *storedtext.Text
		want       string
	}{
		{"with its group", marked.Text, marked, hidden + ")"},
		{"level 11", marked.Text, storedtext.WithoutGroups(marked), hidden},
		{"only a text", marked.Text, nil, hidden + ")"},
		{"a forgotten group", failureIn("hq/gone").Text, failureIn("hq/gone"), hidden + ")"},
		{"shortened", shortened, failureIn("hq/gone"), hidden + ")"},
		{"its own group", failureIn("hq/gd/sz").Text, failureIn("hq/gd/sz"), "hq/gd/sz: failing in cluster east)"},
		{"a group above", failureIn("hq").Text, failureIn("hq"), "hq: failing in cluster east)"},
	} {
		rollout := &catalogv1.Rollout{Undone: &catalogv1.Undone{By: "fanout", Reason: c.text}}
		rollout.Reason, rollout.Why = storedtext.Fields(c.text, c.why)
		trouble := causes.Undone(rollout)

		got := guangdong().Limit(&adminv1.WhyResponse{
			Answer:         trouble.Summary,
			AnswerSentence: trouble.SummarySentence,
			Hops:           []*adminv1.WhyHop{{Trouble: trouble}},
		}).(*adminv1.WhyResponse)
		if !strings.HasSuffix(got.Answer, c.want) {
			t.Errorf("%s: the answer is %q, and should end in %q", c.name, got.Answer, c.want)
		}
		if all := prototext.Format(got); strings.Contains(c.want, Hidden) && strings.Contains(all, "east") {
			t.Errorf("%s: the answer names the cluster:\n%s", c.name, all)
		}
	}
}

// TestLimit_OwnCanary: a region learns that the rollout waits for its canary, although the next wave is elsewhere.
func TestLimit_OwnCanary(t *testing.T) {
	why := storedtext.New("no-longer-healthy", "no longer healthy in %s", storedtext.Group("hq/gd"))
	rollout := &catalogv1.Rollout{
		Wave:   1,
		Reason: why.Text,
		Why:    why,
		Plan:   &catalogv1.Plan{Waves: []*catalogv1.Wave{{}, {}}},
		Waves:  []*catalogv1.RolloutWave{{}, {}},
		Groups: []*catalogv1.RolloutGroup{{Group: "hq/gd", Awaited: true}, {Group: "hq/hn", Wave: 1}},
	}

	guangdong().limitRollout(rollout)
	if rollout.Reason != why.Text {
		t.Errorf("the reason is %q", rollout.Reason)
	}
}
