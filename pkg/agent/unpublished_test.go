package agent

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/agenttest"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// TestUnpublished: a user replaces a delivered tag with an image that headquarters can't publish. tree,
// where, why, doctor and the metrics report it, and none of them reports the site as synced.
func TestUnpublished(t *testing.T) { inWorld(t, testUnpublished) }

func testUnpublished(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	old := hq.push("app/web:1")
	gd.waitServes("app/web:1", old)
	pushed := hq.pushBroken("app/web:1")
	eventually(t, "headquarters knows that the old one is delivered", func() error {
		if w, err := hq.whereIs("app/web:1"); err != nil || !slices.ContainsFunc(w.GetSites(), func(s *adminv1.SiteRef) bool { return s.GetSite() == "s1" && s.GetState() == "delivered" }) {
			return fmt.Errorf("%v, %v", w, err)
		}
		return nil
	})
	eventually(t, "tree reports it", func() error {
		g := hq.overview.Tree("").GetGroups()[0]
		m := g.GetMembers()[0]
		for _, s := range []string{m.GetReason(), g.GetReason()} {
			if m.GetState() != "degraded" || g.GetState() != "degraded" ||
				!strings.Contains(s, "a push to app/web:1 is not published") || !strings.Contains(s, "7") ||
				!strings.Contains(s, "next attempt at") {
				return fmt.Errorf("%v", g)
			}
		}
		return nil
	})
	w, err := hq.whereIs("app/web:1")
	must(t, err)
	at := slices.IndexFunc(w.GetSites(), func(s *adminv1.SiteRef) bool { return s.GetSite() == "s0" })
	if s := w.GetSites()[at]; s.GetState() != refs.Unpublished || s.GetDigest() != pushed ||
		s.GetWant() != old || s.GetAttempts() == 0 || s.GetNextAttempt() == nil || w.GetDigest() != old {
		t.Errorf("where at headquarters: %v", w)
	}
	if text := whereText(w); !strings.Contains(text, "1 of 2 sites delivered") ||
		!strings.Contains(text, "Not published: s0 shows "+digests.Short(pushed)) ||
		!strings.Contains(text, "What to do") {
		t.Errorf("where prints:\n%s", text)
	}
	if text := view.TreeOf(hq.overview.Tree("")).Text(view.Style{}); !strings.Contains(text, "Not published at headquarters: 1 push (app/web:1 at s0)") {
		t.Errorf("tree prints:\n%s", text)
	}
	for _, site := range []string{"s0", "s1"} {
		why := hq.why("app/web:1", site)
		if !strings.HasPrefix(why.GetAnswer(), "s0 shows "+digests.Short(pushed)) ||
			!strings.Contains(why.GetAnswer(), "is not published") || why.GetMend() == "" ||
			why.GetCause() == "" || len(why.GetUnpublished()) != 1 {
			t.Errorf("why at %s: %v", site, why)
		}
	}
	for site, name := range map[string]string{"s1": "not-published", "s0": "not-published-there"} {
		var said string
		eventually(t, "why reports the next attempt", func() error { // it does not while an attempt is running
			if said = agenttest.WhyText(hq.why("app/web:1", site)); !strings.Contains(said, "again soon") {
				return errors.New(said)
			}
			return nil
		})
		golden(t, name, said)
	}
	if c := hq.doctor.CheckPushes(); c.State != diagnose.CheckFail || !strings.Contains(c.Detail, "app/web:1") || c.Fix == "" {
		t.Errorf("doctor: %v", c)
	}
	if n, err := testutil.GatherAndCount(hq.Metrics, "fanout_unpublished_pushes"); err != nil || n != 1 {
		t.Errorf("%d causes are counted: %v", n, err)
	}

	hq.pushBroken("app/new:1")
	eventually(t, "groups below headquarters report it, too", func() error {
		w, err := gd.whereIs("app/web:1")
		if text := whereText(w); err != nil || !strings.Contains(text, "1 of 1 site delivered") ||
			!strings.Contains(text, "Not published: s0 shows "+digests.Short(pushed)) ||
			!strings.Contains(text, "two sizes") {
			return fmt.Errorf("%v, %s", err, text)
		}
		if _, err = gd.whereIs("app/new:1"); !strings.Contains(status.Convert(err).Message(), "is not published") {
			return fmt.Errorf("%v", err)
		}
		if text := view.TreeOf(gd.overview.Tree("")).Text(view.Style{}); !strings.Contains(text, "Not published at headquarters: 2 pushes") {
			return fmt.Errorf("%s", text)
		}
		return nil
	})
	if why, err := gd.admin.Why(t.Context(), &adminv1.WhyRequest{Ref: "app/web:1", Site: "s1"}); err != nil || !strings.HasPrefix(why.GetAnswer(), "s0 shows "+digests.Short(pushed)) {
		t.Errorf("why below headquarters: %v, %v", why, err)
	}

	fixed := hq.push("app/web:1")
	gd.waitServes("app/web:1", fixed)
	hq.push("app/new:1")
	eventually(t, "headquarters has recovered", func() error {
		w, err := hq.whereIs("app/web:1")
		if m := hq.overview.Tree("").GetGroups()[0].GetMembers()[0]; err != nil ||
			m.GetState() != "synced" || len(w.GetUnpublished()) > 0 ||
			w.GetSites()[at].GetState() != "delivered" {
			return fmt.Errorf("%v, %v, %v", m, w, err)
		}
		return nil
	})
	if c := hq.doctor.CheckPushes(); c.State != diagnose.CheckOK {
		t.Errorf("doctor: %v", c)
	}
}

// TestUnpublished_New: if the only push of a ref can't be published, where and why report that. When the
// tag is deleted, the ref is unknown.
func TestUnpublished_New(t *testing.T) { inWorld(t, testUnpublishedNew) }

func testUnpublishedNew(t *testing.T) {
	hq := runTree(t, nil, "hq")["hq"]
	pushed := hq.pushBroken("app/new:1")
	says := func(what string, ask func() error, words ...string) {
		t.Helper()
		eventually(t, what, func() error {
			err := ask()
			for _, w := range words {
				if !strings.Contains(status.Convert(err).Message(), w) {
					return fmt.Errorf("it reports %v, without %q", err, w)
				}
			}
			return nil
		})
	}
	where := func() error { _, err := hq.whereIs("app/new:1"); return err }
	says("where", where, "app/new:1 is not in the catalog: s0 shows "+digests.Short(pushed), "is not published", "next attempt at", "what to do")
	eventually(t, "it is listed at its site", func() error {
		if p := hq.admin.PendingAt("s0"); len(p.GetRefs()) != 1 ||
			p.GetRefs()[0].GetAt().GetState() != refs.Unpublished ||
			p.GetRefs()[0].GetAt().GetDigest() != pushed {
			return fmt.Errorf("%v", p)
		}
		return nil
	})
	says("why", func() error {
		_, err := hq.admin.Why(t.Context(), &adminv1.WhyRequest{Ref: "app/new:1", Site: "s0"})
		return err
	}, "is not published")
	must(t, hq.Registry.DeleteTag(t.Context(), "app/new", "1"))
	hq.queue.Hurry()
	says("it is gone", where, "app/new:1 is not in the catalog; ")
	eventually(t, "the site is synced", func() error {
		if m := hq.overview.Tree("").GetGroups()[0].GetMembers()[0]; m.GetState() != "synced" {
			return fmt.Errorf("%v", m)
		}
		return nil
	})
}

// TestUnpublished_PasswordRefused: the registry reports a push, but refuses the agent's password. where
// names the push. Other refs keep the state that they had before.
func TestUnpublished_PasswordRefused(t *testing.T) { inWorld(t, testUnpublishedPasswordRefused) }

func testUnpublishedPasswordRefused(t *testing.T) {
	oci := runTree(t, nil, "hq")["hq"] // the registry of headquarters
	g := newGate(t, "http://"+oci.reg)
	hq := runTree(t, map[string]*gate{"hq": g}, "hq")["hq"]
	web := hq.push("app/web:1")
	hq.push("app/other:1")
	eventually(t, "both are published", func() error {
		for _, ref := range []string{"app/web:1", "app/other:1"} {
			if _, err := hq.whereIs(ref); err != nil {
				return err
			}
		}
		return nil
	})
	// The agent can't read one repository, so newer pushes to it are unknown.
	g.refuseRequests(func(r *http.Request) bool { return strings.HasPrefix(r.URL.Path, "/v2/app/other/") })
	// A failed attempt to publish its referrers must not hide that.
	hq.refs.BeginPublish(refOf("app/other:1"), refs.Change{Digest: "sha256:" + strings.Repeat("b", 64), Referrers: true})
	hq.queue.Add(queue.Key{Repository: "app/other", Tag: "1"})
	eventually(t, "where reports the repository as unknown", func() error {
		w, err := hq.whereIs("app/other:1")
		if err != nil || w.GetSites()[0].GetState() != "unknown" || !strings.Contains(whereText(w), "Newer pushes are not known: s0 can't read it since") {
			return fmt.Errorf("%v, %v", w, err)
		}
		if m := hq.overview.Tree("").GetGroups()[0].GetMembers()[0]; m.GetState() != "degraded" ||
			!strings.Contains(m.GetReason(), "newer pushes to app/other:1 are not known") {
			return fmt.Errorf("%v", m)
		}
		return nil
	})
	if why := hq.why("app/other:1", "s0"); !strings.Contains(why.GetAnswer(), "that can't be checked now") {
		t.Errorf("why: %v", why)
	}
	g.refuseRequests(nil)
	hq.queue.Hurry()
	eventually(t, "the repository is known again", func() error {
		if w, err := hq.whereIs("app/other:1"); err != nil || w.GetSites()[0].GetState() != "delivered" ||
			len(w.GetUnpublished()) > 0 {
			return fmt.Errorf("%v, %v", w, err)
		}
		return nil
	})

	var shut atomic.Bool
	g.refuseRequests(func(*http.Request) bool { return shut.Load() })
	shut.Store(true)
	// The registry may refuse the password while new referrers are published. The push must be named all
	// the same.
	hq.refs.BeginPublish(refOf("app/web:1"), refs.Change{Digest: web, Referrers: true})
	digest := "sha256:" + strings.Repeat("a", 64)
	hq.refs.NotePush(refOf("app/web:1"), refs.Push{Digest: digest, At: time.Now()}) // like its notification
	hq.queue.Add(queue.Key{Repository: "app/web", Tag: "1"})
	eventually(t, "where names the push", func() error {
		w, err := hq.whereIs("app/web:1")
		if err != nil || w.GetSites()[0].GetState() != refs.Unpublished ||
			w.GetSites()[0].GetDigest() != digest || w.GetSites()[0].GetTrouble().GetCause() == "" {
			return fmt.Errorf("%v, %v", w, err)
		}
		return nil
	})
	eventually(t, "where has the last known state of the other ref", func() error {
		w, err := hq.whereIs("app/other:1")
		if err != nil || !strings.Contains(whereText(w), "Newer pushes to s0 are not known: its registry can't be read since") {
			return fmt.Errorf("%v, %v", w, err)
		}
		return nil
	})
	if why := hq.why("app/other:1", "s0"); !strings.Contains(strings.Join(why.GetNotes(), "\n"), "newer pushes to s0 are not known: its registry can't be read since") {
		t.Errorf("why: %v", why)
	}
	shut.Store(false)
	hq.monitor.Recheck.Set()
	eventually(t, "the ref is delivered", func() error {
		w, err := hq.whereIs("app/web:1")
		if err != nil || w.GetSites()[0].GetState() != "delivered" ||
			len(w.GetNotes())+len(w.GetUnread())+len(w.GetUnpublished()) > 0 {
			return fmt.Errorf("%v, %v", w, err)
		}
		return nil
	})
}

// TestUnpublished_Excluded: where explains that headquarters does not publish a repository.
func TestUnpublished_Excluded(t *testing.T) { inWorld(t, testUnpublishedExcluded) }

func testUnpublishedExcluded(t *testing.T) {
	g := newGate(t, embeddedRegistry(t))
	g.config = fmt.Sprintf("{type: oci, url: %q}\npublish: {exclude: [scratch/**]}", g.url)
	hq := runTree(t, map[string]*gate{"hq": g}, "hq")["hq"]
	hq.push("scratch/app:1")
	if _, err := hq.whereIs("scratch/app:1"); err == nil || !strings.Contains(err.Error(), "scratch/app is not published: see publish.repositories") {
		t.Errorf("%v", err)
	}
}

// TestUnpublished_NoStatusHidesIt: whenever headquarters' registry differs from the catalog, every status
// shows it.
func TestUnpublished_NoStatusHidesIt(t *testing.T) { inWorld(t, testUnpublishedNoStatusHidesIt) }

func testUnpublishedNoStatusHidesIt(t *testing.T) {
	g := newGate(t, embeddedRegistry(t))
	g.config = fmt.Sprintf("{type: oci, url: %q}\npublish: {exclude: [old/**]}", g.url)
	hq := runTree(t, map[string]*gate{"hq": g}, "hq")["hq"]
	published := func(ref string) {
		t.Helper()
		digest := hq.push(ref)
		eventually(t, ref+" is published", func() error {
			if _, rec := hq.desired.Record(refOf(ref)); rec.GetTarget().GetDigest() != digest {
				return fmt.Errorf("%v", rec)
			}
			return nil
		})
		hq.waitRefState(ref, "")
	}
	remove := func(ref string) {
		t.Helper()
		must(t, hq.Registry.DeleteTag(t.Context(), refOf(ref).Repository, refOf(ref).Tag))
		hq.queue.Add(queue.Key{Repository: refOf(ref).Repository, Tag: refOf(ref).Tag})
	}
	hq.setStagedPolicy("prod/**")
	for _, x := range []struct {
		name, ref string
		differ    func(ref string)
	}{
		{"a push that is refused", "app/refused:1", func(ref string) { published(ref); hq.pushBroken(ref) }},
		{"a first push that is refused", "app/new:1", func(ref string) { hq.pushBroken(ref) }},
		{"a deletion that stays here", "app/deleted:1", func(ref string) { published(ref); remove(ref) }},
		{"a push under a rollout", "prod/web:1", func(ref string) {
			published(ref)
			if list, _ := hq.overview.UnpublishedPushes(hq.Node.Health()); slices.ContainsFunc(list, func(p *treev1.PendingRef) bool { return p.GetRepository() == refOf(ref).Repository }) {
				t.Errorf("a published push that waits for a promotion is listed as unpublished: %v", list)
			}
			hq.promote("r1", []string{ref}, sameRef, "hq", "hq/none")
			hq.push(ref)
		}},
		{"a push to a repository of which a person published one image", "old/app:1", func(ref string) {
			if _, err := hq.publisher.Publish(t.Context(), refOf(ref), hq.push(ref), nil, "user/test", time.Now()); err != nil {
				t.Fatal(err)
			}
			hq.push(ref)
		}},
	} {
		x.differ(x.ref)
		eventually(t, x.name, func() error { return hq.checkHidden(x.ref) })
	}

	// A deletion waits some seconds before it is published. The queue's key is taken, so that no worker
	// processes the tag meanwhile.
	ref := refOf("app/going:1")
	published(ref.String())
	k := queue.KeyOf(ref)
	must(t, hq.queue.Take(t.Context(), k))
	defer hq.queue.Finish(k, queue.Result{})
	_, rec := hq.desired.Record(ref)
	must(t, hq.publisher.PublishDeletion(t.Context(), rec, time.Now()))
	if p := hq.refs.Unpublished(ref); p == nil || p.GetDigest() != "" {
		t.Errorf("a deletion that waits: %v", p)
	}
}
