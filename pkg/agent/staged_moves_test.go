package agent

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestStaged_TogetherOrNotAtAll: the tags of a rollout move together. If the registry refuses one of them,
// the other is moved back.
func TestStaged_TogetherOrNotAtAll(t *testing.T) { inWorld(t, testStagedTogetherOrNotAtAll) }

func testStagedTogetherOrNotAtAll(t *testing.T) {
	gdReg := newGate(t, embeddedRegistry(t))
	tree := runTree(t, map[string]*gate{"hq/gd": gdReg}, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	hq.setStagedPolicy("prod/**")
	refs := []string{"prod/api:1", "prod/web:1"}
	old := map[string]string{}
	for _, ref := range refs {
		old[ref] = hq.push(ref)
		gd.waitRefState(ref, "held", "waits for a promotion")
	}
	hq.promote("r1", refs, sameRef, "hq/gd")
	hq.proposeObservation("r1", "hq/gd", catalog.ObservedStaged)
	for _, ref := range refs {
		gd.waitServes(ref, old[ref])
		gd.waitRefState(ref, "")
	}
	hq.proposeObservation("r1", "hq/gd", catalog.ObservedDelivered)

	next := map[string]string{}
	for _, ref := range refs {
		next[ref] = hq.push(ref)
		gd.waitRefState(ref, "held", "waits for a promotion")
	}
	tagPut := func(r *http.Request) bool {
		return r.Method == http.MethodPut && r.URL.Path == "/v2/prod/web/manifests/1"
	}
	gdReg.takeWrites()
	gdReg.refuseRequests(tagPut)
	hq.promote("r2", refs, sameRef, "hq/gd")
	hq.proposeObservation("r2", "hq/gd", catalog.ObservedStaged)
	gd.waitRefState("prod/web:1", "failed", "quota")
	eventually(t, "prod/api:1 is restored", func() error {
		moved, back := 0, gd.servedDigest("prod/api:1")
		gdReg.mu.Lock()
		for _, w := range gdReg.written {
			if w == "PUT /v2/prod/api/manifests/1" {
				moved++
			}
		}
		gdReg.mu.Unlock()
		if moved == 1 || back != old["prod/api:1"] {
			return fmt.Errorf("it was pushed %d times, and shows %s", moved, back)
		}
		return nil
	})
	gdReg.refuseRequests(nil)
	for _, ref := range refs {
		gd.waitServes(ref, next[ref])
		gd.waitRefState(ref, "")
	}
	hq.proposeObservation("r2", "hq/gd", catalog.ObservedDelivered)

	// A rollback moves them together, too.
	gdReg.takeWrites()
	gdReg.refuseRequests(tagPut)
	hq.steer("r2", catalog.SteerRollback)
	gd.waitRefState("prod/web:1", "failed", "quota")
	gd.waitRefState("prod/api:1", "failed", "moves together with prod/web:1")
	gd.waitServes("prod/api:1", next["prod/api:1"])
	gdReg.refuseRequests(nil)
	for _, ref := range refs {
		gd.waitServes(ref, old[ref])
	}
}

// TestStaged_AfterATakeover: a site gets the release of a rollout only once it can also show the ref that a later
// rollout has taken over from it.
func TestStaged_AfterATakeover(t *testing.T) { inWorld(t, testStagedAfterATakeover) }

func testStagedAfterATakeover(t *testing.T) {
	gdReg := newGate(t, embeddedRegistry(t))
	tree := runTree(t, map[string]*gate{"hq/gd": gdReg}, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	hq.setStagedPolicy("prod/**")
	eventually(t, "headquarters has feature level 3", func() error {
		if level := hq.Node.Catalog().Level(); level < 3 {
			return fmt.Errorf("it has %d", level)
		}
		return nil
	})
	next := map[string]string{}
	for _, ref := range []string{"prod/api:1", "prod/web:1"} {
		next[ref] = hq.push(ref)
		gd.waitRefState(ref, "held", "waits for a promotion")
	}
	release := hq.rolloutOf("release", []string{"prod/api:1", "prod/web:1"}, sameRef, "hq/gd")
	release.Plan.Waves[0].Before = []*catalogv1.Gate{{Kind: &catalogv1.Gate_Approval{Approval: &catalogv1.Approval{}}}}
	hq.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: release}}})

	arrives := make(chan struct{})
	arrive := sync.OnceFunc(func() { close(arrives) })
	t.Cleanup(arrive)
	gdReg.refuseRequests(func(r *http.Request) bool {
		if r.Method != http.MethodGet && r.Method != http.MethodHead && strings.HasPrefix(r.URL.Path, "/v2/prod/api/") {
			<-arrives
		}
		return false
	})
	fix := hq.push("prod/api:fix")
	eventually(t, "the hotfix is published", func() error {
		if raw, _ := hq.desired.Record(refOf("prod/api:fix")); raw == nil {
			return errors.New("there is no record")
		}
		return nil
	})
	hotfix := hq.rolloutOf("hotfix", []string{"prod/api:fix"}, func(string) string { return "prod/api:1" }, "hq/gd")
	hq.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: hotfix, Supersede: true,
		Others: catalog.OthersFinish}}})
	hq.proposeObservation("hotfix", "hq/gd", catalog.ObservedStaged)
	hq.steer("release", catalog.SteerApprove)
	gd.waitRefState("prod/web:1", "waiting", "after the content of prod/api:1 has arrived")
	if got := gd.servedDigest("prod/web:1"); got != "" {
		t.Errorf("prod/web:1 shows %s without the hotfix", got)
	}
	arrive()
	gd.waitServes("prod/api:1", fix)
	gd.waitServes("prod/web:1", next["prod/web:1"])
}

// TestRollback_NewTagsTogether: a rollback deletes new tags together. If the registry refuses to delete
// one, the others are restored. If it can't delete single tags at all, only that tag stays, and the group
// fails with this reason.
func TestRollback_NewTagsTogether(t *testing.T) { inWorld(t, testRollbackNewTagsTogether) }

func testRollbackNewTagsTogether(t *testing.T) {
	gdReg := newGate(t, embeddedRegistry(t))
	tree := runTree(t, map[string]*gate{"hq/gd": gdReg}, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	hq.setStagedPolicy("prod/**")
	refs := []string{"prod/api:1", "prod/web:1"}
	is := map[string]string{}
	release := func(id string) {
		t.Helper()
		hq.promote(id, refs, sameRef, "hq/gd")
		for _, ref := range refs {
			gd.waitServes(ref, is[ref])
			gd.waitRefState(ref, "")
		}
		hq.proposeObservation(id, "hq/gd", catalog.ObservedDelivered)
	}
	for _, ref := range refs {
		is[ref] = hq.push(ref)
		gd.waitRefState(ref, "held", "waits for a promotion")
	}
	tagDelete := func(r *http.Request) bool {
		return r.Method == http.MethodDelete && r.URL.Path == "/v2/prod/web/manifests/1"
	}
	removed := func() (n int) {
		for _, w := range gdReg.takeWrites() {
			if w == "DELETE /v2/prod/api/manifests/1" {
				n++
			}
		}
		return n
	}
	release("r1")
	gdReg.takeWrites()
	gdReg.refuseRequests(tagDelete)
	hq.steer("r1", catalog.SteerRollback)
	gd.waitRefState("prod/web:1", "failed", "quota")
	gd.waitRefState("prod/api:1", "failed", "moves together with prod/web:1")
	gd.waitServes("prod/api:1", is["prod/api:1"])
	if n := removed(); n > 1 {
		t.Errorf("prod/api:1 was deleted %d times", n)
	}
	gdReg.refuseRequests(nil)
	for _, ref := range refs {
		gd.waitServes(ref, "")
		gd.waitRefState(ref, "held")
	}
	eventually(t, "the rollback ends", func() error {
		if p := hq.Node.Catalog().Rollout("r1").GetPhase(); p != catalog.RolloutRolledBack {
			return fmt.Errorf("it is %s", p)
		}
		return nil
	})

	release("r2")
	gdReg.mu.Lock()
	gdReg.refuse, gdReg.cannot = func(r *http.Request) bool {
		return r.Method == http.MethodDelete && strings.HasPrefix(r.URL.Path, "/v2/prod/web/manifests/")
	}, true
	gdReg.mu.Unlock()
	hq.steer("r2", catalog.SteerRollback)
	gd.waitServes("prod/api:1", "")
	gd.waitRefState("prod/api:1", "held")
	gd.waitRefState("prod/web:1", "failed", "cannot remove a tag alone")
	gd.waitServes("prod/web:1", is["prod/web:1"])
	eventually(t, "the group has failed", func() error {
		gd.retryFailed(hq, "prod/web:1")
		if g := hq.Node.Catalog().Rollout("r2").GetGroups()[0]; g.GetPhase() != catalog.GroupFailed {
			return fmt.Errorf("it is %s: %s", g.GetPhase(), g.GetReason())
		}
		return nil
	})
}
