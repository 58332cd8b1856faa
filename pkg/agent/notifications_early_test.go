package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/publish"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// lagging is a registry that answers the first reads of some manifests as if their last change had not
// happened yet.
type lagging struct {
	url string

	mu  sync.Mutex
	old map[string]*lag // by path
}

type lag struct {
	reads  int    // still to be answered so
	digest string // digest that the registry returns instead; empty: it returns status
	status int
}

func newLagging(t testing.TB, direct string) *lagging {
	l := &lagging{old: map[string]*lag{}}
	proxy := proxyTo(t, direct)
	l.url = serveHTTP(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if old := l.read(r); old.reads > 0 {
			if old.digest == "" {
				http.Error(w, `{"errors":[{"code":"UNKNOWN","message":"not now"}]}`, old.status)
				return
			}
			r.URL.Path = r.URL.Path[:strings.LastIndexByte(r.URL.Path, '/')+1] + old.digest
		}
		proxy.ServeHTTP(w, r)
	}))
	return l
}

func (l *lagging) read(r *http.Request) lag {
	l.mu.Lock()
	defer l.mu.Unlock()
	old := l.old[r.URL.Path]
	if old == nil || r.Method != http.MethodGet && r.Method != http.MethodHead {
		return lag{}
	}
	defer func() { old.reads = max(0, old.reads-1) }()
	return *old
}

// lags makes the next reads of a manifest return what it showed before.
func (l *lagging) lags(repo, reference string, old lag) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.old["/v2/"+repo+"/manifests/"+reference] = &old
}

// TestAnnouncedBeforeItIsShown: a change that the registry announces before it shows it is published as soon
// as it is shown, and no sweep is needed.
func TestAnnouncedBeforeItIsShown(t *testing.T) { inWorld(t, testAnnouncedBeforeItIsShown) }

func testAnnouncedBeforeItIsShown(t *testing.T) {
	reg := newLagging(t, embeddedRegistry(t))
	c := newCountingRegistry(t, reg.url)
	a := startHeadquarters(t, c)
	<-a.Checks.FirstSweep()
	shows := func(repo, digest string) {
		t.Helper()
		until(t, repo+" shows "+digest, func() bool {
			rec, _ := a.Node.Catalog().Get(catalog.Ref{Repository: repo, Tag: "1"})
			return rec != nil && catalog.TagDigest(rec) == digest
		})
	}
	put := func(repo, tag string, n int) string {
		return c.put(t, repo, tag, fmt.Sprintf(`"manifests":[],"annotations":{"n":"%d"}`, n))
	}
	moved := put("app/moved", "1", 1)
	sendNotification(t, a, registry.ActionPush, "app/moved", "1", moved)
	shows("app/moved", moved)
	const reads = 3 // the worker's and two checks
	pushed := map[string]string{}
	for repo, old := range map[string]lag{
		"app/new":          {reads, "", http.StatusNotFound},
		"app/unavailable":  {2 * reads, "", http.StatusServiceUnavailable}, // a refused HEAD is asked again with GET
		"app/unauthorized": {2 * reads, "", http.StatusUnauthorized},
		"app/moved":        {reads, moved, 0},
	} {
		reg.lags(repo, "1", old)
		pushed[repo] = put(repo, "1", 2)
		sendNotification(t, a, registry.ActionPush, repo, "1", pushed[repo])
	}
	for repo, digest := range pushed {
		shows(repo, digest)
	}

	deleted := catalog.Ref{Repository: "app/moved", Tag: "1"}
	rec, _ := a.Node.Catalog().Get(deleted)
	reg.lags(deleted.Repository, deleted.Tag, lag{reads, catalog.TagDigest(rec), 0})
	must(t, a.Registry.DeleteTag(t.Context(), deleted.Repository, deleted.Tag))
	sendNotification(t, a, registry.ActionDelete, deleted.Repository, deleted.Tag, "")
	until(t, "the deletion is noticed", func() bool {
		rec, _ := a.Node.Catalog().Get(deleted)
		return catalog.Expired(rec)
	})

	subjectOf := func(repo string) string {
		rec, _ := a.Node.Catalog().Get(catalog.Ref{Repository: repo, Tag: "1"})
		return catalog.TagDigest(rec)
	}
	referrers := func(repo string, want int) {
		t.Helper()
		until(t, fmt.Sprint(want, " referrers"), func() bool {
			rec, _ := a.Node.Catalog().Get(catalog.Ref{Repository: repo, Tag: "1"})
			return len(rec.GetReferrers()) == want
		})
	}
	// A referrer of which only the manifest is announced, by digest.
	repo := "app/new"
	var descriptor struct{ Digest string }
	must(t, json.Unmarshal([]byte(c.sign(t, repo, subjectOf(repo), 1)), &descriptor))
	reg.lags(repo, descriptor.Digest, lag{reads, "", http.StatusNotFound})
	sendNotification(t, a, registry.ActionPush, repo, "", descriptor.Digest)
	referrers(repo, 1)
	// One of which only the fallback tag is announced. The agent writes that of the repository above itself.
	repo = "app/moved/signed"
	pushed[repo] = put(repo, "1", 3)
	sendNotification(t, a, registry.ActionPush, repo, "1", pushed[repo])
	shows(repo, pushed[repo])
	subject := subjectOf(repo)
	fallback, entry := registry.FallbackTag(subject), c.sign(t, repo, subject, 1)
	before := c.put(t, repo, fallback, `"manifests":[`+entry+`]`)
	after := `"manifests":[` + entry + `,` + c.sign(t, repo, subject, 2) + `]`
	reg.lags(repo, fallback, lag{reads, before, 0})
	sendNotification(t, a, registry.ActionPush, repo, fallback, c.put(t, repo, fallback, after))
	referrers(repo, 2)
}

// TestAnnouncedOverWhatWasThereBefore: what was in the registry before the agent is not published because a
// push that replaces it is announced before it is shown.
func TestAnnouncedOverWhatWasThereBefore(t *testing.T) {
	inWorld(t, testAnnouncedOverWhatWasThereBefore)
}

func testAnnouncedOverWhatWasThereBefore(t *testing.T) {
	direct := embeddedRegistry(t)
	reg := newLagging(t, direct)
	c := &countingRegistry{direct: direct}
	ref := catalog.Ref{Repository: "app", Tag: "1"}
	before := c.put(t, ref.Repository, ref.Tag, `"manifests":[]`)
	a := runTree(t, map[string]*gate{"hq": {url: reg.url}}, "hq")["hq"]
	<-a.Checks.FirstSweep()
	reg.lags(ref.Repository, ref.Tag, lag{4, before, 0})
	pushed := c.put(t, ref.Repository, ref.Tag, `"manifests":[],"annotations":{"n":"2"}`)
	sendNotification(t, a.Agent, registry.ActionPush, ref.Repository, ref.Tag, pushed)
	eventually(t, "the push is published", func() error {
		switch rec, _ := a.Node.Catalog().Get(ref); {
		case rec == nil:
			return errors.New("nothing is")
		case catalog.TagDigest(rec) != pushed || len(rec.GetHistory()) > 0:
			t.Fatalf("something else was published: %v", rec)
		}
		return nil
	})
}

// TestAnnouncedAndAskedFor: publish and promote use a push that was announced, even if the registry still
// shows the one before it.
func TestAnnouncedAndAskedFor(t *testing.T) { inWorld(t, testAnnouncedAndAskedFor) }

func testAnnouncedAndAskedFor(t *testing.T) {
	reg := newLagging(t, embeddedRegistry(t))
	c := newCountingRegistry(t, reg.url)
	a := startHeadquarters(t, c)
	<-a.Checks.FirstSweep()
	s := a.admin
	for what, ask := range map[string]func(catalog.Ref) (string, error){
		"publish": func(ref catalog.Ref) (string, error) {
			rec, err := s.PublishHere(t.Context(), ref, &adminv1.PublishRequest{}, "somebody")
			return catalog.TagDigest(rec), err
		},
		"promote": func(ref catalog.Ref) (string, error) {
			items, _, err := s.Planner.Items(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{ref.String()}}, "somebody")
			if err != nil {
				return "", err
			}
			return items[0].GetTarget().GetDigest(), nil
		},
	} {
		ref := catalog.Ref{Repository: "app/" + what, Tag: "1"}
		before := c.put(t, ref.Repository, ref.Tag, `"manifests":[]`)
		if got, err := ask(ref); got != before || err != nil {
			t.Errorf("%s: %s, %v; want %s", what, got, err, before)
		}
		reg.lags(ref.Repository, ref.Tag, lag{4, before, 0})
		pushed := c.put(t, ref.Repository, ref.Tag, `"manifests":[],"annotations":{"n":"2"}`)
		sendNotification(t, a, registry.ActionPush, ref.Repository, ref.Tag, pushed)
		if got, err := ask(ref); got != pushed || err != nil {
			t.Errorf("%s of an announced push: %s, %v; want %s", what, got, err, pushed)
		}
	}
}

// TestAnnouncedLate: a push that the registry doesn't show a minute after it has reported it is unpublished, and found when
// the registry shows it, however late that is.
func TestAnnouncedLate(t *testing.T) { inWorld(t, testAnnouncedLate) }

func testAnnouncedLate(t *testing.T) {
	c := newCountingRegistry(t, embeddedRegistry(t))
	m := newMaster(t, c.direct, "").start().waitReady()
	k, ref := queue.Key{Repository: "app/web", Tag: "late"}, refOf("app/web:late")
	content := indexOf(annotatedIndex("late"))
	now := time.Now()
	m.publisher.Announced.Note(k, publish.Announcement{Digest: registry.DigestOf([]byte(content)), At: now,
		Checks: publish.MaxChecks - 1})
	time.Sleep(time.Minute)
	if again := m.publisher.CheckChange(t.Context(), k); again <= 0 {
		t.Error("it is not checked again")
	}
	for range 3 { // sweeps check it, too
		m.queue.Add(k)
		until(t, "a worker has checked it", func() bool { n, _ := m.publisher.Announced.Get(k); return n.Seen })
		if p := m.refs.Unpublished(ref); !strings.Contains(p.GetReason(), "does not show it yet") {
			t.Fatalf("it is reported as %v", p)
		}
	}
	c.put(t, ref.Repository, ref.Tag, annotatedIndex("late"))
	m.publisher.CheckChange(t.Context(), k)
	m.waitPublished(ref.String())
	until(t, "it is no longer reported", func() bool { return m.refs.Unpublished(ref) == nil })
}

// TestAnnouncedThenDeleted: a push that the registry has served is not overdue when somebody deletes it, even if no
// worker could handle it in between. The notification of that deletion never comes.
func TestAnnouncedThenDeleted(t *testing.T) { inWorld(t, testAnnouncedThenDeleted) }

func testAnnouncedThenDeleted(t *testing.T) {
	c := newCountingRegistry(t, embeddedRegistry(t))
	m := newMaster(t, c.direct, "")
	var isDiskFull atomic.Bool
	m.site.edit = func(cfg *config.Config, e *env.Env) {
		*cfg = *m.cfg
		e.DiskFault = func(op string) error {
			if isDiskFull.Load() && strings.HasPrefix(op, "meta.ref.") {
				return syscall.ENOSPC
			}
			return nil
		}
	}
	m.start().waitReady()

	isDiskFull.Store(true)
	ref := refOf("app/web:brief")
	pushed := c.put(t, ref.Repository, ref.Tag, annotatedIndex("brief"))
	sendNotification(t, m.Agent, registry.ActionPush, ref.Repository, ref.Tag, pushed)
	time.Sleep(10 * time.Second)

	client := registryClient(t, registry.Config{Type: registry.TypeOCI, URL: c.direct})
	must(t, client.DeleteTag(t.Context(), ref.Repository, ref.Tag))
	isDiskFull.Store(false)

	time.Sleep(2 * time.Minute)
	if report := m.refs.Unpublished(ref); report != nil {
		t.Errorf("the deleted tag is reported as %v", report)
	}
}
