package agent

import (
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/sweep"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/store"
)

// TestBaseline_ClosedRepository: a repository that can't be listed delays no other repository, from the
// first start on.
func TestBaseline_ClosedRepository(t *testing.T) { inWorld(t, testBaselineClosedRepository) }

func testBaselineClosedRepository(t *testing.T) {
	direct := embeddedRegistry(t)
	c, g := newCountingRegistry(t, direct), newGate(t, direct)
	c.put(t, "closed/app", "1", annotatedIndex("closed"))
	c.put(t, "app/web", "old", annotatedIndex("old"))
	g.refuseRequests(pathHasPrefix("/v2/closed/app/"))
	m := newMaster(t, g.url, "").start().waitReady()
	if err := m.sweepErr(); sweep.UnreadOf(err) == nil || !strings.Contains(err.Error(), "closed/app") {
		t.Errorf("the sweep reports %v", err)
	}
	c.put(t, "app/web", "new", annotatedIndex("new"))
	c.put(t, "app/fresh", "1", annotatedIndex("fresh"))
	m.waitPublished("app/web:new", "app/fresh:1")
	m.waitOldImages("app/web:old")
	c.put(t, "app/web", "old", annotatedIndex("pushed again"))
	m.waitPublished("app/web:old")

	g.refuseRequests(nil)
	m.waitOldImages("closed/app:1")
	c.put(t, "closed/app", "2", annotatedIndex("closed 2"))
	m.waitPublished("closed/app:2")
	m.waitOldImages("closed/app:1")
	eventually(t, "a sweep reads all", m.sweepErr)
}

// TestBaseline_HangingRepository: a repository whose list never comes delays no push to another.
func TestBaseline_HangingRepository(t *testing.T) { inWorld(t, testBaselineHangingRepository) }

func testBaselineHangingRepository(t *testing.T) {
	direct := embeddedRegistry(t)
	c, g := newCountingRegistry(t, direct), newGate(t, direct)
	c.put(t, "hangs/app", "old", annotatedIndex("old"))
	c.put(t, "app/web", "old", annotatedIndex("old"))
	over := make(chan struct{})
	g.refuseRequests(func(r *http.Request) bool {
		if strings.HasPrefix(r.URL.Path, "/v2/hangs/app/tags/") {
			select {
			case <-over:
			case <-r.Context().Done():
			}
		}
		return false
	})
	m := newMaster(t, g.url, "").start().waitReady()
	c.put(t, "app/web", "new", annotatedIndex("new"))
	m.waitPublished("app/web:new")
	m.waitOldImages("app/web:old")
	if err := m.sweepErr(); sweep.UnreadOf(err) == nil || !strings.Contains(err.Error(), "hangs/app") {
		t.Errorf("the sweep reports %v", err)
	}
	close(over)
	m.waitOldImages("app/web:old", "hangs/app:old")
	until(t, "the baseline is complete", func() bool { return m.history.HasBaseline("hangs/app") })
	c.put(t, "hangs/app", "new", annotatedIndex("new"))
	m.waitPublished("hangs/app:new")
}

// TestBaseline_NoCatalog: if the registry does not list its repositories, the agent sweeps those that it
// knows from elsewhere.
func TestBaseline_NoCatalog(t *testing.T) { inWorld(t, testBaselineNoCatalog) }

func testBaselineNoCatalog(t *testing.T) {
	direct := embeddedRegistry(t)
	c, g := newCountingRegistry(t, direct), newGate(t, direct)
	g.refuseRequests(pathHasPrefix("/v2/_catalog"))
	c.put(t, "app/named", "old", annotatedIndex("old"))
	c.put(t, "app/other", "old", annotatedIndex("old"))
	c.put(t, "app/other", "asked", annotatedIndex("asked"))
	m := newMaster(t, g.url, ", repositories: [app/named, app/later]").start().waitReady()
	c.put(t, "app/named", "new", annotatedIndex("new"))
	c.put(t, "app/later", "1", annotatedIndex("later"))
	m.waitPublished("app/named:new", "app/later:1")
	// A repository that is in no setting is known from the first publish on.
	m.handleEvent(t.Context(), registry.Event{Action: registry.ActionPush, Repository: "app/other", Tag: "asked", Time: time.Now()})
	m.waitPublished("app/other:asked")
	c.put(t, "app/other", "new", annotatedIndex("new"))
	m.waitPublished("app/other:new")
	m.waitOldImages("app/named:old", "app/other:old")
	m.stop()
	c.put(t, "app/other", "newer", annotatedIndex("newer"))
	m.start().waitPublished("app/other:newer")
	m.waitOldImages("app/named:old", "app/other:old")

	g.refuseRequests(nil)
	until(t, "the repositories are listed", m.history.ReposListed)
	c.put(t, "app/unheard", "1", annotatedIndex("unheard"))
	m.waitPublished("app/unheard:1")
}

// TestBaseline_PushDuringTheFirstSweep: what is pushed while the first sweep reads what old tags show is a
// push.
func TestBaseline_PushDuringTheFirstSweep(t *testing.T) {
	inWorld(t, testBaselinePushDuringTheFirstSweep)
}

func testBaselinePushDuringTheFirstSweep(t *testing.T) {
	direct := embeddedRegistry(t)
	c, g := newCountingRegistry(t, direct), newGate(t, direct)
	for i := range 5 {
		c.put(t, "app/web", fmt.Sprint("old", i), annotatedIndex(fmt.Sprint(i)))
	}
	open := make(chan struct{})
	g.refuseRequests(func(r *http.Request) bool {
		if strings.HasPrefix(r.URL.Path, "/v2/app/web/manifests/old") {
			<-open // a slow registry
		}
		return false
	})
	m := newMaster(t, g.url, "").start()
	eventually(t, "the names are known", func() error {
		if !m.history.HasBaseline("app/web") {
			return errors.New("not yet")
		}
		return nil
	})
	c.put(t, "app/web", "new", annotatedIndex("new"))
	m.waitPublished("app/web:new")
	close(open)
	m.waitOldImages("app/web:old0", "app/web:old1", "app/web:old2", "app/web:old3", "app/web:old4")
}

// TestBaseline_Restart: a restarted agent completes the baseline that it had begun. A push that was
// reported before the restart is published.
func TestBaseline_Restart(t *testing.T) { inWorld(t, testBaselineRestart) }

func testBaselineRestart(t *testing.T) {
	direct := embeddedRegistry(t)
	c, g := newCountingRegistry(t, direct), newGate(t, direct)
	c.put(t, "app/done", "old", annotatedIndex("old"))
	c.put(t, "app/late", "old", annotatedIndex("old"))
	c.put(t, "app/late", "told", annotatedIndex("told"))
	g.refuseRequests(pathHasPrefix("/v2/app/late/"))
	m := newMaster(t, g.url, "").start().waitReady()
	m.waitOldImages("app/done:old")
	m.handleEvent(t.Context(), registry.Event{Action: registry.ActionPush, Repository: "app/late", Tag: "told", Time: time.Now()})
	m.handleEvent(t.Context(), registry.Event{Action: registry.ActionPush, Repository: "app/done", Tag: "old", Time: time.Now()})
	m.stop()
	c.put(t, "app/done", "new", annotatedIndex("new"))
	c.put(t, "app/fresh", "1", annotatedIndex("fresh"))
	g.refuseRequests(nil)
	m.start().waitPublished("app/done:new", "app/done:old", "app/late:told", "app/fresh:1")
	m.waitOldImages("app/late:old")
}

// TestBaseline_Restored: what a registry has after it was restored from a backup is not a push. What is
// pushed later is one, even if a repository can't be listed.
func TestBaseline_Restored(t *testing.T) { inWorld(t, testBaselineRestored) }

func testBaselineRestored(t *testing.T) {
	direct := embeddedRegistry(t)
	c, g := newCountingRegistry(t, direct), newGate(t, direct)
	c.put(t, "closed/app", "1", annotatedIndex("closed"))
	c.put(t, "app/web", "old", annotatedIndex("old"))
	m := newMaster(t, g.url, "").start().waitReady()
	m.waitOldImages("closed/app:1", "app/web:old")
	c.put(t, "app/web", "1", annotatedIndex("1"))
	m.waitPublished("app/web:1")
	m.waitMarker()
	// The registry comes back without its marker, with a tag that was gone, and with an old one that shows
	// something else.
	g.refuseRequests(pathHasPrefix("/v2/closed/app/"))
	c.put(t, "app/web", "deleted", annotatedIndex("deleted"))
	m.stop()
	c.put(t, "app/web", "old", annotatedIndex("older"))
	c.put(t, "app/web", "gone", annotatedIndex("gone"))
	deleteMarker(t, direct)
	m.start()
	eventually(t, "the loss is noticed", func() error {
		if m.history.LastLoss().Losses == 0 || !m.history.HasBaseline("app/web") {
			return errors.New("not yet")
		}
		return nil
	})
	c.put(t, "app/web", "2", annotatedIndex("2"))
	m.waitPublished("app/web:2")
	if m.published("app/web:gone") || m.published("app/web:old") {
		t.Error("what a restored registry shows was published")
	}
	c.put(t, "app/web", "old", annotatedIndex("pushed again"))
	m.waitPublished("app/web:old")
	g.refuseRequests(nil)
	eventually(t, "a sweep reads all", m.sweepErr)
	c.put(t, "closed/app", "2", annotatedIndex("closed 2"))
	m.waitPublished("closed/app:2")
	if m.published("closed/app:1") {
		t.Error("closed/app:1 was there before, and is published")
	}
}

// TestBaseline_Wiped: after a registry has lost everything, an old image that is pushed again is a push,
// even without a notification.
func TestBaseline_Wiped(t *testing.T) { inWorld(t, testBaselineWiped) }

func testBaselineWiped(t *testing.T) {
	before, after := newCountingRegistry(t, embeddedRegistry(t)), newCountingRegistry(t, embeddedRegistry(t))
	s := newSwitchable(t, before)
	before.put(t, "app/lone", "old", annotatedIndex("old"))
	m := newMaster(t, s.url, "").start().waitReady()
	m.waitOldImages("app/lone:old")
	m.waitMarker()
	s.use(t, after)
	until(t, "the loss is noticed", func() bool { return m.history.LastLoss().Losses == 1 && m.history.ReposListed() })
	m.waitOldImages()
	after.put(t, "app/lone", "old", annotatedIndex("old"))
	m.waitPublished("app/lone:old")
}

func deleteMarker(t *testing.T, direct string) {
	t.Helper()
	client := registryClient(t, registry.Config{Type: registry.TypeOCI, URL: direct})
	must(t, client.DeleteTag(t.Context(), registry.MarkerRepository, registry.MarkerTag("hq-a")))
}

// TestBaseline_EarlierVersion: what an earlier version stored keeps its meaning: a completed first sweep
// has seen all repositories, and an incomplete one publishes no old images.
func TestBaseline_EarlierVersion(t *testing.T) {
	t.Parallel()
	for _, finished := range []bool{true, false} {
		subtestInWorld(t, fmt.Sprint(finished), func(t *testing.T) {
			direct := embeddedRegistry(t)
			c := newCountingRegistry(t, direct)
			digest := c.put(t, "app/web", "old", annotatedIndex("old"))
			c.put(t, "app/web", "new", annotatedIndex("new"))
			m := newMaster(t, direct, "")
			s, err := store.Open(store.Config{Dir: filepath.Join(m.cfg.DataDir, "store")})
			must(t, err)
			err = s.PutRefState("app/web:old", store.RefState{Base: digest, At: time.Now()})
			if finished {
				err = errors.Join(err, s.PutValue(history.BaselineKey, []byte(time.Now().UTC().Format(time.RFC3339))))
			}
			must(t, errors.Join(err, s.Close()))
			m.start().waitReady()
			if finished {
				m.waitPublished("app/web:new")
				m.waitOldImages("app/web:old")
				return
			}
			m.waitOldImages("app/web:old", "app/web:new")
			c.put(t, "app/web", "newer", annotatedIndex("newer"))
			m.waitPublished("app/web:newer")
		})
	}
}

// TestBaseline_DeletedAndPushedAgain: an old image whose tag was deleted is forgotten, so the same content is
// a push when it comes again.
func TestBaseline_DeletedAndPushedAgain(t *testing.T) { inWorld(t, testBaselineDeletedAndPushedAgain) }

func testBaselineDeletedAndPushedAgain(t *testing.T) {
	direct := embeddedRegistry(t)
	c := newCountingRegistry(t, direct)
	c.put(t, "app/web", "old", annotatedIndex("old"))
	c.put(t, "app/web", "stays", annotatedIndex("stays"))
	m := newMaster(t, direct, "").start().waitReady()
	m.waitOldImages("app/web:old", "app/web:stays")
	client := registryClient(t, registry.Config{Type: registry.TypeOCI, URL: direct})
	must(t, client.DeleteTag(t.Context(), "app/web", "old"))
	m.waitOldImages("app/web:stays")
	c.put(t, "app/web", "old", annotatedIndex("old"))
	m.waitPublished("app/web:old")
	m.waitOldImages("app/web:stays")
}

// TestBaseline_AwayWithoutAMarker: if the registry can't have a marker, old images that disappear for a
// while are still old when they return. That happens if a volume was not mounted.
func TestBaseline_AwayWithoutAMarker(t *testing.T) { inWorld(t, testBaselineAwayWithoutAMarker) }

func testBaselineAwayWithoutAMarker(t *testing.T) {
	direct := embeddedRegistry(t)
	c, g := newCountingRegistry(t, direct), newGate(t, direct)
	c.put(t, "app/web", "old", annotatedIndex("old"))
	c.put(t, "app/web", "stays", annotatedIndex("stays"))
	g.refuseRequests(func(r *http.Request) bool { return r.Method == http.MethodPut || r.Method == http.MethodPost })
	m := newMaster(t, g.url, "").start().waitReady()
	m.waitOldImages("app/web:old", "app/web:stays")
	client := registryClient(t, registry.Config{Type: registry.TypeOCI, URL: direct})
	must(t, client.DeleteTag(t.Context(), "app/web", "old"))
	m.waitOldImages("app/web:stays")
	c.put(t, "app/web", "old", annotatedIndex("old"))
	m.waitOldImages("app/web:old", "app/web:stays")
	c.put(t, "app/web", "old", annotatedIndex("pushed again"))
	m.waitPublished("app/web:old")
}

// unread reports whether the digest of some old tag is still unknown.
func unread(states map[string]store.RefState) bool {
	for _, st := range states {
		if st.Existing {
			return true
		}
	}
	return false
}

// TestBaseline_CostsOneListMore: the baseline reads no tags. After it, a sweep asks for each old tag once,
// as for any other tag.
func TestBaseline_CostsOneListMore(t *testing.T) { inWorld(t, testBaselineCostsOneListMore) }

func testBaselineCostsOneListMore(t *testing.T) {
	const refs, tagsPer = 40, 20
	c := newCountingRegistry(t, embeddedRegistry(t))
	c.fill(t, refs, tagsPer)
	m := newMaster(t, c.url, "")
	m.cfg.Sweep.Interval = 24 * time.Hour
	m.start().waitReady()
	until(t, "what the tags show is known", func() bool {
		return m.queue.Idle() && m.history.Existing.Images.Load() == refs && !unread(storedStates(t, m.Agent))
	})
	const ofHolds = 1 // only the first sweep lists the private holds
	if lists, tags, read := c.of("GET tags"), c.of("HEAD manifests"), c.read; lists != 2*refs/tagsPer+ofHolds || tags != refs || read != 0 {
		t.Errorf("a first sweep of %d refs asked for %d lists and %d tags, and read %d manifests", refs, lists, tags, read)
	}
	c.sweep(t, m.Agent, false) // finds which blobs can be mounted
	c.requireCheapSweep(t, m.Agent, refs, refs/tagsPer, 0)
}
