package pins

import (
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// site is a Pinner at the only site of headquarters, with a registry in memory. It publishes the repository "app".
type site struct {
	*Pinner
	t      *testing.T
	node   *parttest.Node
	images uint64
}

// atSite runs a test in virtual time.
func atSite(t *testing.T, test func(*testing.T, *site)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		state := parttest.New(t, &config.Config{Site: "hq-a", Group: "hq"})
		state.Config.Publish.Digests, state.Config.Sweep.Interval = []string{"app"}, time.Hour
		node := state.Found(t)
		node.Apply(&catalogv1.Change{Kind: &catalogv1.Change_SetSettings{SetSettings: &catalogv1.SetSettings{
			Settings: &catalogv1.GroupSettings{Publish: &catalogv1.PublishSettings{Repositories: []string{"app"}}},
		}}})
		host := world.New(t, 1).Host(state.Config.Site, "")
		remote := host.Registry(harbortest.Config{Knobs: world.Plain})
		reg := &local.Registry{
			Client: remote.Client(), Headquarters: state.Config.Headquarters(), Store: state.Store, Stored: state.Refs.Stored,
			Logger: state.Logger,
		}
		content := &source.Local{
			Registry: reg, Checks: local.NewChecks(), Store: state.Store, ManifestLimiter: source.NewManifestLimiter(), Logger: state.Logger,
		}
		publisher := &publish.Publisher{Deps: publish.Deps{
			Config: state.Config, Registry: reg, Content: content, Store: state.Store, Desired: state.Desired, Node: node,
			Queue: state.Queue, Policies: func() *faults.Policies { return faults.OfPolicies(nil) }, Events: state.Events,
		}}
		test(t, &site{t: t, node: node, Pinner: &Pinner{
			Config: state.Config, Env: host.Env(), Node: node, Registry: reg, Store: state.Store, Desired: state.Desired,
			Content: content, Publisher: publisher, Pushed: wait.NewNotifier(), Explainer: state.Explainer(),
			Events: state.Events, Logger: state.Logger,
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

func (s *site) request(d time.Duration) *Request {
	s.t.Helper()
	r, err := s.NewRequest("anna", d)
	s.must(err)
	return r
}

func (s *site) pin(m registry.Manifest, d time.Duration, want string) *catalogv1.Record {
	s.t.Helper()
	record, outcome, err := s.request(d).Pin(s.t.Context(), catalog.PinRef("app", m.Digest))
	if err != nil || outcome != want {
		s.t.Fatalf("pinning for %v: %q, %v; want %q", d, outcome, err, want)
	}
	return record
}

// notice reports the push of a manifest, as the registry's webhook does.
func (s *site) notice(tag string, m registry.Manifest) registry.Manifest {
	s.RecordPush(registry.Event{Action: registry.ActionPush, Repository: "app", Tag: tag, Digest: m.Digest})
	return m
}

// wantPins checks that exactly these manifests are pinned after some time.
func (s *site) wantPins(after time.Duration, manifests ...registry.Manifest) {
	s.t.Helper()
	parttest.Pass(after)
	got, want := map[string]bool{}, map[string]bool{}
	for record := range s.node.Catalog().Records() {
		if catalog.IsPin(record) {
			got[catalog.PinnedDigest(record.GetTag())] = true
		}
	}
	for _, m := range manifests {
		want[m.Digest] = true
	}
	if !maps.Equal(got, want) {
		s.t.Fatalf("the pins are %v, want %v", got, want)
	}
}

func TestPin_IsExtendedButNeverShortened(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		m := s.push("")
		if left := time.Until(catalog.PinnedUntil(s.pin(m, 10*time.Hour, Pinned)).AsTime()); left.Round(time.Minute) != 12*time.Hour {
			t.Errorf("the pin lasts %v, want 12h", left)
		}
		time.Sleep(time.Hour)
		s.pin(m, 10*time.Hour, Unchanged)
		time.Sleep(2 * time.Hour)
		s.pin(m, 10*time.Hour, Extended)
		s.pin(m, time.Hour, Unchanged)
		s.pin(m, 0, Extended)
		if end := catalog.PinnedUntil(s.pin(m, 100*time.Hour, Unchanged)); end != nil {
			t.Errorf("a pin without an end now ends at %v", end.AsTime())
		}
	})
}

func TestPin_Refusals(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		purged := s.push("leak")
		s.node.Purge(s.node.Publish("app", "leak", purged))
		for ref, want := range map[catalog.Ref]codes.Code{
			catalog.PinRef("app", purged.Digest):          codes.FailedPrecondition,
			catalog.PinRef("app", registry.DigestOf(nil)): codes.NotFound,
			catalog.PinRef("private", s.push("").Digest):  codes.FailedPrecondition,
		} {
			if _, _, err := s.request(0).Pin(t.Context(), ref); status.Code(err) != want {
				t.Errorf("pinning %s: %v, want %v", ref, err, want)
			}
		}
		for _, d := range []time.Duration{-1, maxDuration + 1} {
			if _, err := s.NewRequest("anna", d); status.Code(err) != codes.InvalidArgument {
				t.Errorf("pinning for %v: %v", d, err)
			}
		}
		s.wantPins(0)
	})
}

func TestPin_DoesNotBypassStagedDelivery(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		released, staged := s.push("1"), s.push("2")
		s.node.Publish("app", "1", released)
		s.node.Apply(&catalogv1.Change{Kind: &catalogv1.Change_SetPolicies{SetPolicies: &catalogv1.SetPolicies{
			Policies: []*catalogv1.Policy{{Name: "releases", Repositories: []string{"app"}, Delivery: catalog.DeliveryStaged}},
		}}})
		s.node.Publish("app", "2", staged)
		if pin := s.pin(released, 0, Pinned); catalog.ShownBy(pin, "hq/gd") != released.Digest {
			t.Errorf("a province lacks the pin of an image that it shows: %v", pin)
		}
		if pin := s.pin(staged, 0, Pinned); catalog.ShownBy(pin, "hq/gd") != "" || catalog.ShownBy(pin, "hq") == "" {
			t.Errorf("only headquarters may have the pin of a staged image: %v", pin)
		}
	})
}

func TestEndPins(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		parttest.Run(t, s.EndPins)
		short, extended, endless := s.push(""), s.push(""), s.push("")
		s.pin(endless, 0, Pinned)
		s.pin(extended, time.Hour, Pinned)
		s.pin(short, time.Hour, Pinned)
		s.wantPins(time.Hour, short, extended, endless)
		s.pin(extended, time.Hour, Extended)
		s.wantPins(time.Hour, extended, endless)
		s.wantPins(time.Hour, endless)
	})
}

func TestEndPins_OnlyAtRoot(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		m := s.push("")
		s.pin(m, time.Hour, Pinned)
		s.node.Follower = true
		parttest.Run(t, s.EndPins)
		s.wantPins(2*time.Hour, m)
	})
}

func TestPinPushes_PinsOnlyWholeImagesWithoutTags(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		parttest.Run(t, s.PinPushes)
		image := s.notice("", s.push(""))
		index := s.notice("", s.pushIndex("", s.notice("", s.push(""))))
		s.notice("later", s.notice("", s.push("later")))
		signature := registrytest.NewArtifact("application/example", "signed", &image)
		registrytest.Push(t, s.Registry.Client, "app", "", signature)
		s.notice("", signature.Manifest)
		s.wantPins(quietTime / 2)
		s.wantPins(quietTime, image, index)
		if left, err := s.Store.Values(pushKeyPrefix); len(left) > 0 || err != nil {
			t.Errorf("%d pushes stay in the store: %v", len(left), err)
		}
	})
}

func TestPinPushes_LateIndexEndsOnlyAutomaticPins(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		parttest.Run(t, s.PinPushes)
		pushed, named := s.notice("", s.push("")), s.push("")
		s.pin(named, 0, Pinned)
		s.wantPins(time.Hour, pushed, named)
		index := s.notice("", s.pushIndex("", pushed, named))
		s.wantPins(2*quietTime, index, named)
	})
}

func TestPinIDs(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		image, platform, unrecorded := s.push("1"), s.push(""), s.push("")
		index := s.pushIndex("2", platform)
		s.node.Publish("app", "1", image)
		s.node.Publish("app", "2", index)
		want := map[string]string{
			"mirror.example/any/name@" + image.Digest: Pinned,
			"registry.example/app@" + platform.Digest: Pinned,
			"app@" + unrecorded.Digest:                Pinned,
			"nginx@" + registry.DigestOf(nil):         Skipped,
			image.Digest:                              Skipped,
			"app:1":                                   Failed,
		}
		got := map[string]string{}
		_, err := s.request(0).PinIDs(t.Context(), slices.Collect(maps.Keys(want)), nil, func(r *adminv1.PublishResponse) error {
			got[r.GetImageId()] += r.GetOutcome()
			return nil
		})
		if err != nil || !maps.Equal(got, want) {
			t.Errorf("the outcomes are %v, %v; want %v", got, err, want)
		}
		s.wantPins(0, image, index, unrecorded)
	})
}
