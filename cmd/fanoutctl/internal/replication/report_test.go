package replication

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// TestReport: what the registry shows now counts more than what its site has reported.
func TestReport(t *testing.T) {
	w := newWorld(t, toGD)
	w.pending = [][]string{{"app/web:1", "base/os:1"}, {"app/web:2"}}
	w.harbor.FailReplication(1, "long ago", 48*time.Hour)
	w.harbor.FailReplication(1, "reset", time.Hour)
	check := func(differences []string, partial, repaired bool) {
		t.Helper()
		doc, err := w.Report(t.Context(), time.Now().Add(-24*time.Hour))
		if err != nil {
			t.Fatal(err)
		}
		r, got := doc.Rules[0], []string(nil)
		for _, d := range r.Differences {
			got = append(got, strings.TrimSpace(d.Ref+" "+d.Digest))
		}
		if !slices.Equal(got, differences) || Differs(doc) != (len(got) > 0) || IsIncomplete(doc) || r.Partial != partial ||
			len(r.Failures) != 1 || r.Failures[0].Repaired != repaired {
			t.Errorf("%+v", r)
		}
		if diff := cmp.Diff([]view.ShadowDifference{{Ref: "base/os:1", Site: "gd-a", Want: "sha256:new"}}, doc.Others); diff != "" {
			t.Error(diff)
		}
	}
	check([]string{"app/web:1", "app/web:2"}, false, false)
	w.shown = map[string]string{"app/web:1": "sha256:new", "app/web:2": "sha256:old"}
	check([]string{"app/web:2 sha256:old"}, false, false)
	w.shown["app/web:2"] = "sha256:new"
	check(nil, false, true)
	w.omitted = 1
	check(nil, true, false)
}

// facts are the input of a review. As they are at first, fanout does the same as the rule.
type facts struct {
	policy harbor.Policy
	site   *adminv1.TreeMember
	group  *adminv1.DescribeResponse
	access *catalogv1.Access
	supply deliveryFacts
}

func TestReview(t *testing.T) {
	subscribe := func(patterns ...string) func(*facts) {
		return func(f *facts) {
			f.group.Demand = &catalogv1.Scope{AnyOf: []*catalogv1.Subscription{{Repositories: patterns}}}
		}
	}
	tags := func(rule string, include ...string) func(*facts) {
		return func(f *facts) {
			f.policy.Filters = append(f.policy.Filters, harbor.Filter{Type: harbor.FilterTag, Value: rule})
			f.group.KeepRule = &catalogv1.KeepRule{Tags: &catalogv1.TagFilter{Include: include}}
		}
	}
	for _, tt := range []struct {
		change func(*facts)
		note   string
		unseen bool
	}{
		{func(*facts) {}, "", false},
		{func(f *facts) { f.site.State = "unknown" }, "gd-a has not reported yet", true},
		{func(f *facts) { f.policy.Deletion = true }, "the rule deletes what headquarters deletes", false},
		{func(f *facts) { f.policy.Namespace = "city" }, "fanout names a repository app/db, and the rule city/db", false},
		{func(f *facts) { f.group.Keep = 1 }, "hq/gd keeps only the newest tags", false},
		{func(f *facts) { f.group.Keep = 2 }, "", false},
		{tags("1*", "1*"), "", false},
		{tags("1*", "1*", "2"), "fanout would also deliver app/web:2", false},
		{tags("?"), "the rule only sends tags that match ?", false},
		{tags("**", "1*"), "nobody would deliver app/web:2 to hq/gd, whose subscribe.tags", true},
		{subscribe("app/**"), "", false},
		{subscribe("base/**"), "nobody would deliver app/** to hq/gd", true},
		{subscribe("app/db"), "nobody would deliver app/web to hq/gd", true},
		{subscribe("app/db", "app/web"), "nobody would deliver app/** to hq/gd", false},
		{func(f *facts) { f.supply.unpublished = map[int64][]string{1: {"app/old"}} },
			"nobody would deliver app/old, which headquarters has not published", true},
		{func(f *facts) {
			earlier := catalog.Takeover{Rule: "r@hq.example.com", Sites: []string{"gd-a"}, Repository: "base/**"}
			f.access.Revocations = []*catalogv1.Revocation{{Id: earlier.ID()}}
		}, "fanout still delivers base/**, which a rule of this name sent earlier", false},
	} {
		f := &facts{
			policy: harbor.Policy{ID: 1, Name: "r", Override: true, Destination: harbor.Registry{URL: gdURL},
				Filters: []harbor.Filter{{Type: harbor.FilterName, Value: "app/**"}}},
			site:  &adminv1.TreeMember{Site: "gd-a", State: "synced", Registry: gdURL, Shadow: &treev1.Shadow{}},
			group: &adminv1.DescribeResponse{}, access: &catalogv1.Access{},
		}
		f.supply = deliveryFacts{publish: &catalogv1.PublishSettings{}, groups: map[string]*adminv1.DescribeResponse{"hq/gd": f.group}}
		tt.change(f)
		tree := fabricOf(&adminv1.TreeResponse{Groups: []*adminv1.TreeGroup{
			{Group: "hq", Members: []*adminv1.TreeMember{{Site: "hq-a", Registry: hqURL}}},
			{Group: "hq/gd", Parent: "hq", Members: []*adminv1.TreeMember{f.site}}}})
		images := []catalog.Ref{{Repository: "app/db", Tag: "1"}, {Repository: "app/web", Tag: "1"}, {Repository: "app/web", Tag: "2"}}
		s := newState(hqURL, []harbor.Policy{f.policy}, tree, images, f.access)
		r := s.review(s.rules[0], f.supply)
		if len(r.notes) != min(len(tt.note), 1) || !strings.Contains(strings.Join(r.notes, ""), tt.note) || r.mayDiffer != tt.unseen {
			t.Errorf("got %q and unseen %v, want %q and %v", r.notes, r.mayDiffer, tt.note, tt.unseen)
		}
	}
}

// TestImport: a second import overwrites nothing.
func TestImport(t *testing.T) {
	w, dir := newWorld(t, harbortest.Rule{Name: "to-gd", Repositories: "app/**"}), t.TempDir()
	sources := []*harbor.Client{w.client(w)}
	doc, err := Import(t.Context(), dir, sources)
	if err != nil || len(doc.Files) != 2 || doc.Files[1].Registry != gdURL || !slices.Equal(doc.Files[1].Rules, []string{"to-gd"}) {
		t.Fatalf("%v: %+v", err, doc)
	}
	if _, err := Import(t.Context(), dir, sources); err == nil || !strings.Contains(err.Error(), doc.Files[0].File+" exists") {
		t.Error(err)
	}
}
