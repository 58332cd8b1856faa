package purge

import (
	"errors"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/agenttest"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/store"
)

// site is a Purger with a registry in memory. All its images are in the repository "app".
type site struct {
	*Purger
	t      *testing.T
	node   *parttest.Node
	queue  *queue.Queue
	remote *world.Registry
	images uint64
}

// atSite runs a test in virtual time.
func atSite(t *testing.T, test func(*testing.T, *site)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		state := parttest.New(t, agenttest.City())
		state.Config.Sweep.Interval = time.Hour
		node := state.Found(t)
		host := world.New(t, 1).Host(state.Config.Site, "")
		remote := host.Registry(harbortest.Config{Knobs: world.Plain})
		reg := &local.Registry{
			Client: remote.Client(), Headquarters: state.Config.Headquarters(), Store: state.Store, Stored: state.Refs.Stored,
			Logger: state.Logger,
		}
		test(t, &site{t: t, node: node, queue: state.Queue, remote: remote, Purger: &Purger{
			Config: state.Config, Env: host.Env(), Node: node, Registry: reg, Store: state.Store, Refs: state.Refs,
			Queue: state.Queue, Underway: func(string, map[string]bool) {}, Explainer: state.Explainer(),
			Changed: state.Report, Events: state.Events, Logger: state.Logger, IsStorageShared: func() bool { return false },
		}})
	})
}

func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// push pushes a new image. The tag may be empty.
func (s *site) push(tag string) registry.Manifest {
	s.images++
	img := registrytest.NewImage(s.images, registrytest.Bytes(s.images, 10))
	registrytest.Push(s.t, s.Registry.Client, "app", tag, img)
	return img.Manifest
}

func (s *site) pushIndex(tag string, children ...registry.Manifest) registry.Manifest {
	index := registrytest.NewIndex(children...)
	registrytest.Push(s.t, s.Registry.Client, "app", tag, registrytest.Image{Manifest: index})
	return index
}

// purge publishes a manifest under the tag "leak", purges it, and starts the Purger.
func (s *site) purge(m registry.Manifest) *catalogv1.Record {
	tombstone := s.node.Purge(s.node.Publish("app", "leak", m))
	parttest.Run(s.t, s.Run)
	return tombstone
}

// wantState checks the reported state of a purge after some time, and returns the summary of its problem.
func (s *site) wantState(after time.Duration, purge *catalogv1.Record, want string) (summary string) {
	s.t.Helper()
	parttest.Pass(after)
	report, got := s.Report(), ""
	if slices.Contains(report.GetDone(), purge.GetRevision()) {
		got = states.Purged
	}
	for _, open := range report.GetOpen() {
		if open.GetRevision() == purge.GetRevision() {
			got, summary = open.GetState(), open.GetTrouble().GetSummary()
		}
	}
	if got != want {
		s.t.Fatalf("the state is %q (%s), want %q", got, summary, want)
	}
	return summary
}

func (s *site) wantPresent(want bool, manifests ...registry.Manifest) {
	s.t.Helper()
	for i, m := range manifests {
		if _, has := s.remote.Content("app", m.Digest); has != want {
			s.t.Errorf("the registry has manifest %d: %t, want %t", i, has, want)
		}
	}
}

func TestPurge_RemovesImageAndReferrers(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		leak, other := s.push("leak"), s.push("other")
		signature := registrytest.NewArtifact("application/example", "signed", &leak)
		registrytest.Push(t, s.Registry.Client, "app", "", signature)
		s.must(s.Store.PutManifests(store.Manifest(leak)))
		purge := s.purge(leak)
		s.wantState(time.Second, purge, states.PurgeAwaitsGC)
		s.wantPresent(false, leak, signature.Manifest)
		s.wantPresent(true, other)
		if _, err := s.Store.Manifest(leak.Digest); !errors.Is(err, store.ErrNotFound) {
			t.Errorf("reading the cached manifest: %v, want that it is gone", err)
		}
		if got := s.queue.Prompted(); len(got) != 1 || got[0].Tag != "leak" {
			t.Errorf("the queue has %v, want the purged tag", got)
		}

		s.remote.CollectGarbage()
		s.wantState(3*time.Hour, purge, states.PurgeAwaitsGC) // a request for a layer would delay Harbor's collection
		s.wantState(externalBlobCheckInterval, purge, states.Purged)
	})
}

func TestPurge_RemovesRestoredImage(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		leak := s.push("leak")
		purge := s.purge(leak)
		s.wantState(time.Second, purge, states.PurgeAwaitsGC)
		s.remote.PutManifest("app", "leak", leak.MediaType, leak.Content)
		s.wantState(s.Config.Sweep.Interval, purge, states.PurgeAwaitsGC)
		s.wantPresent(false, leak)
	})
}

func TestPurge_KeepsImageOfAnotherRecord(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		leak := s.push("leak")
		other := s.node.Publish("app", "other", leak)
		purge := s.purge(leak)
		s.wantState(time.Second, purge, states.PurgeKept)
		s.wantPresent(true, leak)

		// The purge takes effect with a new revision.
		s.node.Purge(other)
		purge, _ = s.node.Catalog().Get(catalog.RefOf(purge))
		s.wantState(time.Second, purge, states.PurgeAwaitsGC)
		s.wantPresent(false, leak)
	})
}

// The site's catalog lacks the record for which headquarters has suspended the purge.
func TestPurge_KeepsImageOfMissingRecord(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		leak := s.push("")
		lifecycle := &catalogv1.Lifecycle{Purged: []string{leak.Digest}, PurgeSuspended: []string{leak.Digest}}
		purge := &catalogv1.Record{Repository: "app", Tag: "leak", Deleted: true, Lifecycle: lifecycle}

		rm := &removal{Purger: s.Purger, rec: purge, repo: "app", digest: leak.Digest}
		if state, err := rm.remove(t.Context()); state != states.PurgeKept || err != nil {
			t.Errorf("the state is %q: %v", state, err)
		}
		s.wantPresent(true, leak)
	})
}

// A city has lost its catalog, and gets the purge again before the record of a tag that it has delivered.
func TestPurge_AwaitsRecordOfDeliveredTag(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		leak := s.push("live")
		target := &catalogv1.Descriptor{MediaType: leak.MediaType, Digest: leak.Digest}
		s.must(s.Refs.MarkDelivered(&catalogv1.Record{Repository: "app", Tag: "live", Revision: 1, Target: target}, time.Now()))
		purge := s.purge(leak)
		s.wantState(time.Second, purge, states.PurgeWaits)
		s.wantPresent(true, leak)

		s.must(s.Registry.DeleteTag(t.Context(), "app", "live")) // as the keeper does if the tag was deleted
		s.wantState(2*maxRetryDelay, purge, states.PurgeAwaitsGC)
	})
}

func TestPurge_KeepsSharedPlatform(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		own, shared := s.push(""), s.push("")
		leak := s.pushIndex("leak", own, shared)
		s.node.Publish("app", "other", s.pushIndex("other", shared))
		s.wantState(time.Second, s.purge(leak), states.PurgeKept)
		s.wantPresent(false, leak, own)
		s.wantPresent(true, shared)
	})
}

func TestPurge_LeavesTagOfUser(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		leak := s.push("leak")
		s.remote.SetTag("app", "mine", leak.Digest)
		purge := s.purge(leak)
		s.wantState(time.Second, purge, states.PurgeWaits)
		if why := s.wantState(5*maxRetryDelay, purge, states.PurgeRefused); !strings.Contains(why, "app:mine") {
			t.Errorf("the refusal does not name the tag: %s", why)
		}
		s.wantPresent(true, leak)

		s.must(s.Registry.DeleteTag(t.Context(), "app", "mine"))
		s.wantState(2*maxRetryDelay, purge, states.PurgeAwaitsGC)
	})
}

func TestPurge_Obstacles(t *testing.T) {
	answer := func(status int) func(*site, string) {
		return func(s *site, _ string) {
			s.remote.AddFault(harbortest.Fault{Match: harbortest.On("DELETE", "/manifests/"), Status: status})
		}
	}
	for name, c := range map[string]struct {
		want    string
		prepare func(s *site, digest string)
	}{
		"registry fails":   {states.PurgeWaits, answer(http.StatusServiceUnavailable)},
		"registry denies":  {states.PurgeRefused, answer(http.StatusForbidden)},
		"registry ignores": {states.PurgeRefused, answer(http.StatusAccepted)},
		"bad signature":    {states.PurgeWaits, func(s *site, _ string) { s.node.BadSignature = errors.New("unknown key") }},
		"running delivery": {states.PurgeWaits, func(s *site, digest string) {
			s.Underway = func(_ string, digests map[string]bool) { digests[digest] = true }
		}},
	} {
		t.Run(name, func(t *testing.T) {
			atSite(t, func(t *testing.T, s *site) {
				leak := s.push("leak")
				c.prepare(s, leak.Digest)
				s.wantState(5*maxRetryDelay, s.purge(leak), c.want)
				s.wantPresent(true, leak)
				if removed, err := s.HasRemoved("app", leak.Digest); removed || err != nil {
					t.Errorf("HasRemoved = %t, %v", removed, err)
				}
			})
		})
	}
}
