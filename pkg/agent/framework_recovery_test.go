// This file has helpers that save, lose and restore headquarters.

package agent

import (
	"bytes"
	"fmt"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

func (s *site) saveCatalog() *catalog.Snapshot { return s.agent.Node.Catalog().Portable() }

// startEmpty starts the agent of a headquarters without data, and waits until it accepts a restore.
func (s *site) startEmpty() {
	s.t.Helper()
	s.start()
	eventually(s.t, s.name+" leads", func() error {
		if level := s.agent.Node.Catalog().Level(); level < feature.Recovery {
			return fmt.Errorf("it is at feature level %d", level)
		}
		return nil
	})
}

// restoreCatalog does what "fanoutctl catalog restore" does.
func (s *site) restoreCatalog(saved *catalog.Snapshot) *treev1.RecoveryReport {
	s.t.Helper()
	var file bytes.Buffer
	_, err := saved.WriteTo(&file)
	must(s.t, err)
	stream, err := s.admin.RestoreCatalog(s.t.Context())
	must(s.t, err)
	must(s.t, stream.Send(&adminv1.RestoreCatalogRequest{Data: file.Bytes()}))
	resp, err := stream.CloseAndRecv()
	must(s.t, err)
	return resp.GetReport()
}

// beginRestore restores a catalog, and gives the groups the time to answer. The restore then waits for finishRestore.
func (s *site) beginRestore(saved *catalog.Snapshot) {
	s.t.Helper()
	_, err := s.agent.Node.BeginRestore(s.t.Context(), "test", saved, func(yield func(*catalogv1.Record, error) bool) {
		saved.Records()(func(rec *catalogv1.Record) bool { return yield(rec, nil) })
	})
	must(s.t, err)
	time.Sleep(time.Minute)
}

func (s *site) finishRestore(order *treev1.RecoveryOrder) (*treev1.RecoveryReport, error) {
	resp, err := s.admin.FinishRestore(s.t.Context(), &adminv1.FinishRestoreRequest{Order: order})
	return resp.GetReport(), err
}

// forbidImage fails the test if one of the sites serves a digest by a ref, until stop is called or the test ends.
func forbidImage(ref, digest string, sites ...*site) (stop func()) {
	t, at := sites[0].t, refOf(ref)
	done := make(chan struct{})
	var polling sync.WaitGroup
	for _, s := range sites {
		polling.Go(func() {
			for {
				if d, _ := s.registry.Resolve(t.Context(), at.Repository, at.Tag); d.GetDigest() == digest {
					t.Errorf("%s has moved %s back", s.name, ref)
					return
				}
				select {
				case <-done:
					return
				case <-time.After(time.Second):
				}
			}
		})
	}
	stop = sync.OnceFunc(func() {
		close(done)
		polling.Wait()
	})
	t.Cleanup(stop)
	return stop
}
