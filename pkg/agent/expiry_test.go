package agent

import (
	"errors"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/view"
)

func TestExpiry_SitesKeepWhatHeadquartersDeletes(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t,
			spec{name: "a", group: "hq", fake: true, extra: quickSweeps},
			spec{name: "b", group: "hq", fake: true, extra: quickSweeps},
			spec{name: "p", group: "hq/p", fake: true, extra: quickSweeps},
			spec{name: "c", group: "hq/p/c", fake: true, extra: quickSweeps})
		a, b, p, c := sites["a"], sites["b"], sites["p"], sites["c"]
		one, two := image(100, 1), image(100, 1)
		a.waitDeliveredEverywhere("app/web:1", a.push("app/web:1", one))
		a.waitDeliveredEverywhere("app/web:2", a.push("app/web:2", two))

		a.deleteByRetention("app/web:1", "app/web:2")
		a.waitRefStatus("app/web:1", "a", inState("expired", "other sites still get"))
		time.Sleep(20 * time.Second)
		a.waitRecordState("app/web:1", "live")
		a.waitSiteState("a", "synced")
		must(t, a.checkGone("app/web:1"))

		b.deleteByRetention("app/web:1", "app/web:2")
		c.waitRecordState("app/web:1", "expired")
		c.waitRecordState("app/web:2", "expired")
		p.deleteByRetention("app/web:1", "app/web:2") // drift.deleted is repair
		time.Sleep(25 * time.Second)
		must(t, p.checkGone("app/web:1"))
		a.waitRefStatus("app/web:1", "p", inState("expired", "headquarters has deleted"))
		a.waitRefStatus("app/web:1", "c", inState("delivered"))
		why, err := getDocument[view.Why](a, "why?ref=app/web:1&site=p")
		must(t, errors.Join(err, checkContains(why.Answer, "headquarters has deleted")))
		for name := range sites {
			a.waitSiteState(name, "synced")
		}

		_, err = a.admin.Undo(t.Context(), &adminv1.UndoRequest{Ref: "app/web:1"})
		must(t, err)
		a.waitDeliveredEverywhere("app/web:1", one.Manifest.Digest)
		b.push("app/web:2", two)
		a.waitRecordState("app/web:2", "live")
		a.waitDeliveredEverywhere("app/web:2", two.Manifest.Digest)

		for _, s := range []*site{a, b} {
			s.deleteByRetention("app/web:2")
		}
		c.waitRecordState("app/web:2", "expired")
		_, err = a.admin.Unpublish(t.Context(), &adminv1.UnpublishRequest{Ref: "app/web:2"})
		must(t, err)
		eventually(t, "an unpublished image goes", func() error { return c.checkGone("app/web:2") })
	})
}

func TestExpiry_LiveReleaseIsHeldAndWipeIsFilled(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t,
			spec{name: "hq", group: "hq", fake: true, extra: quickSweeps},
			spec{name: "p", group: "hq/p", fake: true, extra: quickSweeps})
		hq, p := sites["hq"], sites["p"]
		first := hq.push("prod/web:1", image(100, 1)) // before the policy, so that it is the base
		hq.waitDeliveredEverywhere("prod/web:1", first)
		hq.setStagedPolicy()
		time.Sleep(15 * time.Second) // the marker is raised
		hq.faulty.Wipe()
		hq.waitServes("prod/web:1", first)
		time.Sleep(15 * time.Second) // a sweep finds the tag after the loss, since work takes no virtual time
		hq.waitDeliveredEverywhere("prod/web:1", first)

		hq.deleteByRetention("prod/web:1")
		hq.waitRefStatus("prod/web:1", "hq", inState("expired"))
		time.Sleep(30 * time.Second)
		hq.waitRecordState("prod/web:1", "live")
		hq.waitSiteState("hq", "synced")
		must(t, hq.checkGone("prod/web:1"))
		held := func() bool {
			for _, digest := range hq.faulty.Tags() {
				if digest == first {
					return true
				}
			}
			return false
		}
		if !held() {
			t.Errorf("no tag holds the live release: %v", hq.faulty.Tags())
		}
		p.faulty.Wipe()
		p.waitServes("prod/web:1", first)
	})
}

// TestExpiry_HeldTwiceIsPutOnce: a live release that retention has deleted is held in its repository. It also has a private
// hold from a pin that has ended.
func TestExpiry_HeldTwiceIsPutOnce(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq := start(t, spec{name: "hq", group: "hq", fake: true, extra: quickSweeps})["hq"]
		digest := hq.push("prod/web:1", image(100, 1))
		hq.waitDeliveredEverywhere("prod/web:1", digest)
		hq.pinIDs(time.Hour, map[string]string{"hq.example/prod/web@" + digest: "pinned"})
		time.Sleep(15 * time.Second) // the marker is raised
		hq.setStagedPolicy()
		hq.deleteByRetention("prod/web:1")
		hq.waitRefStatus("prod/web:1", "hq", inState("expired"))
		_, err := hq.admin.Unpublish(t.Context(), &adminv1.UnpublishRequest{Ref: "prod/web@" + digest})
		must(t, err)
		time.Sleep(30 * time.Second)

		hq.faulty.Requests() // forget the earlier ones
		time.Sleep(30 * time.Second)
		for _, r := range hq.faulty.Requests() {
			if strings.HasPrefix(r.Path, "/v2/prod/web/blobs/") || r.Method == http.MethodPut && strings.Contains(r.Path, "prod/web") {
				t.Fatalf("the image is delivered again: %s %s", r.Method, r.Path)
			}
		}
	})
}

func TestExpiry_RecordLeavesWhenNoSiteHasIt(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		const quick = quickSweeps + "holds: {duration: 1m}\n"
		sites := start(t,
			spec{name: "hq", group: "hq", fake: true, extra: quick},
			spec{name: "p", group: "hq/p", fake: true, extra: quick},
			spec{name: "c", group: "hq/p/c", fake: true, extra: quick},
			spec{name: "d", group: "hq/p/d", fake: true, extra: quick})
		hq, p, c, d := sites["hq"], sites["p"], sites["c"], sites["d"]
		one := image(100, 1)
		hq.waitDeliveredEverywhere("app/web:1", hq.push("app/web:1", one))
		hq.waitDeliveredEverywhere("app/web:2", hq.push("app/web:2", image(100, 1)))
		hq.deleteByRetention("app/web:1", "app/web:2")
		c.waitRecordState("app/web:2", "expired")
		d.waitRecordState("app/web:2", "expired")
		d.kill()
		p.deleteByRetention("app/web:1", "app/web:2")
		c.deleteByRetention("app/web:1", "app/web:2")
		d.deleteByRetention("app/web:1")
		time.Sleep(40 * time.Second)
		hq.waitRecordState("app/web:1", "expired") // the site that is away may have it

		c.kill() // the two are never connected at the same time
		d.start()
		hq.waitRecordState("app/web:1", "deleted")
		hq.waitRecordState("app/web:2", "expired")
		c.start()
		time.Sleep(time.Minute)
		for _, s := range sites {
			s.waitRecordState("app/web:1", "unknown")
		}
		time.Sleep(15 * time.Second)
		c.kill()
		st, err := store.Open(store.Config{Dir: filepath.Join(c.dir, "data", "store"), SpoolBytes: mib, NoSync: true})
		must(t, err)
		_, known, err := st.RefState("app/web:1")
		if must(t, errors.Join(err, st.Close())); known {
			t.Error("the state of a pruned ref is still stored")
		}
		c.start()
		hq.waitDeliveredEverywhere("app/web:1", hq.push("app/web:1", one))
		must(t, c.checkGone("app/web:2"))
	})
}

// A site warns when its newest image goes, also if that has expired. A promotion onto an expired tag does not bring the old
// image back, and does not wait for it. Only a rollback needs it.
func TestExpiry_OfTheNewestImage(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq", fake: true, extra: quickSweeps},
			spec{name: "p", group: "hq/p", fake: true, extra: quickSweeps},
			spec{name: "q", group: "hq/q", fake: true, extra: quickSweeps})
		hq, p, q := sites["hq"], sites["p"], sites["q"]
		hq.waitDeliveredEverywhere("app/web:1", hq.push("app/web:1", image(100, 1)))
		old := hq.push("app/web:live", image(100, 1))
		hq.waitDeliveredEverywhere("app/web:live", old)
		hq.deleteByRetention("app/web:1", "app/web:live")
		q.waitRecordState("app/web:1", "expired")
		q.waitRecordState("app/web:live", "expired")
		p.deleteByRetention("app/web:1")
		q.deleteByRetention("app/web:live")
		time.Sleep(25 * time.Second)
		if got := [3]int{hq.countEvents("NewestDeleted"), p.countEvents("NewestDeleted"), q.countEvents("NewestDeleted")}; got != [3]int{0, 0, 1} {
			t.Errorf("hq, p and q have warned %v times", got)
		}

		hq.faulty.CollectGarbage()
		q.faulty.CollectGarbage()
		fresh := hq.push("app/web:2", image(100, 1))
		r := hq.promote("app/web:2", "live", `{name: all, groups: ["**"], gates: {before: [{approval: {}}]}}`)
		for _, g := range []string{"hq", "hq/p", "hq/q"} {
			r.waitGroupPhase(g, "staged")
		}
		time.Sleep(15 * time.Second)
		must(t, errors.Join(hq.checkGone("app/web:live"), q.checkGone("app/web:live"), q.checkGone("app/web:"+old)))
		p.waitServes("app/web:live", old)
		r.steer("approve")
		hq.waitDeliveredEverywhere("app/web:live", fresh)
		r.waitPhase("succeeded", 1)
		p.faulty.CollectGarbage()
		r.steer("rollback")
		hq.waitDeliveredEverywhere("app/web:live", old)
	})
}

// A site is away while a version is rolled back, and then expires at headquarters.
func TestExpiry_KeepsNoRolledBackTag(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq", fake: true, extra: quickSweeps}, spec{name: "p", group: "hq/p"})
		hq, p := sites["hq"], sites["p"]
		hq.setStagedPolicy()
		bad := hq.push("prod/web:1", image(100, 1))
		release := hq.promote("prod/web:1", "1", everyGroup)
		release.waitPhase("succeeded", 1)
		p.waitServes("prod/web:1", bad)
		hq.push("prod/web:2", image(100, 1)) // the newest image would not expire
		p.stop()
		release.steer("rollback")
		release.waitPhase("rolled-back", 1)
		hq.deleteByRetention("prod/web:1")
		hq.waitRecordState("prod/web:1", "expired")

		p.start()
		release.waitGroupPhase("hq/p", "rolled-back")
		must(t, p.checkGone("prod/web:1"))
	})
}
