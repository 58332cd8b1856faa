package readers

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// TestPart: a person who views hq/gd and below learns nothing of hq/hn, nor of what is pushed at headquarters.
func TestPart(t *testing.T) {
	p := part{groups: []string{"hq/gd/**"}}
	pushes := []*treev1.PendingRef{{Repository: "secret"}}
	unread := []*treev1.UnreadRegistry{{Site: "secret"}}
	rollout := func(id string, groups ...string) *catalogv1.Rollout {
		r := &catalogv1.Rollout{Id: id, Steps: []*catalogv1.RolloutStep{{Text: "hq/hn failed"}}}
		for _, g := range groups {
			r.Groups = append(r.Groups, &catalogv1.RolloutGroup{Group: g})
		}
		return r
	}
	for name, got := range map[string]proto.Message{
		"tree": p.tree(&adminv1.TreeResponse{Unpublished: pushes, UnpublishedTotal: 1, Unread: unread,
			Groups: []*adminv1.TreeGroup{{Group: "hq", Root: "secret"}, {Group: "hq/gd"}, {Group: "hq/gd/sz"}, {Group: "hq/hn"}}}),
		"where": p.where(&adminv1.WhereResponse{Ref: "a:1", Unpublished: pushes, Unread: unread, Notes: []string{"secret"},
			Sites: []*adminv1.SiteRef{{Group: "hq/gd"}, {Group: "hq/gd/sz"}, {Group: "hq/hn"}, {Group: "hq", Site: "secret"}}}),
		"running": p.where(&adminv1.WhereResponse{
			Running: []*adminv1.GroupRunning{{Group: "hq/gd"}, {Group: "hq/gd/sz"}, {Group: "hq/hn"}}}),
		"links": p.links(&adminv1.LinksResponse{Links: []*adminv1.Link{{Group: "hq/gd"}, {Group: "hq/gd/sz"}, {Group: "hq/hn"}},
			Absent: []*adminv1.Absent{{Group: "hq", Site: "secret"}}}),
		"regional": p.rollouts(&adminv1.RolloutsResponse{Regional: []*adminv1.RegionalRollout{
			{Id: "r1", Groups: map[string]string{"hq/gd": "held", "hq/gd/sz": "held", "hq/hn": "held"}},
			{Id: "secret", Groups: map[string]string{"hq/hn": "held"}}}}),
		"rollouts": p.rollouts(&adminv1.RolloutsResponse{Rollouts: []*catalogv1.Rollout{rollout("r1", "hq/gd", "hq/gd/sz", "hq/hn"), rollout("secret", "hq/hn")},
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
