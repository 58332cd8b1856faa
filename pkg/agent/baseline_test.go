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
	c, g := newCounting(t, direct), newGate(t, direct)
	c.put(t, "closed/app", "1", note("closed"))
	c.put(t, "app/web", "old", note("old"))
	g.refuses(under("/v2/closed/app/"))
	m := newMaster(t, g.url, "").start().ready()
	if err := m.sweepErr(); sweep.UnreadOf(err) == nil || !strings.Contains(err.Error(), "closed/app") {
		t.Errorf("the sweep reports %v", err)
	}
	c.put(t, "app/web", "new", note("new"))
	c.put(t, "app/fresh", "1", note("fresh"))
	m.publishes("app/web:new", "app/fresh:1")
	m.leaves("app/web:old")
	c.put(t, "app/web", "old", note("pushed again"))
	m.publishes("app/web:old")

	g.refuses(nil)
	m.leaves("closed/app:1")
	c.put(t, "closed/app", "2", note("closed 2"))
	m.publishes("closed/app:2")
	m.leaves("closed/app:1")
	eventually(t, "a sweep reads all", m.sweepErr)
}

// TestBaseline_HangingRepository: a repository whose list never comes delays no push to another.
func TestBaseline_HangingRepository(t *testing.T) { inWorld(t, testBaselineHangingRepository) }

func testBaselineHangingRepository(t *testing.T) {
	direct := embeddedRegistry(t)
	c, g := newCounting(t, direct), newGate(t, direct)
	c.put(t, "hangs/app", "old", note("old"))
	c.put(t, "app/web", "old", note("old"))
	over := make(chan struct{})
	g.refuses(func(r *http.Request) bool {
		if strings.HasPrefix(r.URL.Path, "/v2/hangs/app/tags/") {
			select {
			case <-over:
			case <-r.Context().Done():
			}
		}
		return false
	})
	m := newMaster(t, g.url, "").start().ready()
	c.put(t, "app/web", "new", note("new"))
	m.publishes("app/web:new")
	m.leaves("app/web:old")
	if err := m.sweepErr(); sweep.UnreadOf(err) == nil || !strings.Contains(err.Error(), "hangs/app") {
		t.Errorf("the sweep reports %v", err)
	}
	close(over)
	m.leaves("app/web:old", "hangs/app:old")
	until(t, "the baseline is complete", func() bool { return m.history.HasBaseline("hangs/app") })
	c.put(t, "hangs/app", "new", note("new"))
	m.publishes("hangs/app:new")
}

// TestBaseline_NoCatalog: if the registry does not list its repositories, the agent sweeps those that it
// knows from elsewhere.
func TestBaseline_NoCatalog(t *testing.T) { inWorld(t, testBaselineNoCatalog) }

func testBaselineNoCatalog(t *testing.T) {
	direct := embeddedRegistry(t)
	c, g := newCounting(t, direct), newGate(t, direct)
	g.refuses(under("/v2/_catalog"))
	c.put(t, "app/named", "old", note("old"))
	c.put(t, "app/other", "old", note("old"))
	c.put(t, "app/other", "asked", note("asked"))
	m := newMaster(t, g.url, ", repositories: [app/named, app/later]").start().ready()
	c.put(t, "app/named", "new", note("new"))
	c.put(t, "app/later", "1", note("later"))
	m.publishes("app/named:new", "app/later:1")
	// A repository that is in no setting is known from the first publish on.
	m.handleEvent(t.Context(), registry.Event{Action: registry.ActionPush, Repository: "app/other", Tag: "asked", Time: time.Now()})
	m.publishes("app/other:asked")
	c.put(t, "app/other", "new", note("new"))
	m.publishes("app/other:new")
	m.leaves("app/named:old", "app/other:old")
	m.stop()
	c.put(t, "app/other", "newer", note("newer"))
	m.start().publishes("app/other:newer")
	m.leaves("app/named:old", "app/other:old")

	g.refuses(nil)
	until(t, "the repositories are listed", m.history.ReposListed)
	c.put(t, "app/unheard", "1", note("unheard"))
	m.publishes("app/unheard:1")
}

// TestBaseline_PushDuringTheFirstSweep: what is pushed while the first sweep reads what old tags show is a
// push.
func TestBaseline_PushDuringTheFirstSweep(t *testing.T) {
	inWorld(t, testBaselinePushDuringTheFirstSweep)
}

func testBaselinePushDuringTheFirstSweep(t *testing.T) {
	direct := embeddedRegistry(t)
	c, g := newCounting(t, direct), newGate(t, direct)
	for i := range 5 {
		c.put(t, "app/web", fmt.Sprint("old", i), note(fmt.Sprint(i)))
	}
	open := make(chan struct{})
	g.refuses(func(r *http.Request) bool {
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
	c.put(t, "app/web", "new", note("new"))
	m.publishes("app/web:new")
	close(open)
	m.leaves("app/web:old0", "app/web:old1", "app/web:old2", "app/web:old3", "app/web:old4")
}

// TestBaseline_Restart: a restarted agent completes the baseline that it had begun. A push that was
// reported before the restart is published.
func TestBaseline_Restart(t *testing.T) { inWorld(t, testBaselineRestart) }

func testBaselineRestart(t *testing.T) {
	direct := embeddedRegistry(t)
	c, g := newCounting(t, direct), newGate(t, direct)
	c.put(t, "app/done", "old", note("old"))
	c.put(t, "app/late", "old", note("old"))
	c.put(t, "app/late", "told", note("told"))
	g.refuses(under("/v2/app/late/"))
	m := newMaster(t, g.url, "").start().ready()
	m.leaves("app/done:old")
	m.handleEvent(t.Context(), registry.Event{Action: registry.ActionPush, Repository: "app/late", Tag: "told", Time: time.Now()})
	m.handleEvent(t.Context(), registry.Event{Action: registry.ActionPush, Repository: "app/done", Tag: "old", Time: time.Now()})
	m.stop()
	c.put(t, "app/done", "new", note("new"))
	c.put(t, "app/fresh", "1", note("fresh"))
	g.refuses(nil)
	m.start().publishes("app/done:new", "app/done:old", "app/late:told", "app/fresh:1")
	m.leaves("app/late:old")
}

// TestBaseline_Restored: what a registry has after it was restored from a backup is not a push. What is
// pushed later is one, even if a repository can't be listed.
func TestBaseline_Restored(t *testing.T) { inWorld(t, testBaselineRestored) }

func testBaselineRestored(t *testing.T) {
	direct := embeddedRegistry(t)
	c, g := newCounting(t, direct), newGate(t, direct)
	c.put(t, "closed/app", "1", note("closed"))
	c.put(t, "app/web", "old", note("old"))
	m := newMaster(t, g.url, "").start().ready()
	m.leaves("closed/app:1", "app/web:old")
	c.put(t, "app/web", "1", note("1"))
	m.publishes("app/web:1")
	m.hasMarker()
	// The registry comes back without its marker, with a tag that was gone, and with an old one that shows
	// something else.
	g.refuses(under("/v2/closed/app/"))
	c.put(t, "app/web", "deleted", note("deleted"))
	m.stop()
	c.put(t, "app/web", "old", note("older"))
	c.put(t, "app/web", "gone", note("gone"))
	deleteMarker(t, direct)
	m.start()
	eventually(t, "the loss is noticed", func() error {
		if m.history.DistrustNow().Losses == 0 || !m.history.HasBaseline("app/web") {
			return errors.New("not yet")
		}
		return nil
	})
	c.put(t, "app/web", "2", note("2"))
	m.publishes("app/web:2")
	if m.published("app/web:gone") || m.published("app/web:old") {
		t.Error("what a restored registry shows was published")
	}
	c.put(t, "app/web", "old", note("pushed again"))
	m.publishes("app/web:old")
	g.refuses(nil)
	eventually(t, "a sweep reads all", m.sweepErr)
	c.put(t, "closed/app", "2", note("closed 2"))
	m.publishes("closed/app:2")
	if m.published("closed/app:1") {
		t.Error("closed/app:1 was there before, and is published")
	}
}

// TestBaseline_Wiped: after a registry has lost everything, an old image that is pushed again is a push,
// even without a notification.
func TestBaseline_Wiped(t *testing.T) { inWorld(t, testBaselineWiped) }

func testBaselineWiped(t *testing.T) {
	before, after := newCounting(t, embeddedRegistry(t)), newCounting(t, embeddedRegistry(t))
	s := newSwitchable(t, before)
	before.put(t, "app/lone", "old", note("old"))
	m := newMaster(t, s.url, "").start().ready()
	m.leaves("app/lone:old")
	m.hasMarker()
	s.use(t, after)
	until(t, "the loss is noticed", func() bool { return m.history.DistrustNow().Losses == 1 && m.history.ReposListed() })
	m.leaves()
	after.put(t, "app/lone", "old", note("old"))
	m.publishes("app/lone:old")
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
			c := newCounting(t, direct)
			digest := c.put(t, "app/web", "old", note("old"))
			c.put(t, "app/web", "new", note("new"))
			m := newMaster(t, direct, "")
			s, err := store.Open(store.Config{Dir: filepath.Join(m.cfg.DataDir, "store")})
			must(t, err)
			err = s.PutRefState("app/web:old", store.RefState{Base: digest, At: time.Now()})
			if finished {
				err = errors.Join(err, s.PutValue(history.BaselineKey, []byte(time.Now().UTC().Format(time.RFC3339))))
			}
			must(t, errors.Join(err, s.Close()))
			m.start().ready()
			if finished {
				m.publishes("app/web:new")
				m.leaves("app/web:old")
				return
			}
			m.leaves("app/web:old", "app/web:new")
			c.put(t, "app/web", "newer", note("newer"))
			m.publishes("app/web:newer")
		})
	}
}

// TestBaseline_DeletedAndPushedAgain: an old image whose tag was deleted is forgotten, so the same content is
// a push when it comes again.
func TestBaseline_DeletedAndPushedAgain(t *testing.T) { inWorld(t, testBaselineDeletedAndPushedAgain) }

func testBaselineDeletedAndPushedAgain(t *testing.T) {
	direct := embeddedRegistry(t)
	c := newCounting(t, direct)
	c.put(t, "app/web", "old", note("old"))
	c.put(t, "app/web", "stays", note("stays"))
	m := newMaster(t, direct, "").start().ready()
	m.leaves("app/web:old", "app/web:stays")
	client := registryClient(t, registry.Config{Type: registry.TypeOCI, URL: direct})
	must(t, client.DeleteTag(t.Context(), "app/web", "old"))
	m.leaves("app/web:stays")
	c.put(t, "app/web", "old", note("old"))
	m.publishes("app/web:old")
	m.leaves("app/web:stays")
}

// TestBaseline_AwayWithoutAMarker: if the registry can't have a marker, old images that disappear for a
// while are still old when they return. That happens if a volume was not mounted.
func TestBaseline_AwayWithoutAMarker(t *testing.T) { inWorld(t, testBaselineAwayWithoutAMarker) }

func testBaselineAwayWithoutAMarker(t *testing.T) {
	direct := embeddedRegistry(t)
	c, g := newCounting(t, direct), newGate(t, direct)
	c.put(t, "app/web", "old", note("old"))
	c.put(t, "app/web", "stays", note("stays"))
	g.refuses(func(r *http.Request) bool { return r.Method == http.MethodPut || r.Method == http.MethodPost })
	m := newMaster(t, g.url, "").start().ready()
	m.leaves("app/web:old", "app/web:stays")
	client := registryClient(t, registry.Config{Type: registry.TypeOCI, URL: direct})
	must(t, client.DeleteTag(t.Context(), "app/web", "old"))
	m.leaves("app/web:stays")
	c.put(t, "app/web", "old", note("old"))
	m.leaves("app/web:old", "app/web:stays")
	c.put(t, "app/web", "old", note("pushed again"))
	m.publishes("app/web:old")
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
	c := newCounting(t, embeddedRegistry(t))
	c.fill(t, refs, tagsPer)
	m := newMaster(t, c.url, "")
	m.cfg.Sweep.Interval = 24 * time.Hour
	m.start().ready()
	until(t, "what the tags show is known", func() bool {
		return m.queue.Idle() && m.history.Existing.Images.Load() == refs && !unread(storedStates(t, m.Agent))
	})
	const ofHolds = 1 // only the first sweep lists the private holds
	if lists, tags, read := c.of("GET tags"), c.of("HEAD manifests"), c.read; lists != 2*refs/tagsPer+ofHolds || tags != refs || read != 0 {
		t.Errorf("a first sweep of %d refs asked for %d lists and %d tags, and read %d manifests", refs, lists, tags, read)
	}
	c.sweep(t, m.Agent, false) // finds which blobs can be mounted
	c.unchanged(t, m.Agent, refs, refs/tagsPer, 0)
}
