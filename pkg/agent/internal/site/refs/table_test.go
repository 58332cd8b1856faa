package refs

import (
	"cmp"
	"context"
	"errors"
	"go/token"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/store"
)

// fixture is a table with its catalog, store and queue.
type fixture struct {
	*Table
	t       *testing.T
	catalog *catalog.Machine
	store   *store.Store
	queue   *queue.Queue
}

var (
	v1 = catalog.Ref{Repository: "app", Tag: "v1"}
	v2 = catalog.Ref{Repository: "app", Tag: "v2"}
)

// newFixture returns the table of a city whose catalog has app:v1 at revision 1 and app:v2 at revision 2.
func newFixture(t *testing.T) *fixture {
	s, err := store.Open(store.Config{Dir: t.TempDir(), NoSync: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	f := &fixture{t: t, catalog: catalog.New(), store: s}
	applied(t, f.catalog, importInto("e1", 2, "", false, "v1", "v2"))
	f.restart(nil)
	return f
}

// restart opens the table again, as a new process with some rules for names would.
func (f *fixture) restart(names *rename.Map) {
	view, err := desired.New(&config.Config{Site: "sz-a", Group: "hq/gd/sz"}, f.catalog.Snapshot)
	f.must(err)
	f.queue = queue.NewQueue()
	f.t.Cleanup(f.queue.Stop)
	f.Table, err = Open(Deps{Site: "sz-a", Store: f.store, Desired: view, Names: names, Queue: f.queue, Report: wait.NewNotifier()})
	f.must(err)
}

// reports returns what the site reports of v1 and v2.
func (f *fixture) reports() map[string]*treev1.PendingRef {
	changes, _ := f.TakeChanges(v1, v2)
	all := map[string]*treev1.PendingRef{}
	counts, _ := f.Counts()
	for ref, p := range changes {
		if p != nil {
			all[ref.String()] = p
			counts[countedState(p)]--
		}
	}
	for state, n := range counts {
		if n != 0 && state != "" {
			f.t.Errorf("the count of %s is wrong by %d", state, n)
		}
	}
	return all
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) record(ref catalog.Ref) *catalogv1.Record {
	wanted, _ := f.catalog.Snapshot().Get(ref)
	return wanted
}

func (f *fixture) stored(ref catalog.Ref) Stored {
	f.t.Helper()
	st, err := f.Stored(ref)
	f.must(err)
	return st
}

// TestTable_Transitions walks a ref through its states. When it is synced again, nothing of it is in memory.
func TestTable_Transitions(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	refused := Failure{Err: &registry.Error{Status: http.StatusForbidden}, Cause: &treev1.Trouble{}, Attempts: 1}
	for _, step := range []struct {
		name      string
		do        func()
		state     string
		hasReason bool
	}{
		{"a synced ref does not fail", func() { f.Fail(v1, refused) }, "", false},
		{"a record arrives", func() { f.Want(v1, 1) }, Waiting, false},
		{"a worker begins", func() { f.Begin(v1, 1, "") }, Delivering, false},
		{"the registry refuses", func() { f.Fail(v1, refused) }, Failed, true},
		{"the reason stays during the next attempt", func() { f.Begin(v1, 1, "") }, Delivering, true},
		{"the tag is left", func() { f.Leave(v1, 1, Difference{State: Accepted, Reason: "shadow"}) }, Accepted, true},
		{"the same record again", func() { f.Want(v1, 1) }, Accepted, true},
		{"a delivery drops that reason", func() { f.Begin(v1, 1, "") }, Delivering, false},
		{"a freeze", func() { f.Leave(v1, 1, Difference{State: Held, Reason: "frozen"}) }, Held, true},
		{"a held tag does not wait for the link", func() { f.Await(v1, &Wait{For: queue.Link, Reason: sentence.Value("stopped")}) }, Held, true},
		{"a new record is decided again", func() { f.Want(v1, 3) }, Waiting, false},
		{"the old record ends nothing", func() { f.Done(v1, 2) }, Waiting, false},
		{"the new one does", func() { f.Done(v1, 3) }, "", false},
		{"a record arrives that a restore will lose", func() { f.Want(v1, 4) }, Waiting, false},
		{"the catalog's record ends that", func() { f.Done(v1, 1) }, "", false},
	} {
		step.do()
		all := f.reports()
		if p := f.Pending(v1); p.GetState() != step.state || (p.GetReason() != "") != step.hasReason || all["app:v1"] != p {
			t.Fatalf("%s: the ref is %v, and the report has %v", step.name, p, all)
		}
	}
	if len(f.entries)+f.pending.all.Len()+len(f.unpublished) > 0 {
		t.Errorf("left in memory: %v", f.entries)
	}
}

// TestTable_SurvivesARestart: the intent and the base are stored. They do not count under another name.
func TestTable_SurvivesARestart(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	digest := f.record(v1).GetTarget().GetDigest()
	f.must(f.Intend(f.record(v1), ""))
	f.restart(nil)
	if st := f.stored(v1); st.Base != "" || !st.IsOwn(digest) || st.IntentRevision != 1 {
		t.Errorf("after a crash before the put: %+v", st)
	}
	f.Want(v1, 1)
	f.must(f.MarkDelivered(f.record(v1), time.Now()))
	if p := f.Pending(v1); p != nil {
		t.Errorf("it is still pending: %v", p)
	}
	f.restart(nil)
	if st := f.stored(v1); st.Base != digest || st.BaseRevision != 1 || st.Intent != "" || st.Epoch != "e1" {
		t.Errorf("after the delivery: %+v", st)
	}
	f.restart(naming.RenameRules([]config.Rename{{Match: "app", As: "mirror/app"}}))
	if has, err := f.HasTags("app"); f.stored(v1).Known || has || err != nil {
		t.Errorf("under another name: %+v, %v", f.stored(v1), err)
	}
}

func TestTable_RetainForgetsWhatTheCatalogDropped(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	gone := catalog.Ref{Repository: "app", Tag: "v3"}
	f.Want(v1, 1)
	f.Want(gone, 3)
	f.SetAhead(gone, 3)
	f.Retain(f.catalog.Snapshot())
	if pending, _ := f.AllPending(); len(f.entries) != 1 || len(pending) != 1 || pending[v1.String()] == nil {
		t.Errorf("pending: %v", pending)
	}
}

func TestTable_DropNeedsTheRecordGone(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	listed, gone := catalog.RefOf(f.record(v1)), catalog.Ref{Repository: "secret/keys", Tag: "latest"}
	for ref, stays := range map[catalog.Ref]bool{listed: true, gone: false} {
		f.Begin(ref, 1, "")
		if f.DropWithoutRecord(ref); (f.Pending(ref) != nil) != stays {
			t.Errorf("%s is pending as %v", ref, f.Pending(ref))
		}
	}
}

func TestTable_RetainEndsADelivery(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	err := f.RunDelivery(t.Context(), f.record(v1), false, func(ctx context.Context) error {
		if f.Retain(f.catalog.Snapshot()); ctx.Err() != nil {
			t.Error("a catalog with the ref ended the delivery")
		}
		f.Retain(catalog.New().Snapshot())
		return ctx.Err()
	})
	if !errors.Is(err, causes.ErrChanged) {
		t.Errorf("the error is %v", err)
	}
}

// TestTable_NotesAreBounded: many records push out the oldest note of their own kind, and no other.
func TestTable_NotesAreBounded(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.NotePush(v1, Push{At: time.Now(), Digest: "sha256:a"})
	f.NoteSeen(f.record(v2))
	for i := range maxNotes {
		f.NoteSeen(&catalogv1.Record{Repository: "many", Tag: strconv.Itoa(i), Revision: 1})
	}
	if !f.SeenAt(f.record(v2)).IsZero() || f.LastPush(v1).Digest == "" || len(f.entries) != maxNotes+1 {
		t.Errorf("%d entries; the push is %+v", len(f.entries), f.LastPush(v1))
	}
}

// TestWaits: the table in the design has the events of the queue in their order, each with the state that a ref gets.
func TestWaits(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	find := func(file, pattern string) [][]string {
		text, err := os.ReadFile(file)
		f.must(err)
		return regexp.MustCompile(pattern).FindAllStringSubmatch(string(text), -1)
	}
	events := find("../../model/queue/wait.go", `(?m)^\t(\w+)(?: Event = 1 << iota)?$`)
	events = slices.DeleteFunc(events, func(m []string) bool { return !token.IsExported(m[1]) })
	rows := find("../../../DESIGN.md", "(?m)^\\| `([A-Z]\\w+)` \\| (?:`(\\w+)`|unchanged) ")
	if len(rows) != len(events) || len(waits) != len(events) {
		t.Fatalf("%d events have %d transitions and %d rows in pkg/agent/DESIGN.md", len(events), len(waits), len(rows))
	}
	for i, row := range rows {
		f.Begin(v1, 1, "")
		f.Await(v1, &Wait{For: 1 << i, Reason: sentence.Value("it waits")})
		if got := f.Pending(v1).GetState(); row[1] != events[i][1] || got != cmp.Or(row[2], Delivering) {
			t.Errorf("%s makes a ref %s, but its row begins with %s", events[i][1], got, row[0])
		}
	}
}

func TestTable_UnkeepEndsADelivery(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	err := f.RunDelivery(t.Context(), f.record(v1), false, func(ctx context.Context) error {
		if f.CancelDelivery(v2); ctx.Err() != nil {
			t.Error("another ref ended the delivery")
		}
		f.CancelDelivery(v1)
		return ctx.Err()
	})
	if !errors.Is(err, causes.ErrChanged) || len(f.entries) > 0 {
		t.Errorf("the error is %v, and %d entries are left", err, len(f.entries))
	}
}

// TestTable_Old: a push to an old tag wins against a worker that read the tag before the push.
func TestTable_Old(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	a, b := catalog.Ref{Repository: "app", Tag: "a"}, catalog.Ref{Repository: "app", Tag: "b"}
	f.must(f.MarkOld("app", map[string]bool{"a": true, "b": true, "v1": true}, time.Time{}))
	if !f.stored(a).IsOld() || f.stored(v1).Known {
		t.Fatalf("after the list: %+v, and %+v for a ref of the catalog", f.stored(a), f.stored(v1))
	}
	before := f.stored(a)
	f.must(f.PushOverOld(a, "sha256:new", true))
	f.must(f.SetOldDigest(a, before, "sha256:new", time.Now()))
	f.must(f.MarkOldGone(a, true))
	if st := f.stored(a); st.IsOld() || !st.Known {
		t.Errorf("after a push: %+v", st)
	}
	f.must(f.SetOldDigest(b, f.stored(b), "sha256:old", time.Now()))
	f.must(f.MarkOldGone(b, false))
	if st := f.stored(b); !st.IsOld() || !st.Gone || st.Base != "sha256:old" {
		t.Errorf("missing in a registry without a marker: %+v", st)
	}
	f.must(f.MarkOld("app", nil, time.Now().Add(time.Second)))
	if st := f.stored(b); st.Known {
		t.Errorf("after the registry was wiped: %+v", st)
	}
}
