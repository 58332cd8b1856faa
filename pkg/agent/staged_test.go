package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestStaged_KeepTheNewest: pushes that nobody has promoted don't remove the tag that a group with subscribe.keep shows.
func TestStaged_KeepTheNewest(t *testing.T) { inWorld(t, testStagedKeepTheNewest) }

func testStagedKeepTheNewest(t *testing.T) {
	tree := runTreeWith(t, nil, map[string]string{"hq/gd": "subscribe: {keep: 1}\n"}, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	running := hq.push("prod/web:1")
	gd.waitServes("prod/web:1", running)
	hq.setStagedPolicy("prod/**")
	for _, ref := range []string{"prod/web:2", "prod/web:3"} {
		gd.waitHeld(ref, hq.push(ref))
	}
	gd.waitServes("prod/web:1", running)
}

// TestStaged_ContentAheadOfTags: with staged delivery, all sites get the content of a push, but only
// headquarters shows its tag. A rollout moves the tags group by group, and a rollback moves them back.
// Neither copies a blob.
func TestStaged_ContentAheadOfTags(t *testing.T) { inWorld(t, testStagedContentAheadOfTags) }

func testStagedContentAheadOfTags(t *testing.T) {
	sz := newGate(t, embeddedRegistry(t))
	tree := runTree(t, map[string]*gate{"hq/gd/sz": sz}, "hq", "hq/gd", "hq/gd/sz")
	hq, gd, city := tree["hq"], tree["hq/gd"], tree["hq/gd/sz"]
	hq.setStagedPolicy("prod/**")
	one := hq.push("prod/web:1")
	for _, l := range []*live{gd, city} {
		l.waitRefState("prod/web:1", "held", "waits for a promotion")
		l.waitHeld("prod/web:1", one)
		if d := l.servedDigest("prod/web:1"); d != "" {
			t.Fatalf("%s shows %s", l.Config.Group, d)
		}
	}
	hq.waitServes("prod/web:1", one)
	const advice = "with the role publisher, run fanoutctl promote prod/web:1, with --as TAG if your clusters pull another tag"
	eventually(t, "headquarters reports all sites", func() error {
		raw, _ := hq.desired.Record(refOf("prod/web:1"))
		sites := hq.overview.Where(refOf("prod/web:1"), raw).GetSites()
		for _, s := range sites {
			if want := map[bool]string{true: "", false: one}[s.GetGroup() == "hq"]; s.GetHeld() != want {
				return fmt.Errorf("%s holds %q", s.GetGroup(), s.GetHeld())
			}
			if want := map[bool]string{true: "delivered", false: "held"}[s.GetGroup() == "hq"]; s.GetState() != want {
				return fmt.Errorf("%s is reported as %s %s, want %s", s.GetSite(), s.GetState(), s.GetReason(), want)
			}
			if fix := s.GetTrouble().GetMend(); s.GetState() == "held" && fix != advice {
				return fmt.Errorf("%s: %s: the advice is to %s", s.GetSite(), s.GetReason(), fix)
			}
		}
		if len(sites) != 3 {
			return fmt.Errorf("%d sites", len(sites))
		}
		return nil
	})
	// Garbage collection deletes unused content, but not the content of holds.
	other := gd.push("else/where:1")
	hex := strings.TrimPrefix(other, "sha256:")
	blob := filepath.Join(gd.Config.Registry.Data, "data/docker/registry/v2/blobs/sha256", hex[:2], hex, "data")
	if _, err := os.Stat(blob); err != nil {
		t.Fatal(err)
	}
	must(t, gd.Registry.DeleteTag(context.Background(), "else/where", "1"))
	eventually(t, "garbage is collected", func() error {
		if _, err := os.Stat(blob); !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("%s is there: %v", other, err)
		}
		return nil
	})
	must(t, gd.checkComplete("prod/web", one))
	sz.takeWrites()
	hq.promote("r1", []string{"prod/web:1"}, sameRef, "hq/gd", "hq/gd/sz")
	hq.proposeObservation("r1", "hq/gd", catalog.ObservedStaged)
	gd.waitServes("prod/web:1", one)
	gd.waitRefState("prod/web:1", "")
	city.waitRefState("prod/web:1", "held", "waits for a wave of rollout r1")
	if d := city.servedDigest("prod/web:1"); d != "" {
		t.Fatalf("the city shows %s before its wave", d)
	}
	hq.proposeObservation("r1", "hq/gd", catalog.ObservedDelivered)
	hq.proposeObservation("r1", "hq/gd/sz", catalog.ObservedStaged)
	city.waitServes("prod/web:1", one)
	city.waitRefState("prod/web:1", "")
	hq.proposeObservation("r1", "hq/gd/sz", catalog.ObservedDelivered)
	if p := hq.Node.Catalog().Rollout("r1").GetPhase(); p != catalog.RolloutSucceeded {
		t.Fatalf("the rollout is %s", p)
	}
	// The tag was new, so a rollback deletes it.
	hq.steer("r1", "rollback")
	city.waitServes("prod/web:1", "")
	hq.proposeObservation("r1", "hq/gd/sz", catalog.ObservedDelivered)
	gd.waitServes("prod/web:1", "")
	city.waitHeld("prod/web:1", one)
	for _, wrote := range sz.takeWrites() {
		if strings.Contains(wrote, "/blobs/") {
			t.Errorf("a promotion or its rollback wrote a blob: %s", wrote)
		}
	}
	// A sweep keeps the holds, since they are still needed.
	must(t, city.sweeper.Holds.Reconcile(context.Background(), false))
	city.waitHeld("prod/web:1", one)
}

// TestStaged_WaitsQuietly: at headquarters, a tag waits for another one of its rollout, which fails. Meanwhile the agent
// does not ask the registry for it again and again.
func TestStaged_WaitsQuietly(t *testing.T) { inWorld(t, testStagedWaitsQuietly) }

func testStagedWaitsQuietly(t *testing.T) {
	g := newGate(t, embeddedRegistry(t))
	hq := runTree(t, map[string]*gate{"hq": g}, "hq")["hq"]
	hq.setStagedPolicy("prod/**")
	var asked atomic.Int64
	g.refuseRequests(func(r *http.Request) bool {
		if strings.HasPrefix(r.URL.Path, "/v2/prod/a/") {
			asked.Add(1)
		}
		return strings.HasPrefix(r.URL.Path, "/v2/prod/b/manifests/") && r.Method == http.MethodPut
	})
	refs := []string{"dev/a:1", "dev/b:1"}
	digest := hq.push(refs[0])
	hq.push(refs[1])
	eventually(t, "both are published", func() error {
		for _, ref := range refs {
			if _, ok := hq.Node.Catalog().Get(refOf(ref)); !ok {
				return errors.New(ref + " is not")
			}
		}
		return nil
	})
	hq.promote("r1", refs, func(ref string) string { return strings.Replace(ref, "dev", "prod", 1) }, "hq")
	hq.proposeObservation("r1", "hq", catalog.ObservedStaged)
	eventually(t, "the other tag fails several times", func() error {
		hq.retryFailed(hq, "prod/b:1")
		if n := hq.refs.Pending(refOf("prod/b:1")).GetAttempts(); n < 5 {
			return fmt.Errorf("%d times", n)
		}
		return nil
	})
	if n := asked.Load(); n > 100 {
		t.Errorf("%d requests for a tag that waits", n)
	}
	g.refuseRequests(nil)
	hq.retryFailed(hq, "prod/b:1")
	hq.waitServes("prod/a:1", digest)
}

// TestStaged_ToAnotherRepository: if a site has the content in the source repository, it mounts it instead
// of copying it. A signature beside the image comes along.
func TestStaged_ToAnotherRepository(t *testing.T) { inWorld(t, testStagedToAnotherRepository) }

func testStagedToAnotherRepository(t *testing.T) {
	gdReg := newGate(t, embeddedRegistry(t))
	tree := runTree(t, map[string]*gate{"hq/gd": gdReg}, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	digest := hq.push("test/web:1")
	gd.waitServes("test/web:1", digest)
	gd.waitRefState("test/web:1", "")
	signature := ":" + catalog.SignatureTags(digest)[0]
	signed := hq.push("test/web" + signature)
	gd.waitServes("test/web"+signature, signed)
	gdReg.takeWrites()
	hq.promote("r1", []string{"test/web:1"}, func(string) string { return "prod/web:stable" }, "hq/gd")
	gd.waitRefState("prod/web:stable", "held", "waits for a wave of rollout r1")
	gd.waitServes("prod/web"+signature, signed)
	hq.proposeObservation("r1", "hq/gd", catalog.ObservedStaged)
	gd.waitServes("prod/web:stable", digest)
	for _, w := range gdReg.takeWrites() {
		if strings.HasPrefix(w, "PATCH ") || strings.HasPrefix(w, "PUT ") && strings.Contains(w, "/blobs/") {
			t.Errorf("content was uploaded again: %s", w)
		}
	}
	if hq.servedDigest("prod/web:stable") != "" {
		t.Error("headquarters shows what was released to a province")
	}
	hq.waitRefState("prod/web:stable", "held", "waits for a wave of rollout r1")
	for _, l := range []*live{hq, gd} {
		all, _, _ := l.Events.Since(0)
		for _, ev := range all {
			if ev.GetType() == "Warning" && strings.HasPrefix(ev.GetRef(), "prod/") {
				t.Errorf("%s has a needless warning: %s %s", l.Config.Group, ev.GetReason(), ev.GetMessage())
			}
		}
	}
}

// TestRollback_AtTheSiteThatPushed: a rollback at headquarters restores the image that was pushed there
// before. The agent does not treat the promotion as a push.
func TestRollback_AtTheSiteThatPushed(t *testing.T) { inWorld(t, testRollbackAtTheSiteThatPushed) }

func testRollbackAtTheSiteThatPushed(t *testing.T) {
	hq := runTree(t, nil, "hq")["hq"]
	one, two := hq.push("app/web:1"), hq.push("app/web:2")
	eventually(t, "both are published", func() error {
		for _, ref := range []string{"app/web:1", "app/web:2"} {
			if _, rec := hq.desired.Record(refOf(ref)); rec == nil {
				return fmt.Errorf("%s is not", ref)
			}
		}
		return nil
	})
	hq.promote("r1", []string{"app/web:2"}, func(string) string { return "app/web:1" }, "hq")
	hq.proposeObservation("r1", "hq", catalog.ObservedStaged)
	hq.waitServes("app/web:1", two)
	hq.waitRefState("app/web:1", "")
	hq.proposeObservation("r1", "hq", catalog.ObservedDelivered)
	hq.steer("r1", "rollback")
	hq.waitServes("app/web:1", one)
	hq.proposeObservation("r1", "hq", catalog.ObservedDelivered)
	if p := hq.Node.Catalog().Rollout("r1").GetPhase(); p != catalog.RolloutRolledBack {
		t.Errorf("the rollout is %s", p)
	}
}

// TestRollouts_RetryActsAtOnce: a registry has refused for so long that the site waits for an hour. When a
// user retries the group, the site tries again at once.
func TestRollouts_RetryActsAtOnce(t *testing.T) { inWorld(t, testRolloutsRetryActsAtOnce) }

func testRolloutsRetryActsAtOnce(t *testing.T) {
	gdReg := newGate(t, embeddedRegistry(t))
	tree := runTree(t, map[string]*gate{"hq/gd": gdReg}, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	hq.setStagedPolicy("prod/**")
	digest := hq.push("prod/web:1")
	gd.waitRefState("prod/web:1", "held", "waits for a promotion")
	gdReg.refuseRequests(func(r *http.Request) bool {
		return r.Method == http.MethodPut && r.URL.Path == "/v2/prod/web/manifests/1"
	})
	hq.promote("r1", []string{"prod/web:1"}, sameRef, "hq/gd")
	eventually(t, "the group has failed", func() error {
		gd.retryFailed(hq, "prod/web:1")
		if g := hq.Node.Catalog().Rollout("r1").GetGroups()[0]; g.GetPhase() != catalog.GroupFailed {
			return fmt.Errorf("it is %s: %s", g.GetPhase(), g.GetReason())
		}
		return nil
	})
	gdReg.mu.Lock()
	gdReg.again = "3600"
	gdReg.mu.Unlock()
	eventually(t, "the site waits for an hour", func() error {
		gd.queue.Hurry()
		all, _ := gd.refs.AllPending()
		if p := all["prod/web:1"]; p.GetNextAttempt() == nil || time.Until(p.GetNextAttempt().AsTime()) < 30*time.Minute {
			return fmt.Errorf("it is reported as %v", p)
		}
		return nil
	})
	gdReg.refuseRequests(nil)
	hq.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: &catalogv1.SteerRollout{Id: "r1", Verb: catalog.SteerRetry, Group: "hq/gd"}}})
	gd.waitServes("prod/web:1", digest) // before the hour is over
}

// TestPushUnderRollout: a push to a ref that a rollout moves is not lost. It is published when the rollout
// has ended.
func TestPushUnderRollout(t *testing.T) { inWorld(t, testPushUnderRollout) }

func testPushUnderRollout(t *testing.T) {
	gdReg := newGate(t, embeddedRegistry(t))
	tree := runTree(t, map[string]*gate{"hq/gd": gdReg}, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	hq.setStagedPolicy("prod/**")
	gdReg.refuseRequests(func(r *http.Request) bool { // so that the rollout does not end before the push is checked
		return r.Method == http.MethodPut && r.URL.Path == "/v2/prod/web/manifests/1"
	})
	hq.push("prod/web:1")
	gd.waitRefState("prod/web:1", "held")
	hq.promote("r1", []string{"prod/web:1"}, sameRef, "hq/gd")
	two := hq.push("prod/web:1")
	hq.waitRefState("prod/web:1", "held", "under rollout r1")
	eventually(t, "the push is reported as one", func() error {
		all, _ := hq.refs.AllPending()
		if p := all["prod/web:1"]; !p.GetPushed() {
			return fmt.Errorf("it is reported as %v", p)
		}
		return nil
	})
	gdReg.refuseRequests(nil)
	hq.steer("r1", "abort")
	eventually(t, "the push is published", func() error {
		if _, rec := hq.desired.Record(refOf("prod/web:1")); rec.GetTarget().GetDigest() != two {
			return fmt.Errorf("the record shows %s, want %s", rec.GetTarget().GetDigest(), two)
		}
		return nil
	})
	hq.waitServes("prod/web:1", two)
	gd.waitHeld("prod/web:1", two)
}
