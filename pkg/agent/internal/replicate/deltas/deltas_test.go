package deltas

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/delta/recompress"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// site is a Site at headquarters with a registry in memory. All its images are in the repository "app".
type site struct {
	*Site
	t      *testing.T
	node   *parttest.Node
	remote *world.Registry
}

// atSite runs a test in virtual time.
func atSite(t *testing.T, test func(*testing.T, *site)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		state := parttest.New(t, &config.Config{Site: "hq-a", Group: "hq", DataDir: t.TempDir()})
		host := world.New(t, 1).Host(state.Config.Site, "")
		remote := host.Registry(harbortest.Config{Knobs: world.Plain})
		reg := &local.Registry{
			Client: remote.Client(), Headquarters: state.Config.Headquarters(), Store: state.Store, Stored: state.Refs.Stored,
			Logger: state.Logger,
		}
		content := &source.Local{
			Registry:        reg,
			Checks:          local.NewChecks(),
			Store:           state.Store,
			CatalogName:     func(name string) (string, bool) { return name, true },
			ManifestLimiter: source.NewManifestLimiter(),
			Logger:          state.Logger,
		}
		node := state.Found(t)
		neighbors := &source.Neighbors{Config: state.Config, Node: node}
		sites := &source.Sites{Neighbors: neighbors, Local: content, Refs: state.Refs, Fetcher: new(transfer.Fetcher)}
		deltas, err := New(Deps{
			Config: state.Config, Content: &source.Server{Sites: sites, Desired: state.Desired},
			Metrics: prometheus.NewRegistry(), Logger: state.Logger,
		})
		s := &site{Site: deltas, t: t, node: node, remote: remote}
		s.must(err)
		defer s.Close()
		test(t, s)
	})
}

func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// publish pushes and publishes an image, and returns the request for its layer. Versions differ in one byte.
func (s *site) publish(tag string, version byte) transfer.Request {
	return s.publishFile(tag, append(registrytest.Bytes(1, 64<<10), version))
}

func (s *site) publishFile(tag string, file []byte) transfer.Request {
	var layer bytes.Buffer
	zw := gzip.NewWriter(&layer)
	tw := tar.NewWriter(zw)
	s.must(tw.WriteHeader(&tar.Header{Name: "app", Size: int64(len(file))}))
	_, err := tw.Write(file)
	s.must(errors.Join(err, tw.Close(), zw.Close()))

	img, content := registrytest.NewImage(1, layer.Bytes()), s.Content.Local
	registrytest.Push(s.t, content.Registry.Client, "app", tag, img)
	_, _, err = content.ReadToPublish(s.t.Context(), "app", img.Manifest.Digest)
	s.must(err)
	s.node.Publish("app", tag, img.Manifest)
	time.Sleep(time.Second) // the next image is newer
	return transfer.Request{
		Repository: "app", Tag: tag, Root: img.Manifest.Digest, Digest: registry.DigestOf(layer.Bytes()), Size: int64(layer.Len()),
	}
}

// update publishes two versions, and returns a request to make the delta between them.
func (s *site) update() *transferv1.OfferDeltaRequest {
	base, target := s.publish("1", 1), s.publish("2", 2)
	delta := transfer.Delta{
		Base: base.Digest, Target: target.Digest, TargetSize: target.Size, Libraries: uint64(recompress.Available()),
	}
	return &transferv1.OfferDeltaRequest{Purpose: target.Purpose(), Delta: delta.Message(), Make: true}
}

func (s *site) wantOffer(req *transferv1.OfferDeltaRequest, want error) *transferv1.OfferDeltaResponse {
	s.t.Helper()
	offer, err := s.Offer(s.t.Context(), req)
	if !errors.Is(err, want) {
		s.t.Fatalf("Offer = %v, %v; want the error %v", offer, err, want)
	}
	return offer
}

// The image of a base is gone, but a repository that has another name in the registry still has the layer.
func TestLocate_RenamedRepository(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		base := layerOf(transfer.Request{
			Repository: "gone",
			Root:       registry.DigestOf([]byte("image")),
			Digest:     registry.DigestOf([]byte("layer")),
		})
		s.must(s.Content.Local.Store.AddBlobs("local/web", base.Digest))
		s.Content.Local.CatalogName = func(name string) (string, bool) { return "app/web", name == "local/web" }

		if found := s.locate(&base); !found || base.Repository != "app/web" {
			t.Errorf("locate = %v, and the repository is %q", found, base.Repository)
		}
	})
}

func TestOffer_MakesDeltaOnceAndOnDemand(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		req := s.update()
		req.Make = false
		if estimate := s.wantOffer(req, nil); estimate.GetDigest() != "" {
			t.Errorf("a request for an estimate has made the delta: %v", estimate)
		}
		parttest.Pass(2 * idleTimeout) // the cancelled build must not count as failed
		req.Make = true
		offer := s.wantOffer(req, nil)
		if !s.inSpool(offer.GetDigest()) || offer.GetSize() > 4<<10 {
			t.Fatalf("the offer is %v, want a small delta in the spool", offer)
		}
		s.remote.Requests() // empties the list
		if s.wantOffer(req, nil); len(s.remote.Requests()) > 0 {
			t.Error("a second offer has read the registry")
		}
		s.must(s.Content.Local.Store.Spool().Remove(offer.GetDigest(), nil))
		if s.wantOffer(req, nil); !s.inSpool(offer.GetDigest()) {
			t.Error("an evicted delta was not made again with the same digest")
		}
	})
}

func TestOffer_Refusals(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		req := s.update()
		s.Config.Delta = "never"
		s.wantOffer(req, transfer.ErrNotFound)
		s.Config.Delta = "auto"
		s.wantOffer(req, nil)

		elsewhere := proto.CloneOf(req)
		elsewhere.Purpose.Repository = "other"
		s.wantOffer(elsewhere, transfer.ErrNotFound)

		elsewhere.Delta.BaseRepository, elsewhere.Caller = "app", &transferv1.Caller{Group: "hq"}
		s.wantOffer(elsewhere, transfer.ErrNotFound) // an older agent has forwarded it

		req.Delta.Target = registry.DigestOf(nil)
		s.wantOffer(req, transfer.ErrUnavailable) // another member may have it
	})
}

func TestOffer_BacksOffAfterFailure(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		req := s.update()
		repair := s.remote.AddFault(harbortest.Fault{Match: harbortest.On("GET", "/blobs/"), Status: http.StatusForbidden})
		s.wantOffer(req, transfer.ErrNotFound)
		repair()
		s.wantOffer(req, transfer.ErrNotFound)
		parttest.Pass(makeBackoff)
		s.wantOffer(req, nil)
	})
}

func TestOffer_KeepsNoDeltaOfPurgedImage(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		req := s.update()
		record, _ := s.node.Catalog().Get(catalog.Ref{Repository: "app", Tag: "2"})
		s.node.Purge(record)
		s.wantOffer(req, transfer.ErrNotFound)
		if left := s.Content.Local.Store.Spool().List(); len(left) > 0 {
			t.Errorf("the spool has %v", left)
		}
	})
}

func TestOffer_PurgedImageIsNoBase(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		req := s.update()
		record, _ := s.node.Catalog().Get(catalog.Ref{Repository: "app", Tag: "1"})
		req.Delta.BaseRoot = record.GetTarget().GetDigest()
		s.wantOffer(req, nil)
		s.node.Purge(record)
		s.wantOffer(req, transfer.ErrNotFound)
	})
}

func TestConfirm_OnlyWhatWasOffered(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		req := s.update()
		offer := s.wantOffer(req, nil)
		fetch := &transferv1.FetchRequest{Purpose: req.Purpose, Delta: req.Delta, Digest: offer.Digest, Size: offer.Size}
		s.must(s.Confirm(t.Context(), fetch))
		fetch.Digest = req.Delta.Base
		if err := s.Confirm(t.Context(), fetch); !errors.Is(err, transfer.ErrNotFound) {
			t.Errorf("confirming another blob as the delta: %v", err)
		}
	})
}

func TestCandidates_MostSimilarThenNewest(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		var layers []string
		for version, seed := range []uint64{1, 2, 1, 3} {
			layers = append(layers, s.publishFile(fmt.Sprint(version), append(registrytest.Bytes(seed, 64<<10), byte(version))).Digest)
		}
		req := s.publish("new", 9)
		order := func() (got []int) {
			for _, c := range s.candidates(t.Context(), t.Context(), req) {
				got = append(got, slices.Index(layers, c.Digest))
			}
			return got
		}
		if got := order(); !slices.Equal(got, []int{3, 2, 1, 0}) {
			t.Errorf("without a sketch, the order is %v", got)
		}
		s.localSketch(t.Context(), layerOf(req))
		if got := order(); !slices.Equal(got, []int{2, 1, 0, 3}) || s.sketches.get(layers[1]) != nil {
			t.Errorf("the order is %v, or the search has read more than it needed", got)
		}
		again := sketchCache{store: s.sketches.store}
		if !bytes.Equal(again.get(layers[2]), s.sketches.get(layers[2])) || again.get(layers[2]) == nil {
			t.Error("a restart loses the sketches")
		}
	})
}

func TestWaitFor_RefusesCircles(t *testing.T) {
	s := &Site{attempts: map[string]*attempt{}}
	for _, digest := range []string{"a", "b", "c"} {
		s.attempts[digest] = &attempt{Site: s}
	}
	a, b, c := s.attempts["a"], s.attempts["b"], s.attempts["c"]
	if !a.trySetAwaited("b") || !b.trySetAwaited("c") || c.trySetAwaited("a") || !c.trySetAwaited("whole") {
		t.Errorf("they wait for %q, %q and %q", a.awaitedDigest, b.awaitedDigest, c.awaitedDigest)
	}
}

func TestLanes_Order(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l lanes
		var wg sync.WaitGroup
		jobs := []*job{
			{cost: longJob},
			{cost: time.Second}, // runs beside the long job, and is not interrupted
			{cost: time.Second},
			{cost: time.Second, priority: transferv1.Priority_PRIORITY_URGENT},
		}
		for _, j := range jobs {
			wg.Go(func() { _ = l.run(t.Context(), j, func() error { time.Sleep(j.cost); return nil }) })
			synctest.Wait()
		}
		if got := l.timeUntilDone(jobs[2]); got != 3*time.Second {
			t.Errorf("the last short job is expected to end in %v, want 3s", got)
		}
		wg.Wait()
		for i, want := range []time.Duration{0, 0, 2 * time.Second, time.Second} {
			if got := jobs[i].began.Sub(jobs[0].began); got != want {
				t.Errorf("job %d began after %v, want %v", i, got, want)
			}
		}
	})
}

func TestLanes_LearnSpeed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l lanes
		_ = l.run(t.Context(), &job{cost: time.Second}, func() error { time.Sleep(5 * time.Second); return nil })
		_ = l.run(t.Context(), &job{cost: time.Second}, func() error { return errBehind })
		if got := l.timeUntilDone(&job{cost: time.Second}); got != 3*time.Second {
			t.Errorf("after a slow job and a quick failure, the estimate is %v, want 3s", got)
		}
		for range 100 {
			l.decay()
		}
		if got := l.timeUntilDone(&job{cost: time.Second}); got.Round(time.Millisecond) != time.Second {
			t.Errorf("the estimate has decayed to %v, want 1s", got)
		}
	})
}
