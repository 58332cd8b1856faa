package reconciler

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// countedStore counts the states that are read.
type countedStore struct {
	*store.Store
	reads int
}

func (c *countedStore) RefState(ref string) (store.RefState, bool, error) {
	c.reads++
	return c.Store.RefState(ref)
}

// addRecords publishes one tag in each of some repositories, which have their numbers as names.
func (s *site) addRecords(n int) (records []*catalogv1.Record) {
	for i := range n {
		records = append(records, s.apply(&catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
			Revision: s.Catalog.Snapshot().Position().GetRevision() + 1, Repository: fmt.Sprint(i), Tag: "1", Origin: "hq1",
			Target: &catalogv1.Descriptor{MediaType: registry.MediaTypeOCIManifest, Digest: imageA, Size: 1},
		}}}))
	}
	return records
}

// restart follows the catalog with a new table and a new queue, and returns how many states that has read at once.
func (s *site) restart(backlog int) (reads int, stop func()) {
	disk := &countedStore{Store: s.Store.Store}
	s.Queue = queue.NewQueue()
	s.Queue.Backlog = backlog
	var err error
	s.Refs, err = refs.Open(refs.Deps{Store: disk, Desired: s.Desired, Queue: s.Queue, Report: s.Report})
	s.must(err)
	stop = s.follow()
	return disk.reads, stop
}

// noOwnRecords stands for a publisher at which nothing waits.
type noOwnRecords struct{ OwnRecords }

func (noOwnRecords) QueueSignaturesOf(*catalogv1.Record) {}

// follow follows the catalog until stop is called.
func (s *site) follow() (stop func()) {
	f := &Follower{
		Config: s.Config, Node: watchedTree{}, Desired: s.Desired, Refs: s.Refs, Names: &naming.Names{}, Queue: s.Queue,
		Store: s.Store, Checks: new(local.Checks), SweptBefore: func() bool { return true }, Report: s.Report, Logger: s.Logger,
		Own: noOwnRecords{},
	}
	ctx, cancel := context.WithCancel(s.t.Context())
	go f.FollowCatalog(ctx)
	synctest.Wait()
	return func() { cancel(); synctest.Wait() }
}

// TestBookmark: a start reads the states of the recent and the open refs, however many others there are.
func TestBookmark(t *testing.T) {
	for _, n := range []int{100, 1000} {
		withSite(t, func(t *testing.T, s *site) {
			s.Desired.BatchSize = 10
			records := s.addRecords(n)
			for _, wanted := range records[1:] {
				s.must(s.Refs.MarkDelivered(wanted, time.Now()))
			}
			without, stop := s.restart(n)
			s.Refs.Leave(catalog.RefOf(records[1]), records[1].GetRevision(), refs.Difference{State: refs.Drifted, Digest: imageB})
			time.Sleep(2 * bookmarkInterval)
			stop()

			with, stop := s.restart(n)
			stop()
			t.Logf("%d records: a start reads %d states without the bookmark, and %d with it", n, without, with)
			pending, reached := s.Refs.AllPending()
			if with > 3*s.Desired.BatchSize || len(pending) != 2 || pending["0:1"] == nil || pending["1:1"] == nil || reached != uint64(n+1) {
				t.Errorf("revision %d is reached, and these are pending: %v", reached, pending)
			}

			s.Config.Registry.Names = "a\tb\n"
			reads, stop := s.restart(n)
			if stop(); reads < n {
				t.Errorf("with other names only %d states were read", reads)
			}
		})
	}
}

// TestFollower_Backlog: old records are queued as the queue drains, and are not reached before. Keys that fail slow that
// down, and do not stop it.
func TestFollower_Backlog(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		s.addRecords(20)
		time.Sleep(recentRecordAge)
		s.publish(imageB)
		_, stop := s.restart(5)
		defer stop()
		time.Sleep(time.Minute)
		if keys := s.Queue.Prompted(); len(keys) != 6 || !slices.Contains(keys, webKey) || s.Refs.Reached() != 6 {
			t.Errorf("revision %d is reached, and these are queued: %v", s.Refs.Reached(), keys)
		}
		go s.Queue.Serve(t.Context(), 1, func(k queue.Key) { s.Queue.Finish(k, queue.Retry(time.Hour)) })
		time.Sleep(time.Minute)
		if n := len(s.Queue.Prompted()); n != 21 || s.Refs.Reached() != 22 {
			t.Errorf("revision %d is reached, and %d keys are queued", s.Refs.Reached(), n)
		}
		s.Queue.Stop()
	})
}

// TestFollower_TimerIsNoProgress: a ref that is in a loop stays slow while the catalog does not change.
func TestFollower_TimerIsNoProgress(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		_, stop := s.restart(5)
		defer stop()

		var attempts atomic.Int64
		go s.Queue.Serve(t.Context(), 1, func(k queue.Key) {
			attempts.Add(1)
			s.Queue.Add(k)
			s.Queue.Finish(k, queue.Result{})
		})
		defer s.Queue.Stop()
		s.Queue.Add(webKey)
		time.Sleep(bookmarkInterval / 2)

		before := attempts.Load()
		time.Sleep(bookmarkInterval)
		if n := attempts.Load() - before; n == 0 || n >= 10 {
			t.Errorf("%d attempts in %s", n, bookmarkInterval)
		}
	})
}

// TestFollower_BacklogOfAnotherEpoch: a revision that went first in the last epoch does not make a deferred record count as
// delivered.
func TestFollower_BacklogOfAnotherEpoch(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		revision := s.addRecords(20)[10].GetRevision()
		time.Sleep(recentRecordAge)
		s.Queue.Backlog = 5
		s.Refs.NoteOutOfTurn(revision)
		defer s.follow()()
		if !s.Refs.IsDeferred("10") || s.Refs.IsProcessed(revision) {
			t.Errorf("revision %d should be deferred, but the report is %v", revision, s.Refs.Coverage())
		}
	})
}
