package agent

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestRollout_NewTag: the advice after a refused rollback never names the image of the rollout itself, which headquarters
// shows since its push. It names the tags that can be removed, but not those of other products.
func TestRollout_NewTag(t *testing.T) { inWorld(t, testRolloutNewTag) }

func testRolloutNewTag(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq := releasing{tree["hq"], tree["hq"].admin}
	hq.setStagedPolicy("prod/**")
	refs := []string{"prod/cache:1", "prod/db:1", "prod/web:1"}
	for _, ref := range refs {
		hq.push(ref)
		tree["hq/gd"].waitRefState(ref, "held")
	}
	hq.promote("r1", refs, sameRef, "hq", "hq/gd")
	hq.waitPhase("r1", catalog.RolloutSucceeded)
	other := hq.rolloutOf("r2", refs[:2], sameRef, "hq", "hq/gd")
	other.Items, other.Unchanged = other.Items[:1], other.Items[1:]
	hq.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: other}}})
	hq.waitPhase("r2", catalog.RolloutSucceeded)
	final := proto.CloneOf(hq.Node.Catalog().Rollout("r1"))
	final.Settled = true // as after a hundred others
	if why := hq.Node.Catalog().WhyFinal(final); !strings.HasSuffix(why, "that ended; remove what was new with 'fanoutctl unpublish': prod/web:1") {
		t.Error(why)
	}
}

// TestPromote_Fix: after a rollback of several images, a promotion with a fixed one asks nothing about the others, also if all groups
// have the fixed one already. A policy accepts it.
func TestPromote_Fix(t *testing.T) { inWorld(t, testPromoteFix) }

func testPromoteFix(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq := releasing{tree["hq"], tree["hq"].admin}
	hq.setStagedPolicy("prod/**")
	for _, ref := range []string{"prod/web:1", "prod/api:1", "prod/api:2"} {
		hq.push(ref)
		tree["hq/gd"].waitRefState(ref, "held")
	}
	hq.promote("r1", []string{"prod/web:1", "prod/api:1"}, sameRef, "hq/gd")
	hq.waitPhase("r1", catalog.RolloutSucceeded)
	hq.steer("r1", catalog.SteerRollback)
	hq.waitPhase("r1", catalog.RolloutRolledBack)
	for api, want := range map[string]int{"prod/api:1": 2, "prod/api:2": 0} {
		r, err := hq.s.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{"prod/web:1", api}, DryRun: true})
		if err != nil || len(r.GetRolledBack()) != want || strings.Contains(strings.Join(r.GetWarnings(), "\n"), "rolled back") != (want > 0) {
			t.Errorf("with %s: %v, %v", api, r, err)
		}
		all := strings.Join(r.GetWarnings(), "\n")
		if want > 0 && (strings.Count(all, "rolled back") != 1 || !strings.Contains(all, "prod/web:1, prod/api:1: these images were rolled back by ")) {
			t.Errorf("want one warning for both images: %s", all)
		}
	}
	fixed, err := hq.s.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{"prod/api:2"}})
	must(t, err)
	hq.waitPhase(fixed.GetRollout().GetId(), catalog.RolloutSucceeded)
	hq.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_SetPolicies{SetPolicies: &catalogv1.SetPolicies{Policies: []*catalogv1.Policy{{
		Name: "releases", Repositories: []string{"prod/**"}, Delivery: catalog.DeliveryStaged, RolledBack: catalog.RolledBackRefuse}}}}})
	for api, accepted := range map[string]bool{"prod/api:1": false, "prod/api:2": true} {
		r, err := hq.s.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{"prod/web:1", api}, DryRun: true})
		if (err == nil) != accepted || len(r.GetRolledBack()) > 0 {
			t.Errorf("the fix is everywhere, with %s: %v, %v", api, r, err)
		}
	}
}

// TestPromote_Versions: before a rollout, its images are described as they name themselves, and it is said if they are
// older than what is shown.
func TestPromote_Versions(t *testing.T) { inWorld(t, testPromoteVersions) }

func testPromoteVersions(t *testing.T) {
	hq := newReleasing(t)
	day := time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC)
	old := hq.pushVersion("app/web:1.9.3", "1.9.3", day.AddDate(0, 0, 9)) // a fix of an old version, built later
	now := hq.pushVersion("app/web:stable", "2.0.0", day)
	look := func(ref, as string) *adminv1.StartRolloutResponse {
		r, err := hq.s.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{ref}, As: as, DryRun: true})
		if err != nil || len(r.GetVersions()) != 1 || len(r.GetVersions()[0].GetNow()) != 1 {
			t.Fatalf("%s: %v, %v", ref, r, err)
		}
		return r
	}
	r := look("app/web:1.9.3", "stable")
	to, shown := r.GetVersions()[0].GetTo(), r.GetVersions()[0].GetNow()[0]
	if to.GetDigest() != old || to.GetVersion() != "1.9.3" || !to.GetCreated().AsTime().Equal(day.AddDate(0, 0, 9)) ||
		shown.GetImage().GetDigest() != now || shown.GetImage().GetVersion() != "2.0.0" || shown.GetTag() != "" || !shown.GetBackwards() {
		t.Errorf("%v", r.GetVersions())
	}
	if w := strings.Join(r.GetWarnings(), "\n"); !strings.Contains(w, "older images: app/web:stable from 2.0.0 to 1.9.3") {
		t.Errorf("warnings: %s", w)
	}
	hq.setStagedPolicy("line/**")
	hq.pushVersion("line/api:1.0", "1.0", day)
	hq.pushVersion("line/api:1.1", "1.1", day.AddDate(0, 0, 1))
	if r := look("line/api:1.0", "live"); r.GetVersions()[0].GetNow()[0].GetImage().GetDigest() != "" || len(r.GetWarnings()) > 0 {
		t.Errorf("the first release, after two pushes: %v", r)
	}
	if r := look("app/web:stable", "2.0.0"); r.GetVersions()[0].GetNow()[0].GetBackwards() || r.GetVersions()[0].GetNow()[0].GetTag() == "" || len(r.GetWarnings()) > 0 {
		t.Errorf("a new tag: %v", r)
	}
}

// TestPromote_RefusedByGate: an image that a gate refused is not promoted again by accident: a dry run warns, and why
// advises to push a fixed one, also for groups that the rollout did not reach.
func TestPromote_RefusedByGate(t *testing.T) { inWorld(t, testPromoteRefusedByGate) }

func testPromoteRefusedByGate(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq := tree["hq"]
	s := hq.admin
	hq.setStagedPolicy("prod/**")
	hq.push("prod/web:1")
	tree["hq/gd"].waitRefState("prod/web:1", "held")
	for _, when := range []string{"before", "after"} {
		req := &adminv1.StartRolloutRequest{Refs: []string{"prod/web:1"}, Plan: []byte("apiVersion: fanout/v1\nkind: Plan\nmetadata: {name: p}\nspec:\n  waves:\n" +
			"  - {name: first, groups: [hq], onFailure: abort, gates: {" + when + ": [approval: {}]}}\n  - {name: all, groups: ['**']}\n")}
		r, err := s.StartRollout(t.Context(), req)
		must(t, err)
		id := r.GetRollout().GetId()
		eventually(t, "it waits for the approval", func() error {
			if r := hq.Node.Catalog().Rollout(id); r.GetPhase() != catalog.RolloutAwaitingApproval {
				return fmt.Errorf("%v", r)
			}
			return nil
		})
		hq.steer(id, catalog.SteerReject)
		eventually(t, "the answer names the gate", func() error {
			w := hq.why("prod/web:1", "s1")
			if !strings.Contains(w.GetAnswer(), "refused by a gate of wave first (rejected by") || !strings.HasPrefix(w.GetMend(), "push a fixed image") {
				return fmt.Errorf("%s: %v", when, w)
			}
			return nil
		})
		req.DryRun = true
		dry, err := s.StartRollout(t.Context(), req)
		if err != nil || len(dry.GetRolledBack()) != 1 || !dry.GetRolledBack()[0].GetRefused() ||
			!strings.Contains(strings.Join(dry.GetWarnings(), "\n"), "prod/web:1: this image was refused by a gate") {
			t.Errorf("%s: %v, %v", when, dry, err)
		}
	}
}

// TestPromote_RolledBack: nobody is told to promote an image that was rolled back: not while the registry of headquarters hangs,
// not by where, and not after an undo. A success in a lab changes nothing.
func TestPromote_RolledBack(t *testing.T) { inWorld(t, testPromoteRolledBack) }

func testPromoteRolledBack(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd", "hq/lab")
	hq := releasing{tree["hq"], tree["hq"].admin}
	hq.setStagedPolicy("prod/**")
	hq.push("prod/web:1")
	for _, group := range []string{"hq/gd", "hq/lab"} {
		tree[group].waitRefState("prod/web:1", "held")
	}
	hq.promote("r1", []string{"prod/web:1"}, sameRef, "hq/gd", "hq/lab")
	hq.waitPhase("r1", catalog.RolloutSucceeded)
	hq.steer("r1", catalog.SteerRollback)
	hq.waitPhase("r1", catalog.RolloutRolledBack)
	plans := hq.s.Planner
	plans.Look = func(context.Context, string, catalog.Ref, string) (*adminv1.PublishResponse, error) {
		return nil, status.Error(codes.DeadlineExceeded, "it hangs")
	}
	if _, _, err := plans.Items(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{"prod/web:1"}}, "ann"); err == nil ||
		!strings.Contains(err.Error(), "what was published before was rolled back by") || strings.Contains(err.Error(), "@sha256") {
		t.Errorf("while the registry hangs: %v", err)
	}
	hq.promote("r2", []string{"prod/web:1"}, sameRef, "hq/lab")
	hq.waitPhase("r2", catalog.RolloutSucceeded)
	eventually(t, "where and why advise to push a fixed image", func() error {
		where, err := hq.whereIs("prod/web:1")
		if text := whereText(where); err != nil || !strings.Contains(text, "push a fixed image") || strings.Contains(text, "promote prod/web:1") {
			return fmt.Errorf("%s, %v", text, err)
		}
		if w := hq.why("prod/web:1", tree["hq/gd"].Config.Site); !strings.HasPrefix(w.GetMend(), "push a fixed image") {
			return fmt.Errorf("%v", w)
		}
		return nil
	})
	if _, err := hq.s.Unpublish(t.Context(), &adminv1.UnpublishRequest{Ref: "prod/web:1"}); err != nil {
		t.Fatal(err)
	}
	if back, err := hq.s.Undo(t.Context(), &adminv1.UndoRequest{Ref: "prod/web:1"}); err != nil || back.GetRolledBack().GetRollout() != "r1" {
		t.Errorf("after an undo: %v, %v", back, err)
	}
}

// TestPromote_Unchanged: what all groups show already stays free, so another product with the same image can be promoted at the
// same time, and each can be rolled back. A promotion that changes nothing starts nothing: another rollout would take the way
// back from the first one.
func TestPromote_Unchanged(t *testing.T) { inWorld(t, testPromoteUnchanged) }

func testPromoteUnchanged(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq := releasing{tree["hq"], tree["hq"].admin}
	hq.setStagedPolicy("prod/**")
	for _, ref := range []string{"prod/cache:1", "prod/web:1", "prod/pay:1"} {
		hq.push(ref)
		tree["hq/gd"].waitRefState(ref, "held")
	}
	start := func(refs ...string) *adminv1.StartRolloutResponse {
		t.Helper()
		r, err := hq.s.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: refs})
		must(t, err)
		hq.waitPhase(r.GetRollout().GetId(), catalog.RolloutSucceeded)
		return r
	}
	first := start("prod/cache:1")
	if again := start("prod/cache:1"); !again.GetExisting() || again.GetRollout().GetId() != first.GetRollout().GetId() {
		t.Errorf("the same image again: %v", again)
	}
	shop := start("prod/web:1", "prod/cache:1").GetRollout()
	bank := start("prod/pay:1", "prod/cache:1").GetRollout()
	for _, r := range []*catalogv1.Rollout{shop, bank} {
		if len(r.GetItems()) != 1 || len(r.GetUnchanged()) != 1 || r.GetUnchanged()[0].GetRepository() != "prod/cache" {
			t.Errorf("%v", r)
		}
	}
	all := start("prod/web:1", "prod/pay:1")
	if !all.GetExisting() || all.GetRollout().GetId() != bank.GetId() ||
		len(all.GetVersions()) != 2 || all.GetVersions()[0].GetRef() != "prod/web:1" {
		t.Errorf("what two rollouts brought: %v", all)
	}
	if _, err := hq.s.SteerRollout(t.Context(), &adminv1.SteerRolloutRequest{Id: first.GetRollout().GetId(), Verb: catalog.SteerRollback}); err == nil ||
		!strings.Contains(err.Error(), " needs the same images: roll that one back first") {
		t.Errorf("the common image: %v", err)
	}
	for _, id := range []string{shop.GetId(), bank.GetId(), first.GetRollout().GetId()} {
		hq.steer(id, catalog.SteerRollback)
		hq.waitPhase(id, catalog.RolloutRolledBack)
	}
}

// TestPromote_VersionsWithoutLabels: images that don't name their version are known by the tags from which they were
// promoted, also what a tag such as live shows now.
func TestPromote_VersionsWithoutLabels(t *testing.T) { inWorld(t, testPromoteVersionsWithoutLabels) }

func testPromoteVersionsWithoutLabels(t *testing.T) {
	hq := newReleasing(t)
	for _, tag := range []string{"2.4.0", "2.4.1"} {
		hq.push("app/web:" + tag)
	}
	as := func(r *adminv1.StartRolloutRequest) { r.As = "live" }
	first, err := hq.apply("2.4.1", "1", as)
	must(t, err)
	hq.steer(first.GetRollout().GetId(), catalog.SteerApprove)
	hq.waitPhase(first.GetRollout().GetId(), catalog.RolloutSucceeded)
	r, err := hq.apply("2.4.0", "0", func(r *adminv1.StartRolloutRequest) { as(r); r.DryRun = true })
	if err != nil || len(r.GetVersions()) != 1 || len(r.GetVersions()[0].GetNow()) != 1 {
		t.Fatalf("%v, %v", r, err)
	}
	v := r.GetVersions()[0]
	if now := v.GetNow()[0]; v.GetTo().GetVersion() != "2.4.0" || now.GetImage().GetVersion() != "2.4.1" || !now.GetBackwards() {
		t.Errorf("%v", v)
	}
}

// TestPromote_AheadOfWave: the preview warns if a push has moved a live tag at headquarters before its wave.
func TestPromote_AheadOfWave(t *testing.T) { inWorld(t, testPromoteAheadOfWave) }

func testPromoteAheadOfWave(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq := releasing{tree["hq"], tree["hq"].admin}
	hq.setStagedPolicy("prod/**")
	push := func(ref string) {
		hq.push(ref)
		tree["hq/gd"].waitRefState(ref, "held")
	}
	check := func(ref, as, first string, want bool) {
		t.Helper()
		plan := "apiVersion: fanout/v1\nkind: Plan\nmetadata: {name: canary}\n" +
			"spec: {waves: [{name: first, groups: [" + first + "]}, {name: all, groups: ['**']}]}"
		r, err := hq.s.StartRollout(t.Context(),
			&adminv1.StartRolloutRequest{Refs: []string{ref}, As: as, Plan: []byte(plan), DryRun: true})
		must(t, err)
		if warned := strings.Contains(strings.Join(r.GetWarnings(), " "), "already moved prod/web:live"); warned != want {
			t.Errorf("%s with %s first: %q", ref, first, r.GetWarnings())
		}
	}
	push("prod/web:live")
	check("prod/web:live", "", "hq/gd", false)
	hq.promote("r1", []string{"prod/web:live"}, sameRef, "hq", "hq/gd")
	hq.waitPhase("r1", catalog.RolloutSucceeded)

	push("prod/web:2")
	check("prod/web:2", "live", "hq/gd", false)
	push("prod/web:live")
	check("prod/web:live", "", "hq/gd", true)
	check("prod/web:live", "", "hq", false)
}
