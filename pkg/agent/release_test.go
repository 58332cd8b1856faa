package agent

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestRelease: a release file starts a rollout once. Another file of the same product is a new release, which replaces
// a running one only when asked, also if they have no ref in common. An old file does not come back by itself.
func TestRelease(t *testing.T) { inWorld(t, testRelease) }

func testRelease(t *testing.T) {
	hq := newReleasing(t)
	for _, ref := range []string{"app/web:1.0.0", "app/api:1.0.0", "app/web:2.0.0", "app/old:0.9"} {
		hq.pushVersion(ref, "", time.Time{})
	}
	first, err := hq.apply("1.0.0", "1", nil)
	if err != nil || len(first.GetRollout().GetItems()) != 2 || first.GetRollout().GetRelease().GetVersion() != "1.0.0" {
		t.Fatalf("the first release: %v, %v", first, err)
	}
	if w := strings.Join(first.GetWarnings(), "\n"); !strings.Contains(w, "leaves out app/old, without a tag 1.0.0") {
		t.Errorf("warnings: %s", w)
	}
	again, err := hq.apply("1.0.0", "1", nil)
	if err != nil || !again.GetExisting() || again.GetRollout().GetId() != first.GetRollout().GetId() {
		t.Errorf("the same file: %v, %v", again, err)
	}
	for _, dry := range []bool{true, false} {
		if _, err := hq.apply("2.0.0", "2", func(r *adminv1.StartRolloutRequest) { r.DryRun = dry }); status.Code(err) != codes.FailedPrecondition ||
			!strings.Contains(err.Error(), "shop 1.0.0 is under way") {
			t.Errorf("another file meanwhile, dry run %v: %v", dry, err)
		}
	}
	second, err := hq.apply("2.0.0", "2", func(r *adminv1.StartRolloutRequest) { r.Supersede = true })
	if err != nil || len(second.GetRollout().GetItems()) != 1 {
		t.Fatalf("the second release: %v, %v", second, err)
	}
	if r := hq.Node.Catalog().Rollout(first.GetRollout().GetId()); r.GetPhase() != catalog.RolloutAborted {
		t.Errorf("the first rollout is %s", r.GetPhase())
	}
	if _, err := hq.apply("1.0.0", "1", nil); status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "--again") {
		t.Errorf("the old file: %v", err)
	}
	third, err := hq.apply("1.0.0", "1", func(r *adminv1.StartRolloutRequest) { r.Again, r.Supersede = true, true })
	if err != nil || third.GetExisting() || third.GetRollout().GetId() == first.GetRollout().GetId() {
		t.Errorf("the old file again: %v, %v", third, err)
	}
	if _, err := hq.apply("3.0.0", "3", func(r *adminv1.StartRolloutRequest) { r.Supersede = true }); status.Code(err) != codes.NotFound || !strings.Contains(err.Error(), "none has the tag 3.0.0") {
		t.Errorf("a tag that nothing has: %v", err)
	}
	if _, err := hq.apply("2.0.0", "4", func(r *adminv1.StartRolloutRequest) { r.StoredPlan, r.Supersede = "nights", true }); status.Code(err) != codes.NotFound {
		t.Errorf("a plan that is not stored: %v", err)
	}
}

// TestRelease_AtOnce: several pipelines that apply the same file start one rollout, although each may replace others. A ref
// of its own in the file replaces what a pattern finds in its repository.
func TestRelease_AtOnce(t *testing.T) { inWorld(t, testReleaseAtOnce) }

func testReleaseAtOnce(t *testing.T) {
	hq := newReleasing(t)
	for _, ref := range []string{"app/web:1.0.0", "app/api:1.0.0", "app/api:0.9.0"} {
		hq.pushVersion(ref, "", time.Time{})
	}
	ids := make(chan string, 8)
	for range cap(ids) {
		go func() {
			r, err := hq.apply("1.0.0", "1", func(r *adminv1.StartRolloutRequest) {
				r.Refs, r.As, r.Supersede = append(r.Refs, "app/api:0.9.0"), "live", true
			})
			if err != nil {
				t.Error(err)
			}
			ids <- r.GetRollout().GetId()
		}()
	}
	first := <-ids
	for range cap(ids) - 1 {
		if id := <-ids; id != first {
			t.Errorf("both %s and %s were started", first, id)
		}
	}
	var got []string
	for _, it := range hq.Node.Catalog().Rollout(first).GetItems() {
		got = append(got, it.GetRepository()+":"+it.GetSourceTag())
	}
	slices.Sort(got)
	if strings.Join(got, " ") != "app/api:0.9.0 app/web:1.0.0" {
		t.Errorf("it has %v", got)
	}
}

// TestRollout_Archived: a rollout that is archived can't go back, and the answer says what to promote instead.
func TestRollout_Archived(t *testing.T) { inWorld(t, testRolloutArchived) }

func testRolloutArchived(t *testing.T) {
	hq := newReleasing(t)
	for i := range 14 {
		ref, id := fmt.Sprint("app/web:", i), fmt.Sprint("r", i+1)
		hq.pushVersion(ref, "", time.Time{})
		hq.promote(id, []string{ref}, func(string) string { return "app/web:live" }, "hq")
		hq.waitPhase(id, catalog.RolloutSucceeded)
	}
	second := hq.Node.Catalog().Rollout("r2")
	packed, err := catalog.Archive(second)
	must(t, err)
	hq.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_ArchiveRollout{ArchiveRollout: &catalogv1.ArchiveRollout{Rollout: packed}}})
	for verb, want := range map[string]string{
		catalog.SteerRollback: "promote what was shown before instead: app/web:live@" + second.GetGroups()[0].GetBefore()[0],
		catalog.SteerResume:   "rollout r2 has ended: it is succeeded",
	} {
		if _, err := hq.s.SteerRollout(t.Context(), &adminv1.SteerRolloutRequest{Id: "r2", Verb: verb}); status.Code(err) != codes.FailedPrecondition ||
			!strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %s", verb, err, want)
		}
	}
	before := "app/web:live@" + second.GetGroups()[0].GetBefore()[0]
	if _, err := hq.s.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{before}, DryRun: true}); err != nil {
		t.Errorf("what it advises: %v", err)
	}
}

// TestRelease_OtherVersion: a release names the version that it replaces, also if they have no tag in common, and that
// one ends as the user says. The comparison of a release with its own rollout replaces nothing.
func TestRelease_OtherVersion(t *testing.T) { inWorld(t, testReleaseOtherVersion) }

func testReleaseOtherVersion(t *testing.T) {
	hq := newReleasing(t)
	plan := "apiVersion: fanout/v1\nkind: Plan\nmetadata: {name: half}\nspec:\n  waves:\n  - {name: all, groups: [hq], gates: {after: [approval: {}]}}\n"
	if _, err := hq.s.SetPlan(t.Context(), &adminv1.SetPlanRequest{File: []byte(plan)}); err != nil {
		t.Fatal(err)
	}
	for _, ref := range []string{"app/api:1.0.0", "app/web:1.0.0", "app/web:2.0.0"} {
		hq.pushVersion(ref, "", time.Time{})
	}
	first, err := hq.apply("1.0.0", "1", func(r *adminv1.StartRolloutRequest) { r.StoredPlan = "half" })
	must(t, err)
	id := first.GetRollout().GetId()
	eventually(t, "the group has the first version", func() error {
		if p := hq.Node.Catalog().Rollout(id).GetPhase(); p != catalog.RolloutAwaitingApproval {
			return fmt.Errorf("the rollout is %s", p)
		}
		return nil
	})
	look := func(version, sum string) *adminv1.StartRolloutResponse {
		t.Helper()
		r, err := hq.apply(version, sum, func(r *adminv1.StartRolloutRequest) { r.DryRun, r.Supersede = true, true })
		must(t, err)
		return r
	}
	if own := look("1.0.0", "1"); !own.GetExisting() || len(own.GetSuperseded())+len(own.GetWarnings()) > 0 {
		t.Errorf("its own rollout: %v", own)
	}
	if w := strings.Join(look("1.0.0", "3").GetWarnings(), "\n"); !strings.Contains(w, "with --supersede, this changed file ends rollout "+id) {
		t.Errorf("its own file, changed: %s", w)
	}
	next := look("2.0.0", "2")
	if s := next.GetSuperseded(); len(s) != 1 || s[0].GetId() != id || len(s[0].GetLeft()) != 2 || s[0].GetReleased() != 1 {
		t.Errorf("the next version: %v", s)
	}
	want := "with --supersede, this release ends rollout " + id + " (awaiting-approval, wave 1 of 1 all) of shop 1.0.0, which "
	if w := strings.Join(next.GetWarnings(), "\n"); !strings.Contains(w, want) || !strings.Contains(w, "to undo them, --others rollback") {
		t.Errorf("warnings: %s", w)
	}
	if _, err := hq.apply("2.0.0", "2", func(r *adminv1.StartRolloutRequest) { r.Supersede, r.Others = true, catalog.OthersRollback }); err != nil {
		t.Fatal(err)
	}
	if u := catalog.UndoneOf(hq.Node.Catalog().Rollout(id)); !strings.Contains(u.GetReason(), "replaced by shop 2.0.0") {
		t.Errorf("the first version was undone because of %v", u)
	}
}

// TestRelease_BackToTheOldFile: after a release was rolled back, the file of the one before has nothing to do, and the file
// that was rolled back does not start again by itself.
func TestRelease_BackToTheOldFile(t *testing.T) { inWorld(t, testReleaseBackToTheOldFile) }

func testReleaseBackToTheOldFile(t *testing.T) {
	hq := newReleasing(t)
	release := func(i int) string {
		version := fmt.Sprintf("2.4.%d", i)
		hq.pushVersion("app/web:"+version, "", time.Time{})
		r, err := hq.apply(version, fmt.Sprint(i), nil)
		must(t, err)
		id := r.GetRollout().GetId()
		hq.steer(id, catalog.SteerApprove)
		hq.waitPhase(id, catalog.RolloutSucceeded)
		return id
	}
	ids := []string{release(0), release(1)}
	if _, err := hq.apply("2.4.0", "0", nil); status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "roll back "+ids[1]) {
		t.Errorf("the old file: %v", err)
	}
	hq.steer(ids[1], catalog.SteerRollback)
	hq.waitPhase(ids[1], catalog.RolloutRolledBack)
	for i, phase := range []string{catalog.RolloutSucceeded, catalog.RolloutRolledBack} {
		for _, dry := range []bool{true, false} {
			r, err := hq.apply(fmt.Sprintf("2.4.%d", i), fmt.Sprint(i), func(r *adminv1.StartRolloutRequest) { r.DryRun = dry })
			if err != nil || !r.GetExisting() || r.GetRollout().GetId() != ids[i] || r.GetRollout().GetPhase() != phase {
				t.Errorf("2.4.%d, dry run %v: %v, %v", i, dry, r, err)
			}
		}
	}
	for _, i := range []int{2, 3} {
		ids = append(ids, release(i))
	}
	for i, want := range map[int]string{0: "; to go back to it, add --again", 2: "; to go back, roll back " + ids[3] + ", or add --again"} {
		if _, err := hq.apply(fmt.Sprintf("2.4.%d", i), fmt.Sprint(i), nil); err == nil || !strings.HasSuffix(err.Error(), want) {
			t.Errorf("2.4.%d after 2.4.3: %v", i, err)
		}
	}
}

// TestRelease_OfOthers: a publisher can't end the rollout of images that they may not publish: neither with a release
// file of the same product, nor with a rollout that has one ref in common.
func TestRelease_OfOthers(t *testing.T) { inWorld(t, testReleaseOfOthers) }

func testReleaseOfOthers(t *testing.T) {
	hq := newReleasing(t)
	for _, ref := range []string{"app/web:1.0.0", "base/os:1.0.0", "app/web:2.0.0"} {
		hq.pushVersion(ref, "", time.Time{})
	}
	both := func(r *adminv1.StartRolloutRequest) { r.Refs = []string{"app/web:1.0.0", "base/os:1.0.0"} }
	first, err := hq.apply("1.0.0", "1", both)
	must(t, err)
	if _, err := hq.s.SetAccess(t.Context(), &adminv1.SetAccessRequest{Access: &catalogv1.Access{Bindings: []*catalogv1.AccessBinding{
		{Role: "admin", Users: []string{"local", "oidc:alice"}}, {Role: "publisher", Users: []string{"oidc:ci"}, Repositories: []string{"app/**"}}}}}); err != nil {
		t.Fatal(err)
	}
	start := func(user string, req *adminv1.StartRolloutRequest) error {
		ctx := guard.WithLogin(t.Context(), &login.Person{Name: user, Expiry: time.Now().Add(time.Hour)})
		_, err := hq.newGuard(guard.Login).Invoke(ctx, adminv1.AdminService_StartRollout_FullMethodName, req,
			func(ctx context.Context, req any) (any, error) {
				return hq.s.StartRollout(ctx, req.(*adminv1.StartRolloutRequest))
			})
		return err
	}
	for name, req := range map[string]*adminv1.StartRolloutRequest{
		"the same product": {Refs: []string{"app/web:2.0.0"}, Release: &catalogv1.ReleaseFile{Name: "shop", Version: "2", Sha256: strings.Repeat("2", 64)}},
		"a common ref":     {Refs: []string{"app/web:1.0.0"}},
	} {
		req.StoredPlan, req.Supersede = "held", true
		if err := start("ci", req); status.Code(err) != codes.PermissionDenied ||
			!strings.Contains(err.Error(), "this would end rollout "+first.GetRollout().GetId()+": oidc:ci is not allowed to publish for repository base/os") {
			t.Errorf("%s: %v", name, err)
		}
		if r := hq.Node.Catalog().Rollout(first.GetRollout().GetId()); catalog.Ended(r) {
			t.Errorf("%s: the rollout is %s", name, r.GetPhase())
		}
	}
	if err := start("alice", &adminv1.StartRolloutRequest{Refs: []string{"app/web:1.0.0"}, StoredPlan: "held", Supersede: true}); err != nil {
		t.Errorf("an admin: %v", err)
	}
}

// TestRelease_OtherNotes: a release file with other notes is a new release. It moves nothing, and the one before it can still be
// rolled back.
func TestRelease_OtherNotes(t *testing.T) { inWorld(t, testReleaseOtherNotes) }

func testReleaseOtherNotes(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq := releasing{tree["hq"], tree["hq"].admin}
	hq.setStagedPolicy("prod/**")
	hq.push("prod/web:1")
	tree["hq/gd"].waitRefState("prod/web:1", "held")
	var ids []string
	for _, sum := range []string{"0", "1"} {
		r, err := hq.s.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{"prod/web:1"},
			Release: &catalogv1.ReleaseFile{Name: "shop", Version: "1", Sha256: strings.Repeat(sum, 64), Notes: sum}})
		must(t, err)
		ids = append(ids, r.GetRollout().GetId())
		hq.waitPhase(ids[len(ids)-1], catalog.RolloutSucceeded)
		again, err := hq.s.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{"prod/web:1"}, Again: true,
			Release: &catalogv1.ReleaseFile{Name: "shop", Version: "1", Sha256: strings.Repeat("0", 64)}})
		if err != nil || !again.GetExisting() || again.GetRollout().GetId() != ids[0] {
			t.Errorf("the first file again, which would change nothing: %v, %v", again, err)
		}
	}
	if _, err := hq.s.SteerRollout(t.Context(), &adminv1.SteerRolloutRequest{Id: ids[1], Verb: catalog.SteerRollback}); err == nil ||
		!strings.Contains(err.Error(), "roll back "+ids[0]+" instead") {
		t.Errorf("the release with other notes: %v", err)
	}
	hq.steer(ids[0], catalog.SteerRollback)
	hq.waitPhase(ids[0], catalog.RolloutRolledBack)
}

// TestWhy_InNoWave: a group that the plan leaves out waits for nothing, and people read how it gets the release.
func TestWhy_InNoWave(t *testing.T) { inWorld(t, testWhyInNoWave) }

func testWhyInNoWave(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq := releasing{live: tree["hq"]}
	hq.setStagedPolicy("prod/**")
	hq.push("prod/web:1")
	tree["hq/gd"].waitRefState("prod/web:1", "held")
	hq.promote("r1", []string{"prod/web:1"}, sameRef, "hq")
	hq.waitPhase("r1", catalog.RolloutSucceeded)
	eventually(t, "the answer names the plan", func() error {
		w := hq.why("prod/web:1", "s1")
		if !strings.Contains(w.GetAnswer(), "its group is in no wave of rollout r1") || !strings.HasPrefix(w.GetMend(), "add the group to a wave") {
			return fmt.Errorf("%v", w)
		}
		if left := hq.overview.GroupsWithoutWave(hq.Node.Catalog().Rollout("r1")); !slices.Equal(left, []string{"hq/gd"}) {
			return fmt.Errorf("the rollout leaves out %v", left)
		}
		return nil
	})
}

// TestWhy_Skipped: people read that a group was skipped, during the rollout and after it, and how it gets the release.
func TestWhy_Skipped(t *testing.T) { inWorld(t, testWhySkipped) }

func testWhySkipped(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq := releasing{live: tree["hq"]}
	hq.setStagedPolicy("prod/**")
	hq.push("prod/web:1")
	tree["hq/gd"].waitRefState("prod/web:1", "held")
	r := hq.rolloutOf("r1", []string{"prod/web:1"}, sameRef, "hq", "hq/gd")
	r.Plan.Waves[0].After = []*catalogv1.Gate{{Kind: &catalogv1.Gate_Approval{Approval: &catalogv1.Approval{}}}}
	hq.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: r}}})
	hq.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: &catalogv1.SteerRollout{
		Id: "r1", Verb: catalog.SteerSkip, Group: "hq/gd", Reason: "stocktaking"}}})
	says := func(fix string) {
		t.Helper()
		eventually(t, "the answer says that the group was skipped, and: "+fix, func() error {
			w := hq.why("prod/web:1", "s1")
			if !strings.Contains(w.GetAnswer(), "rollout r1 left out its group: stocktaking") || w.GetMend() != fix {
				return fmt.Errorf("%v", w)
			}
			where, err := hq.whereIs("prod/web:1")
			if text := whereText(where); err != nil || !strings.Contains(text, "rollout r1 left out its group") {
				return fmt.Errorf("%s, %v", text, err)
			}
			return nil
		})
	}
	says("run fanoutctl rollout retry r1 hq/gd")
	hq.waitPhase("r1", catalog.RolloutAwaitingApproval)
	hq.steer("r1", catalog.SteerApprove)
	hq.waitPhase("r1", catalog.RolloutSucceeded)
	says("run fanoutctl promote prod/web:1 --plan FILE, with the file of plan p")
}

// TestWhy_BehindAHotfix: while a hotfix of one ref waits for approval, people read that a province waits for it with the other ref of
// the release, too.
func TestWhy_BehindAHotfix(t *testing.T) { inWorld(t, testWhyBehindAHotfix) }

func testWhyBehindAHotfix(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq := releasing{live: tree["hq"]}
	hq.setStagedPolicy("prod/**")
	eventually(t, "headquarters has feature level 3", func() error {
		if level := hq.Node.Catalog().Level(); level < 3 {
			return fmt.Errorf("it has %d", level)
		}
		return nil
	})
	for _, ref := range []string{"prod/api:1", "prod/web:1", "prod/api:fix"} {
		hq.push(ref)
		tree["hq/gd"].waitRefState(ref, "held")
	}
	approval := []*catalogv1.Gate{{Kind: &catalogv1.Gate_Approval{Approval: &catalogv1.Approval{}}}}
	for _, r := range []*catalogv1.Rollout{
		hq.rolloutOf("release", []string{"prod/api:1", "prod/web:1"}, sameRef, "hq/gd"),
		hq.rolloutOf("hotfix", []string{"prod/api:fix"}, func(string) string { return "prod/api:1" }, "hq/gd"),
	} {
		r.Plan.Waves[0].Before = approval
		hq.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: r, Supersede: true,
			Others: catalog.OthersFinish}}})
	}
	hq.steer("release", catalog.SteerApprove)
	eventually(t, "the answer names the hotfix", func() error {
		w := hq.why("prod/web:1", "s1")
		if !strings.Contains(w.GetAnswer(), "it waits for rollout hotfix, which took over a part of rollout release, and is awaiting-approval") ||
			!strings.Contains(w.GetMend(), "rollout show hotfix") {
			return fmt.Errorf("%v", w)
		}
		return nil
	})
}

// TestRelease_NewRepository: a pattern finds a repository that headquarters' registry has and that no notification and no
// sweep has told the agent yet.
func TestRelease_NewRepository(t *testing.T) { inWorld(t, testReleaseNewRepository) }

func testReleaseNewRepository(t *testing.T) {
	h, g, _ := serveHarbor(t)
	hq := runTree(t, map[string]*gate{"hq": g}, "hq")["hq"]
	c := registryClient(t, registry.Config{Type: registry.TypeHarbor, URL: g.url, Username: h.Username(), Password: func() (string, error) { return h.Password(), nil }})
	registrytest.Push(t, c, "app/new", "1", registrytest.NewImage(1))
	registrytest.Push(t, c, "app/other", "2", registrytest.NewImage(2))
	r, err := hq.admin.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{"app/*:1"}, DryRun: true})
	if items := r.GetRollout().GetItems(); err != nil || len(items) != 1 || items[0].GetRepository() != "app/new" {
		t.Errorf("%v, %v", r, err)
	}
}
