package agent

import (
	"fmt"
	"io"
	"log"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	memory "github.com/google/go-containerregistry/pkg/registry"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// The limits of a largeSite, so that a few hundred tags are a large catalog.
const fewTags, smallBacklog = 10, 30

// largeSite is a site whose registry sends no notifications.
type largeSite struct {
	*Agent
	*countingRegistry
	t       *testing.T
	site    *site
	stop    func()
	content atomic.Pointer[http.Handler]
}

func newLargeSite(t *testing.T, group string, parent *largeSite) *largeSite {
	s := &largeSite{t: t}
	s.wipe()
	s.countingRegistry = newCountingRegistry(t, serveHTTP(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		(*s.content.Load()).ServeHTTP(w, r)
	})))
	sp := spec{name: "hq-a", group: group, extra: "publish: {existing: publish}\n"}
	if parent != nil {
		sp = spec{name: "city", group: group, parents: []string{parent.Config.Fabric.Listen}}
	}
	sp.extra += fmt.Sprintf("registry: {type: oci, url: %q}\n", s.url)
	sp.prepare = func(a *Agent) { a.desired.BatchSize, a.queue.Backlog = fewTags, smallBacklog }
	s.site = prepareAtHome(t, sp)
	return s
}

func (s *largeSite) wipe() {
	h := memory.New(memory.WithReferrersSupport(true), memory.Logger(log.New(io.Discard, "", 0)))
	s.content.Store(&h)
}

func (s *largeSite) start() {
	s.reset()
	s.site.start()
	s.Agent, s.stop = s.site.agent, s.site.stop
}

// synced waits until the site is ready and says that it is synced with some records. It returns the most refs that were
// pending meanwhile.
func (s *largeSite) synced(records int) (most int) {
	s.t.Helper()
	for end := time.Now().Add(4 * time.Minute); ; time.Sleep(50 * time.Millisecond) {
		pending, _ := s.refs.AllPending()
		most = max(most, len(pending))
		h := overview.FindSite(s.Node.Health(), s.Config.Site)
		if isReady(s.readinessChecks()) && h.GetState() == "synced" && s.Node.Catalog().Len() == records && s.queue.Idle() {
			return most
		}
		if time.Now().After(end) {
			s.t.Fatalf("%d records, %v: %v", s.Node.Catalog().Len(), s.readinessChecks(), h)
		}
	}
}

func (s *largeSite) move(repo, tag, content string) (catalog.Ref, string) {
	return catalog.Ref{Repository: repo, Tag: tag}, s.put(s.t, repo, tag, `"manifests":[],"annotations":{"n":"`+content+`"}`)
}

func (s *largeSite) published(ref catalog.Ref, digest string) bool {
	rec, _ := s.Node.Catalog().Get(ref)
	return rec.GetTarget().GetDigest() == digest
}

func (s *largeSite) hasAll(images map[catalog.Ref]string) {
	s.t.Helper()
	for ref, digest := range images {
		if shown, err := s.registry.Observe(s.t.Context(), ref); shown != digest {
			s.t.Fatalf("the site is synced, and %s shows %q: %v", ref, shown, err)
		}
	}
}

// TestRestart_Requests: the requests until a restarted site is synced depend on its repositories, not on their tags.
func TestRestart_Requests(t *testing.T) {
	for _, tags := range []int{40, 400} {
		t.Run(fmt.Sprint(tags), func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				const repos = 4
				hq := newLargeSite(t, "hq", nil)
				hq.fill(t, tags, tags/repos)
				hq.start()
				hq.synced(tags)
				time.Sleep(time.Minute)
				hq.stop()
				hq.start()
				hq.synced(tags)
				heads, referrers := hq.of("HEAD manifests"), hq.of("GET referrers")
				t.Logf("%d tags: %d lists, %d HEADs, %d requests for referrers", tags, hq.of("GET tags"), heads, referrers)
				if heads > 2*fewTags || referrers > 2*fewTags+1 {
					t.Error("more than the recent tags were asked for")
				}
			})
		})
	}
}

// TestRestart_FindsWhatWasMissed: new tags and those that are likely to move are published before the site is synced. The
// others follow when it is their turn.
func TestRestart_FindsWhatWasMissed(t *testing.T) { inWorld(t, testRestartFindsWhatWasMissed) }

func testRestartFindsWhatWasMissed(t *testing.T) {
	hq := newLargeSite(t, "hq", nil)
	hq.move("old/a", "latest", "1")
	hq.move("old/a", "1.2", "1")
	hq.move("old/a", "1.2.3", "1")
	hq.move("old/b", "7", "1")
	hq.start()
	hq.synced(4)
	hq.move("old/a", "1.2", "2")
	hq.fill(t, 2*fewTags, 5)
	time.Sleep(6 * time.Minute)
	for i := range 2 * fewTags {
		hq.move("new/a", fmt.Sprint(i), "1")
	}
	time.Sleep(6 * time.Minute)
	records := 4 + 4*fewTags
	hq.synced(records)
	hq.stop()

	soon := map[catalog.Ref]string{}
	for _, name := range [][2]string{{"old/a", "latest"}, {"old/a", "1.2"}, {"old/b", "8"}, {"old/b", "7"}, {"other", "1"}} {
		ref, digest := hq.move(name[0], name[1], "3")
		soon[ref] = digest
	}
	late, digest := hq.move("old/a", "1.2.3", "3")
	hq.start()
	hq.synced(records + 2)
	for ref, digest := range soon {
		if !hq.published(ref, digest) {
			t.Errorf("%s is not published", ref)
		}
	}
	time.Sleep(time.Minute)
	if !hq.published(late, digest) {
		t.Errorf("%s is not published by the next sweep", late)
	}
}

// TestBacklog: a new site and a wiped one get a large catalog a few repositories at a time, also across a restart. They
// are synced when they have all of it.
func TestBacklog(t *testing.T) { inWorld(t, testBacklog) }

func testBacklog(t *testing.T) {
	const tags, tagsPer = 200, 20
	hq := newLargeSite(t, "hq", nil)
	images := hq.fill(t, tags, tagsPer)
	hq.start()
	hq.synced(tags)
	time.Sleep(11 * time.Minute) // until the records are no fresh pushes

	city := newLargeSite(t, "hq/city", hq)
	fills := func(what string) {
		t.Helper()
		until(t, what+" has begun", func() bool { return city.of("PUT manifests") > 0 })
		city.stop()
		city.start()
		if most := city.synced(tags); most > smallBacklog+2*tagsPer {
			t.Errorf("%s: %d refs were pending at once", what, most)
		}
		city.hasAll(images)
		time.Sleep(time.Minute)
	}
	city.start()
	fills("the first fill")
	city.reset()
	city.wipe()
	fills("the repair")

	city.stop()
	city.start()
	if city.synced(tags); city.of("HEAD manifests") > 2*fewTags {
		t.Errorf("the start after the repair asked for %d tags", city.of("HEAD manifests"))
	}
}

// TestBacklog_HoldsUpNothingElse: a site that has deferred most records delivers an urgent image and a new push first.
// Headquarters sees that they are there, and takes nothing of the backlog for delivered.
func TestBacklog_HoldsUpNothingElse(t *testing.T) { inWorld(t, testBacklogHoldsUpNothingElse) }

func testBacklogHoldsUpNothingElse(t *testing.T) {
	const tags, tagsPer = 400, 130 // enough for the site to report an index
	hq := newLargeSite(t, "hq", nil)
	hq.fill(t, tags, tagsPer)
	hq.start()
	hq.synced(tags)
	publish := func(repo string) (catalog.Ref, string) {
		ref, digest := hq.move(repo, "v1", repo)
		hq.queue.Add(queue.KeyOf(ref))
		until(t, repo+" is published", func() bool { return hq.published(ref, digest) })
		return ref, digest
	}
	fix, fixed := publish("fix")
	rec, _ := hq.Node.Catalog().Get(fix)
	if _, err := hq.Node.Propose(t.Context(), "test", &catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
		Repository: fix.Repository, Tag: fix.Tag, Target: rec.GetTarget(), Expect: rec.GetRevision(), Urgent: true}}}); err != nil {
		t.Fatal(err)
	}
	publish("app/later")
	time.Sleep(11 * time.Minute) // until the records are no fresh pushes

	city := newLargeSite(t, "hq/city", hq)
	registry := *city.content.Load()
	slow := http.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut && strings.HasPrefix(r.URL.Path, "/v2/app/") {
			wait.Sleep(t.Context(), 20*time.Second)
		}
		registry.ServeHTTP(w, r)
	}))
	city.content.Store(&slow)
	city.site.prepare = func(a *Agent) { a.queue.Backlog = tagsPer }
	city.start()
	until(t, "the urgent image is there", func() bool {
		shown, _ := city.registry.Observe(t.Context(), fix)
		return shown == fixed
	})
	where := func(ref catalog.Ref) (state, reason string) {
		view := hq.Node.Health(ref)
		rec, _ := hq.Node.Catalog().Get(ref)
		s := hq.overview.SiteRef(view, overview.FindSite(view, "city"), ref, rec)
		return s.GetState(), s.GetReason()
	}
	fresh, _ := publish("new")
	until(t, "the push is reported", func() bool { state, _ := where(fresh); return state == "delivered" })
	if state, reason := where(fix); state != "delivered" {
		t.Errorf("the urgent image is %s: %s", state, reason)
	}
	if lag := hq.overview.Lag(overview.FindSite(hq.Node.Health(), "city")); lag > 10*time.Minute {
		t.Errorf("the new site has lagged for %v", lag)
	}
	if !city.refs.HasDeferred() {
		t.Fatalf("the backlog went first: %d tags were put; %v", city.of("PUT manifests"), overview.FindSite(hq.Node.Health(), "city"))
	}
	for rec := range hq.Node.Catalog().Records() {
		ref := catalog.RefOf(rec)
		shown, _ := city.registry.Observe(t.Context(), ref)
		if state, reason := where(ref); shown == "" && state == "delivered" || strings.Contains(reason, "not received") {
			t.Fatalf("%s shows %q, and is %s: %s", ref, shown, state, reason)
		}
	}
}
