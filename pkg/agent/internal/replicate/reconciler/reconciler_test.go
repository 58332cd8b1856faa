package reconciler

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

var (
	web    = catalog.Ref{Repository: "web", Tag: "v1"}
	webKey = queue.KeyOf(web)

	imageA, imageB, imageC = registry.DigestOf([]byte("a")), registry.DigestOf([]byte("b")), registry.DigestOf([]byte("c"))
)

// site is a Keeper at headquarters whose registry has one tag. It fakes the parts that make requests, and notes
// their actions. A method that it lacks panics.
type site struct {
	*parttest.State
	History
	Deliverer
	Publisher
	Announcements

	t      *testing.T
	keeper *Reconciler

	shows       string
	wiped, lost bool  // lost: the site has noted that the registry was wiped
	fails       error // of deliveries
	actions     []string
	waits       []time.Duration // after failures
}

// withSite runs a test in virtual time, at a site that has delivered imageA.
func withSite(t *testing.T, test func(*testing.T, *site)) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{State: parttest.New(t, &config.Config{Site: "hq1", Group: "hq"}), t: t, shows: imageA}
		var err error
		s.History, err = history.Open(history.Deps{Config: s.Config, Store: s.Store, Desired: s.Desired, Refs: s.Refs})
		s.must(err)
		s.keeper = &Reconciler{
			Config: s.Config, Env: env.Real(), Desired: s.Desired, Refs: s.Refs, Queue: s.Queue, Events: s.Events,
			Checks: local.NewChecks(), Registry: s, History: s, Sharing: s, Announced: s, Deliverer: s, Publisher: s, Logger: s.Logger,
			RepairHolds: func(context.Context, catalog.Ref) error { return s.did("holds") },
			Failed:      func(_ queue.Key, _ refs.Failure, wait time.Duration) { s.waits = append(s.waits, wait) },
		}
		s.apply(&catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e1"}}})
		s.apply(&catalogv1.Change{Kind: &catalogv1.Change_SetSettings{SetSettings: &catalogv1.SetSettings{
			Settings: &catalogv1.GroupSettings{Publish: &catalogv1.PublishSettings{
				Repositories: []string{"**"}, Existing: "publish", Deletes: "propagate",
			}},
		}}})
		s.must(s.Refs.MarkDelivered(s.publish(imageA), time.Now()))
		time.Sleep(time.Hour)
		test(t, s)
	})
}

func (s *site) Check(context.Context)   {}
func (s *site) Recheck(context.Context) {}

func (s *site) AwaitRescan(context.Context, string, string) bool { return false }

func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *site) apply(c *catalogv1.Change) *catalogv1.Record {
	s.t.Helper()
	r := s.Catalog.Apply(&catalogv1.Command{Actor: "test", Time: timestamppb.Now(), Changes: []*catalogv1.Change{c}})[0]
	s.must(r.Err)
	return r.Record
}

// publish enters a push at another site in the catalog.
func (s *site) publish(digest string) *catalogv1.Record {
	last := s.Catalog.Snapshot().Position().GetRevision()
	was, _ := s.Catalog.Snapshot().Get(web)
	return s.apply(&catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
		Revision: last + 1, Expect: was.GetRevision(), Repository: web.Repository, Tag: web.Tag,
		Origin: "hq2", PushedAt: timestamppb.Now(),
		Target: &catalogv1.Descriptor{MediaType: registry.MediaTypeOCIManifest, Digest: digest, Size: 1},
	}}})
}

// work queues the ref and starts the workers.
func (s *site) work() {
	s.Queue.Add(webKey)
	go s.keeper.Work(s.t.Context())
}

// expect lets some time pass, and checks the actions since the last call.
func (s *site) expect(after time.Duration, want string) {
	s.t.Helper()
	time.Sleep(after)
	synctest.Wait()
	if got := strings.Join(s.actions, " "); got != want {
		s.t.Fatalf("the actions are %q, want %q", got, want)
	}
	s.actions = nil
}

func (s *site) did(action string) error {
	s.actions = append(s.actions, action)
	return nil
}

func (s *site) Observe(context.Context, catalog.Ref) (string, error) { return s.shows, nil }
func (s *site) IsListed(context.Context, catalog.Ref) (bool, error)  { return false, nil }
func (s *site) IsIntact(context.Context) (bool, error)               { return !s.wiped, nil }
func (s *site) Distrusted(catalog.Ref, refs.Stored, string) bool     { return s.lost }
func (s *site) IsFromBeforeLoss(st refs.Stored) bool                 { return s.lost && st.Known }
func (s *site) Expects(queue.Key, string) bool                       { return false }
func (s *site) Get(queue.Key) (a publish.Announcement, ok bool)      { return a, false }
func (s *site) NoteServed(queue.Key, string, time.Time)              {}
func (s *site) AwaitsPush(queue.Key, string) bool                    { return false }
func (s *site) NoteSkipped(*catalogv1.Record) error                  { return nil }
func (s *site) FetchSkipped(context.Context, catalog.Ref) error      { return nil }
func (s *site) FetchAhead(context.Context, catalog.Ref) error        { return nil }
func (*site) HasOverwrittenPush(catalog.Ref, *catalogv1.Record, refs.Stored, string) bool {
	return false
}

func (*site) MarkIfOld(context.Context, catalog.Ref, refs.Stored, reconcile.Input) (bool, error) {
	return false, nil
}

func (*site) DatePush(context.Context, catalog.Ref, reconcile.Input) (bool, error) { return false, nil }

func (s *site) PushTime(context.Context, string, string, string) (time.Time, error) {
	return time.Time{}, nil
}

func (s *site) Look(context.Context, catalog.Ref) (string, error, error) { return s.shows, nil, nil }
func (*site) CheckPlatforms(context.Context, catalog.Ref, string) error  { return nil }

func (*site) HandleRefusal(_ context.Context, ref catalog.Ref, _ string, refusal error) *causes.RefusedError {
	return &causes.RefusedError{Ref: ref, Err: refusal}
}

func (*site) MoveWithRollout(context.Context, *catalogv1.Record, string) (bool, error) {
	return false, nil
}

func (*site) SyncReferrers(context.Context, catalog.Ref, *catalogv1.Record) (bool, error) {
	return false, nil
}

func (*site) PublishReferrers(context.Context, catalog.Ref, *catalogv1.Record) (bool, []*catalogv1.Descriptor, error) {
	return false, nil, nil
}

func (s *site) CheckMarker(context.Context) (bool, error) {
	s.lost = s.wiped
	return s.lost, s.did("marker")
}

func (s *site) Deliver(_ context.Context, wanted *catalogv1.Record, _ string) error {
	if s.fails != nil {
		return s.fails
	}
	s.shows = catalog.TagDigest(wanted)
	return errors.Join(s.did("deliver"), s.Refs.MarkDelivered(wanted, time.Now()))
}

func (s *site) Freeze(context.Context, *catalogv1.Record, string, *catalogv1.Freeze, time.Time) error {
	return s.did("freeze")
}

func (s *site) PublishPush(context.Context, catalog.Ref, *catalogv1.Record, string, time.Time) error {
	return s.did("publish")
}

func (s *site) PublishDeletion(context.Context, *catalogv1.Record, time.Time) error {
	return s.did("unpublish")
}

func (s *site) RecordConflict(context.Context, catalog.Ref, *catalogv1.Record, string, string) error {
	return s.did("conflict")
}

func TestReconciler_DeliversNewRecord(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		s.publish(imageB)
		s.work()
		s.expect(0, "deliver")
		if s.shows != imageB || !s.Queue.Idle() {
			t.Errorf("the tag shows %s, and the queue is idle: %v", s.shows, s.Queue.Idle())
		}
	})
}

func TestReconciler_SweepOnlyRequeues(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		wanted := s.publish(imageB)
		s.must(s.keeper.reconcileTag(t.Context(), web, queue.Swept))
		s.expect(0, "")
		if p := s.Refs.Pending(web); p.GetRevision() != wanted.GetRevision() {
			t.Errorf("the ref is reported as %v", p)
		}
		go s.keeper.Work(t.Context())
		s.expect(0, "deliver")
	})
}

func TestReconciler_DecidingChangesNothing(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		before, err := s.Refs.Stored(web)
		s.must(err)
		decide := func(shows string, want reconcile.Next) {
			t.Helper()
			f, err := s.keeper.readLocalFacts(web, queue.Prompted)
			s.must(err)
			s.keeper.gather(f, shows)
			d, err := s.keeper.decide(t.Context(), f)
			s.must(err)
			s.expect(time.Second, "")
			after, err := s.Refs.Stored(web)
			s.must(err)
			if d.Next != want || after != before || s.Refs.NextWork(web) != nil || s.Refs.DisputedFor(web, shows) != 0 ||
				!s.Queue.Idle() {
				t.Errorf("after the decision %+v, the store has %+v, and the report is %v", d, after, s.Refs.NextWork(web))
			}
		}
		decide(imageC, reconcile.Act)
		s.wiped = true
		decide("", reconcile.Distrust)
		s.publish(imageB)
		decide(imageA, reconcile.Act)
		decide(imageC, reconcile.Pause)
	})
}

func TestReconciler_ConflictWaitsForNotification(t *testing.T) {
	for want, notified := range map[string]bool{"conflict deliver": false, "publish": true} {
		withSite(t, func(_ *testing.T, s *site) {
			s.publish(imageB)
			time.Sleep(time.Hour)
			s.shows = imageC
			s.work()
			s.expect(history.NotificationDelay-time.Millisecond, "")
			if notified {
				s.Refs.NotePush(web, refs.Push{Digest: imageC, At: time.Now()})
			}
			s.expect(time.Millisecond, want)
		})
	}
}

// In shadow mode no base is stored. A push without a notification counts only after the tag showed the record.
func TestReconciler_ShadowOrdersMissedPush(t *testing.T) {
	withSite(t, func(_ *testing.T, s *site) {
		s.Config.Mode = config.ModeShadow
		s.must(s.Refs.Forget(web))
		s.Refs.NoteSeen(s.publish(imageB))
		for _, step := range [][2]string{{imageC, ""}, {imageB, ""}, {imageC, "publish"}} {
			s.shows = step[0]
			s.must(s.keeper.reconcileTag(s.t.Context(), web, queue.Prompted))
			s.expect(0, step[1])
		}
	})
}

func TestReconciler_WipedRegistryPublishesNothing(t *testing.T) {
	withSite(t, func(_ *testing.T, s *site) {
		s.shows = ""
		s.work()
		s.expect(0, "unpublish")
		s.wiped = true
		s.Queue.Add(webKey)
		s.expect(time.Second, "marker deliver")
	})
}

func TestReconciler_FrozenTag(t *testing.T) {
	withSite(t, func(_ *testing.T, s *site) {
		s.apply(&catalogv1.Change{Kind: &catalogv1.Change_SetFreeze{SetFreeze: &catalogv1.SetFreeze{
			Freeze: &catalogv1.Freeze{Group: "hq", By: "test", Until: timestamppb.New(time.Now().Add(time.Hour))},
		}}})
		time.Sleep(time.Minute)
		s.publish(imageB)
		s.work()
		s.expect(time.Hour, "freeze")
		s.Queue.Add(webKey)
		s.expect(0, "deliver")
	})
}

func TestReconciler_RetriesWithBackOff(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		s.fails = errors.New("no source has the image")
		s.publish(imageB)
		s.work()
		s.expect(time.Minute, "")
		if n := len(s.waits); n < 8 || n > 13 || s.waits[0] > time.Second || s.waits[n-1] < queue.FetchBackoffMax/2 {
			t.Errorf("the waits are %v", s.waits)
		}
		s.fails = nil
		s.expect(queue.FetchBackoffMax, "deliver")
	})
}

func TestReconciler_ClosesRepair(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		s.fails = causes.ErrChanged
		s.must(s.Refs.RequestRepair(web))
		go s.keeper.Work(t.Context())
		s.expect(0, "")
		if s.Refs.RepairNumber(web) == 0 {
			t.Error("a failed attempt has closed the repair")
		}
		s.fails = nil
		s.expect(time.Second, "deliver holds")
		if s.Refs.RepairNumber(web) != 0 {
			t.Error("the repair is still open")
		}
	})
}

// watchedTree reports a change of the catalog when the test sends one.
type watchedTree struct {
	Tree
	changed chan struct{}
}

func (w watchedTree) Watch() (<-chan struct{}, func())          { return w.changed, func() {} }
func (watchedTree) Received(*catalog.Snapshot) *catalogv1.Scope { return nil }

func TestFollower_QueuesOnlyNewRecords(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		node := watchedTree{changed: make(chan struct{})}
		f := &Follower{
			Config: s.Config, Node: node, Desired: s.Desired, Refs: s.Refs, Names: &naming.Names{}, Queue: s.Queue,
			Store: s.Store, SweptBefore: func() bool { return false }, Report: s.Report, Events: s.Events, Logger: s.Logger,
			Own: noOwnRecords{},
		}
		go f.FollowCatalog(t.Context())
		synctest.Wait()
		if !s.Queue.Idle() || s.Refs.Pending(web) != nil || s.Refs.Reached() != 1 {
			t.Errorf("a delivered record: the report is %v at revision %d", s.Refs.Pending(web), s.Refs.Reached())
		}
		s.publish(imageB)
		node.changed <- struct{}{}
		synctest.Wait()
		if p := s.Refs.Pending(web); p.GetState() != refs.Waiting || p.GetRevision() != 2 || s.Refs.Reached() != 2 {
			t.Errorf("a new record: the report is %v at revision %d", p, s.Refs.Reached())
		}
		go s.keeper.Work(t.Context())
		s.expect(0, "deliver")
	})
}
