package catalog_test

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// atNewest applies a change at the newest feature level.
func (s *stage) atNewest(t *testing.T, c *catalogv1.Change) error {
	t.Helper()
	s.clock++
	return s.machine("hq").Apply(&catalogv1.Command{Time: timestamppb.New(time.Unix(s.clock, 0)), Actor: "user/ann", Level: catalog.FeatureLevel,
		Changes: []*catalogv1.Change{{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: catalog.FeatureLevel}}}, c}})[1].Err
}

// must runs commands of which none is refused.
func (s *stage) must(t *testing.T, lines ...string) {
	t.Helper()
	for _, line := range lines {
		if out := s.run(t, line); strings.HasPrefix(out, "refused") {
			t.Fatal(line, ": ", out)
		}
	}
}

// TestRolledBack: an image counts as rolled back until it is promoted successfully. One that the rollout did not
// change does not count.
func TestRolledBack(t *testing.T) {
	t.Parallel()
	s := newStage()
	promote := func(id, refs string) {
		t.Helper()
		s.must(t, "hq start "+id+" "+refs+" one(hq/a) all", "hq observe "+id+" hq/a=staged", "hq observe "+id+" hq/a=delivered")
	}
	back := func(word string) string {
		r := s.machine("hq").Snapshot().RolledBack(digest(word))
		if r == nil {
			return ""
		}
		u := catalog.UndoneOf(r)
		return fmt.Sprintf("%s by %s: %s", r.Id, u.By, u.Reason)
	}
	s.must(t, "hq found e1")
	promote("r1", "web:v=A api:v=X")
	promote("r2", "web:v=B api:v=X")
	s.must(t, "hq steer r2 rollback reason=slow")
	if got := back("B"); got != "r2 by user/ann: slow" {
		t.Errorf("B: %q", got)
	}
	if a, x := back("A"), back("X"); a != "" || x != "" {
		t.Errorf("these stayed: A %q, X %q", a, x)
	}
	s.must(t, "hq observe r2 hq/a=delivered", "hq start r3 web:v=B one(hq/a) all", "hq steer r3 abort")
	if got := back("B"); got == "" {
		t.Error("a promotion that was aborted says nothing about the image")
	}
	again := s.start(t, strings.Fields("r4 web:v=B one(hq/a) all"))
	snap := s.machine("hq").Snapshot()
	if err := snap.CheckStart(again.GetStartRollout(), "ann"); err != nil {
		t.Error(err)
	}
	policies := &catalogv1.SetPolicies{Policies: []*catalogv1.Policy{{Name: "releases", Repositories: []string{"web"},
		Delivery: catalog.DeliveryCascade, RolledBack: catalog.RolledBackRefuse}}}
	set := &catalogv1.Change{Kind: &catalogv1.Change_SetPolicies{SetPolicies: policies}}
	if out := s.apply(s.machine("hq"), set); !strings.Contains(out, "upgrade all members of headquarters first") {
		t.Error(out)
	}
	if err := s.atNewest(t, set); err != nil {
		t.Fatal(err)
	}
	dry := s.machine("hq").Snapshot().CheckStart(again.GetStartRollout(), "ann")
	err := s.atNewest(t, again)
	const want = "rolled back by user/ann at "
	if err == nil || dry == nil || dry.Error() != err.Error() || !strings.Contains(err.Error(), want) ||
		!strings.Contains(err.Error(), "(slow), and the policy releases refuses") {
		t.Errorf("dry run: %v; start: %v", dry, err)
	}
	other := s.start(t, strings.Fields("r6 web:v=B api:v=Y one(hq/a) all"))
	if err := s.machine("hq").Snapshot().CheckStart(other.GetStartRollout(), "ann"); err == nil {
		t.Error("api was not rolled back, and another version of it fixes nothing")
	}
	again.GetStartRollout().DespiteRollback = "the disk was full"
	if err := s.atNewest(t, again); err != nil {
		t.Errorf("with a reason: %v", err)
	}
	if steps := s.run(t, "hq steer r4 abort"); !strings.Contains(steps, "user/ann: started although images were rolled back: the disk was full") {
		t.Errorf("the reason is not in the history:\n%s", steps)
	}
	policies.Policies[0].RolledBack = ""
	if err := s.atNewest(t, set); err != nil {
		t.Fatal(err)
	}
	promote("r5", "web:v=B")
	if got := back("B"); got != "" {
		t.Errorf("it was promoted again: %q", got)
	}
}

// TestRolledBack_SucceededInLab: an image that was rolled back stays so after a success in a few groups. It is forgotten
// after one in all of them. Nobody is told to go back to it.
func TestRolledBack_SucceededInLab(t *testing.T) {
	t.Parallel()
	s := newStage()
	promote := func(id, image, groups, plan string) {
		t.Helper()
		s.must(t, "hq start "+id+" web:v="+image+" one("+groups+";max=2)"+plan)
		for _, state := range []string{"staged", "delivered"} {
			s.must(t, "hq observe "+id+" "+strings.ReplaceAll(groups, ",", "="+state+" ")+"="+state)
		}
	}
	back := func(want string) {
		t.Helper()
		if r := s.machine("hq").Snapshot().RolledBack(digest("B")); r.GetId() != want {
			t.Errorf("B was rolled back by %q, want %q", r.GetId(), want)
		}
	}
	s.must(t, "hq found e1", "hq level 4")
	promote("r1", "A", "hq/a,hq/b", " all")
	promote("r2", "B", "hq/a,hq/b", " all")
	s.must(t, "hq steer r2 rollback reason=slow", "hq observe r2 hq/a=delivered hq/b=delivered")
	promote("r3", "B", "hq/a", "")
	back("r2")
	promote("r4", "C", "hq/a", "")
	s.must(t, "hq wait 168h", "hq observe r4")
	if out := s.run(t, "hq steer r4 rollback"); !strings.HasSuffix(strings.TrimSpace(out), "; promote a fixed image instead") {
		t.Error(out)
	}
	promote("r5", "B", "hq/a", "")
	s.must(t, "hq steer r5 rollback reason=slow", "hq observe r5 hq/a=delivered")
	back("r5")
	promote("r6", "B", "hq/a", "")
	back("r2")
	set := &catalogv1.SetPolicies{Policies: []*catalogv1.Policy{{Name: "releases", Repositories: []string{"**"},
		Delivery: catalog.DeliveryStaged, RolledBack: catalog.RolledBackRefuse}}}
	if err := s.atNewest(t, &catalogv1.Change{Kind: &catalogv1.Change_SetPolicies{SetPolicies: set}}); err != nil {
		t.Fatal(err)
	}
	again := s.start(t, strings.Fields("r7 web:v=B one(hq/a,hq/b;max=2)"))
	if err := s.atNewest(t, again); err == nil || !strings.Contains(err.Error(), "the policy releases refuses to promote it again") {
		t.Errorf("to all groups: %v", err)
	}
	again.GetStartRollout().DespiteRollback = "the disk was full"
	if err := s.atNewest(t, again); err != nil {
		t.Fatal(err)
	}
	s.must(t, "hq observe r7 hq/a=staged hq/b=staged", "hq observe r7 hq/a=delivered hq/b=delivered")
	back("")
}

// TestRolledBack_SucceededElsewhere: people may look at a bad image under another name. That says nothing about the tag from which it
// was taken back, also after its rollout was archived.
func TestRolledBack_SucceededElsewhere(t *testing.T) {
	t.Parallel()
	s := newStage()
	promote := func(id, ref string) {
		t.Helper()
		s.must(t, "hq start "+id+" "+ref+" one(hq/a) all", "hq observe "+id+" hq/a=staged", "hq observe "+id+" hq/a=delivered")
	}
	back := func(want string) {
		t.Helper()
		if r := s.machine("hq").Snapshot().RolledBack(digest("B")); r.GetId() != want {
			t.Errorf("B was rolled back by %q, want %q", r.GetId(), want)
		}
	}
	s.must(t, "hq found e1", "hq level 4")
	promote("r1", "web:live=A")
	promote("r2", "web:live=B")
	s.must(t, "hq steer r2 rollback reason=slow", "hq observe r2 hq/a=delivered")
	promote("r3", "debug/web:live=B")
	promote("r4", "web:debug=B")
	back("r2")
	for i := range 200 { // r2 is archived
		promote(fmt.Sprint("x", i), fmt.Sprintf("job:v=%d", i))
		for _, r := range s.machine("hq").Snapshot().Archivable() {
			a, err := catalog.Archive(r)
			if err != nil {
				t.Fatal(err)
			}
			if err := s.atNewest(t, &catalogv1.Change{Kind: &catalogv1.Change_ArchiveRollout{ArchiveRollout: &catalogv1.ArchiveRollout{Rollout: a}}}); err != nil {
				t.Fatal(err)
			}
		}
	}
	if s.machine("hq").Snapshot().Rollout("r2") != nil {
		t.Fatal("it is not archived")
	}
	back("r2")
	promote("r5", "web:live=B")
	back("")
}

// TestRolledBack_Hotfix: a hotfix replaces an image of a release that goes back. When the hotfix is undone, too, nobody is told to
// promote that image. The hotfix with the other images of the release is a fix of it.
func TestRolledBack_Hotfix(t *testing.T) {
	t.Parallel()
	s := newStage()
	for _, line := range []string{"hq found e1", "hq level 4", "hq start r1 web:v=A api:v=A2 one(hq/a) all", "hq observe r1 hq/a=staged",
		"hq observe r1 hq/a=delivered", "hq start r2 web:v=B api:v=B2 one(hq/a) two(hq/b) all", "hq observe r2 hq/a=staged", "hq observe r2 hq/a=delivered",
		"hq start r3 api:v=FIX one(hq/a,hq/b) all supersede others=rollback", "hq observe r2 hq/a=delivered"} {
		if out := s.run(t, line); strings.HasPrefix(out, "refused") {
			t.Fatal(line, ": ", out)
		}
	}
	for _, image := range []string{"B", "B2"} {
		if r := s.machine("hq").Snapshot().RolledBack(digest(image)); r.GetId() != "r2" {
			t.Errorf("%s was rolled back by %q", image, r.GetId())
		}
	}
	fixed := s.start(t, strings.Fields("r4 web:v=B api:v==FIX one(hq/a,hq/b) all")).GetStartRollout().Rollout
	if !catalog.Fixes(slices.Concat(fixed.Items, fixed.Unchanged), s.machine("hq").Snapshot().Rollout("r2")) {
		t.Error("the hotfix fixes nothing")
	}
}

// TestRolledBack_RefusedByGate: an image that a gate refused should not ship again, although no group went back. A policy
// against images that were rolled back does not apply.
func TestRolledBack_RefusedByGate(t *testing.T) {
	t.Parallel()
	s := newStage()
	for _, line := range []string{"hq found e1", "hq start r1 web:v=B one(hq/a;after=approval;onfail=abort) two(hq/b)",
		"hq observe r1 hq/a=staged", "hq observe r1 hq/a=delivered"} {
		if out := s.run(t, line); strings.HasPrefix(out, "refused") {
			t.Fatal(line, ": ", out)
		}
	}
	if r := s.machine("hq").Snapshot().RolledBack(digest("B")); r != nil {
		t.Errorf("before the decision: %v", r)
	}
	s.run(t, "hq steer r1 reject reason=slow")
	r := s.machine("hq").Snapshot().RolledBack(digest("B"))
	if got := catalog.DescribeFault(r); r.GetId() != "r1" || got != "refused by a gate of wave one (rejected by user/ann: slow)" {
		t.Errorf("%s, %v", got, r)
	}
	if err := s.atNewest(t, &catalogv1.Change{Kind: &catalogv1.Change_SetPolicies{SetPolicies: &catalogv1.SetPolicies{Policies: []*catalogv1.Policy{{
		Name: "releases", Repositories: []string{"web"}, Delivery: catalog.DeliveryCascade, RolledBack: catalog.RolledBackRefuse}}}}}); err != nil {
		t.Fatal(err)
	}
	if err := s.machine("hq").Snapshot().CheckStart(s.start(t, strings.Fields("r2 web:v=B one(hq/a) all")).GetStartRollout(), "ann"); err != nil {
		t.Error(err)
	}
}

// TestRolledBack_NoBaseline: if a baseline can't be measured, the rollout ends before anything is released. That says
// nothing about the image.
func TestRolledBack_NoBaseline(t *testing.T) {
	t.Parallel()
	s := newStage()
	out := ""
	for _, line := range []string{"hq found e1", "hq level 4", "hq start r1 web:v=B one(hq/a;before=baseline;onfail=rollback)",
		"hq observe r1 hq/a=staged", "hq observe r1 check=failed:503 elapsed=10m"} {
		out = s.run(t, line)
	}
	if !strings.Contains(out, "r1 failed (wave one: check http://metrics/ok: no baseline within 10m0s: 503)") {
		t.Error(out)
	}
	if r := s.machine("hq").Snapshot().RolledBack(digest("B")); r != nil {
		t.Errorf("the image has a fault: %s", catalog.DescribeFault(r))
	}
}

// TestRolledBack_Fixed: after a rollback of several images, all may come again with a fixed version of one, and not
// without.
func TestRolledBack_Fixed(t *testing.T) {
	t.Parallel()
	s := newStage()
	for _, line := range []string{"hq found e1", "hq level 4", "hq start r1 web:live=A api:live=A one(hq/a) all", "hq observe r1 hq/a=staged",
		"hq observe r1 hq/a=delivered", "hq start r2 web:live=W api:live=X one(hq/a) all", "hq observe r2 hq/a=staged",
		"hq steer r2 rollback reason=api", "hq observe r2 hq/a=delivered"} {
		if out := s.run(t, line); strings.HasPrefix(out, "refused") {
			t.Fatal(line, ": ", out)
		}
	}
	set := &catalogv1.SetPolicies{Policies: []*catalogv1.Policy{{Name: "releases", Repositories: []string{"**"},
		Delivery: catalog.DeliveryStaged, RolledBack: catalog.RolledBackRefuse}}}
	if err := s.atNewest(t, &catalogv1.Change{Kind: &catalogv1.Change_SetPolicies{SetPolicies: set}}); err != nil {
		t.Fatal(err)
	}
	for refs, allowed := range map[string]bool{
		"web:live=W api:live=X": false, "web:live=W": false, "api:live=X": false, "api:live=X job:live=J": false,
		"web:live=W api:live=Y": true, "web:2.1=W api:2.1=Y": true, "api:live=Y": true,
	} {
		start := s.start(t, strings.Fields("r3 "+refs+" one(hq/a) all"))
		if err := s.machine("hq").Snapshot().CheckStart(start.GetStartRollout(), "ann"); (err == nil) != allowed {
			t.Errorf("%s: %v", refs, err)
		}
	}
}

// TestSignatures_NeverStaged: from feature level 3, a signature goes to all groups at once, also one that was pushed
// before.
func TestSignatures_NeverStaged(t *testing.T) {
	t.Parallel()
	s := newStage()
	s.run(t, "hq found e1")
	s.run(t, "hq policy p:staged:app")
	old, fresh := catalog.SignatureTags(digest("A"))[0], catalog.SignatureTags(digest("B"))[0]
	s.run(t, "hq publish app:"+old+" S signed=T")
	shows := func(tag string) string { return s.run(t, "hq views app:"+tag+" hq hq/a") }
	if got := shows(old); got != "hq S, hq/a nothing\n" {
		t.Errorf("before: %s", got)
	}
	publish := func(tag, word string) error {
		rec, _ := s.machine("hq").Snapshot().Get(catalog.Ref{Repository: "app", Tag: tag})
		c := publishChange("app:"+tag, word, s.machine("hq").Snapshot().Position().Revision+1, rec.GetRevision())
		return s.atNewest(t, c)
	}
	for _, x := range [][2]string{{old, "S"}, {fresh, "S"}, {"v1", "A"}} {
		if err := publish(x[0], x[1]); err != nil {
			t.Fatal(err)
		}
	}
	if a, b, c := shows(old), shows(fresh), s.run(t, "hq views app:v1 hq/a"); a != "hq S, hq/a S\n" || b != a || c != "hq/a nothing\n" {
		t.Errorf("old %s new %s image %s", a, b, c)
	}
	if err := publish(old, "S"); err == nil {
		t.Error("a repeated publish changes something")
	}
}

// TestStartRollout_ManyRefs: the largest promotion fits into an entry of the log and into a snapshot. Before feature
// level 3, fewer refs move together, and a dry run says so, too.
func TestStartRollout_ManyRefs(t *testing.T) {
	t.Parallel()
	const refs, groups = 256, 256
	s := newStage()
	s.run(t, "hq found e1")
	var names, staged, delivered []string
	for i := range groups {
		g := fmt.Sprintf("hq/province-%d/city", i)
		names, staged, delivered = append(names, g), append(staged, g+"=staged"), append(delivered, g+"=delivered@a+b")
	}
	words := []string{"r1", "one(" + strings.Join(names, ",") + ";max=1000)", "all"}
	for i := range refs {
		words = append(words, fmt.Sprintf("app%d:v=A", i))
	}
	start := s.start(t, words)
	for _, it := range start.GetStartRollout().Rollout.Items { // names as long as they may be
		it.Repository += strings.Repeat("/"+strings.Repeat("r", 60), 4)
		it.SourceRepository = it.Repository
	}
	if n := proto.Size(start); n > 1<<20 {
		t.Errorf("the change has %d bytes", n)
	}
	dry := s.machine("hq").Snapshot().CheckStart(start.GetStartRollout(), "ann")
	if out := s.apply(s.machine("hq"), start); !strings.Contains(out, "256 refs: 1 to 32 move together") || dry == nil {
		t.Errorf("%s; dry run: %v", out, dry)
	}
	if err := s.atNewest(t, start); err != nil {
		t.Fatal(err)
	}
	for _, states := range [][]string{staged, delivered} {
		if err := s.atNewest(t, s.observe(t, s.machine("hq").Snapshot().Rollout("r1"), append([]string{"r1"}, states...))); err != nil {
			t.Fatal(err)
		}
	}
	var saved bytes.Buffer
	if _, err := s.machine("hq").Snapshot().WriteTo(&saved); err != nil {
		t.Fatal(err)
	}
	m, err := catalog.Restore(&saved)
	if err != nil {
		t.Fatal(err)
	}
	if r := m.Snapshot().Rollout("r1"); r.GetPhase() != catalog.RolloutSucceeded || len(r.GetItems()) != refs {
		t.Errorf("%s with %d refs", r.GetPhase(), len(r.GetItems()))
	}
	one := s.start(t, append(words, "more:v=A"))
	if err := s.atNewest(t, one); err == nil || !strings.Contains(err.Error(), "257 refs: 1 to 256 move together") {
		t.Error(err)
	}
}

// TestFixes: what groups had before a release that was rolled back is no fix of it.
func TestFixes(t *testing.T) {
	t.Parallel()
	item := func(repository, target string) *catalogv1.RolloutItem {
		return &catalogv1.RolloutItem{Repository: repository, Tag: "live", Target: &catalogv1.Descriptor{Digest: target}}
	}
	back := &catalogv1.Rollout{Items: []*catalogv1.RolloutItem{item("web", "web2"), item("api", "api2")},
		Groups: []*catalogv1.RolloutGroup{{Group: "hq/a", Before: []string{"web1", "api1"}}}}
	for web, want := range map[string]bool{"web1": false, "web2": false, "web3": true} {
		if got := catalog.Fixes([]*catalogv1.RolloutItem{item("web", web), item("api", "api2")}, back); got != want {
			t.Errorf("%s and api2 fix web2 and api2: %t", web, got)
		}
	}
}
