package publish

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/admission"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

var web = catalog.Ref{Repository: "shop/web", Tag: "v1"}

// site is a Publisher at headquarters with a registry in memory. Its proposals go straight to the catalog.
type site struct {
	*parttest.State
	Node
	History

	t         *testing.T
	host      *world.Host
	harbor    *world.Registry
	client    *registry.Client
	publisher *Publisher
	baseline  time.Time
}

// withSite runs a test in virtual time.
func withSite(t *testing.T, test func(*testing.T, *site)) { withRegistry(t, world.Plain, test) }

func withRegistry(t *testing.T, knobs harbortest.Knobs, test func(*testing.T, *site)) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{State: parttest.New(t, &config.Config{Site: "hq1", Group: "hq"}), t: t}
		s.host = world.New(t, 1).Host("hq1", "")
		s.harbor = s.host.Registry(harbortest.Config{Knobs: knobs})
		s.client = s.harbor.Client()
		t.Cleanup(s.client.CloseIdleConnections)
		reg, checks := &local.Registry{Client: s.client, Headquarters: true, Store: s.Store, Logger: s.Logger}, &local.Checks{}
		s.Config.DataDir = t.TempDir()
		var err error
		s.publisher, err = Open(Deps{
			Config: s.Config, Registry: reg, Checks: checks, Store: s.Store, Desired: s.Desired, Refs: s.Refs,
			Content: &source.Local{Registry: reg, Checks: checks, Store: s.Store, ManifestLimiter: source.NewManifestLimiter(), Logger: s.Logger},
			Node:    s, History: s, Queue: s.Queue, Events: s.Events, Logger: s.Logger,
			Policies: func() *faults.Policies { return faults.OfPolicies(nil) }, Promotions: &desired.Promotions{},
			Admission: admission.New(admission.Deps{Config: s.Config}),
		})
		s.must(err)
		s.apply(&catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e1"}}})
		test(t, s)
	})
}

func (*site) BeforePublish(context.Context, string) {}
func (s *site) BaselineAt(string) time.Time         { return s.baseline }

// Propose numbers a change as the leader does, and applies it.
func (s *site) Propose(_ context.Context, actor string, changes ...*catalogv1.Change) ([]catalog.Result, error) {
	next := s.Catalog.Snapshot().Position().GetRevision() + 1
	if p := changes[0].GetPublish(); p != nil {
		p.Revision = next
	} else if u := changes[0].GetUnpublish(); u != nil {
		u.Revision = next
	}
	return s.Catalog.Apply(&catalogv1.Command{Level: s.Catalog.Snapshot().Level(), Actor: actor, Time: timestamppb.Now(), Changes: changes}), nil
}

func (s *site) Change(ctx context.Context, actor string, c *catalogv1.Change) error {
	results, _ := s.Propose(ctx, actor, c)
	return results[0].Err
}

func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *site) apply(c *catalogv1.Change) {
	s.t.Helper()
	s.must(s.Change(s.t.Context(), "test", c))
}

func (s *site) record() *catalogv1.Record {
	_, rec := s.Desired.Record(web)
	return rec
}

// push pushes an image to the tag, and returns its manifest.
func (s *site) push(seed uint64) registry.Manifest {
	image := registrytest.NewImage(seed, registrytest.Bytes(seed, 10))
	registrytest.Push(s.t, s.client, web.Repository, web.Tag, image)
	return image.Manifest
}

func (s *site) publish(m registry.Manifest, over *catalogv1.Record) error {
	return s.publisher.PublishPush(s.t.Context(), web, over, m.Digest, time.Now())
}

// expectDelivered checks that the catalog and the store have a digest at a revision.
func (s *site) expectDelivered(digest string, revision uint64) {
	s.t.Helper()
	st, err := s.Refs.Stored(web)
	s.must(err)
	if rec := s.record(); catalog.TagDigest(rec) != digest || rec.GetRevision() != revision || st.Base != digest ||
		st.BaseRevision != revision {
		s.t.Errorf("want %q at revision %d; the record is %v, and the store has %+v", digest, revision, rec, st)
	}
}

func TestPublishPush(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		image := s.push(1)
		signature := registrytest.NewArtifact("application/example", "signature", &image)
		registrytest.Push(t, s.client, web.Repository, signature.Manifest.Digest, signature)
		s.must(s.publisher.ManifestPushed(t.Context(), web.Repository, signature.Manifest.Digest))
		s.Refs.NotePush(web, refs.Push{Digest: image.Digest, At: time.Now(), Actor: "ci"})

		s.must(s.publish(image, nil))
		s.expectDelivered(image.Digest, 1)
		rec := s.record()
		if list := rec.GetReferrers(); len(list) != 1 || list[0].GetDigest() != signature.Manifest.Digest {
			t.Errorf("the referrers are %v", list)
		}
		if rec.GetOrigin() != "hq1" || PushedBy(rec.GetPublishedBy()) != "ci" || s.Refs.NextWork(web) != nil {
			t.Errorf("the record is %v, and the report is %v", rec, s.Refs.NextWork(web))
		}
	})
}

func TestPublishPush_RecordChanged(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		first := s.push(1)
		s.must(s.publish(first, nil))
		second := s.push(2)
		if err := s.publish(second, nil); !errors.Is(err, causes.ErrChanged) {
			t.Errorf("got %v, want ErrChanged", err)
		}
		s.expectDelivered(first.Digest, 1)
		if p := s.Refs.Unpublished(web); p.GetDigest() != second.Digest {
			t.Errorf("the unpublished push is %v", p)
		}
	})
}

func TestPublishPush_UnderRollout(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		s.must(s.publish(s.push(1), nil))
		s.apply(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{
			Rollout: &catalogv1.Rollout{
				Id: "r1",
				Items: []*catalogv1.RolloutItem{{Repository: web.Repository, Tag: web.Tag, Target: &catalogv1.Descriptor{
					MediaType: registry.MediaTypeOCIManifest, Digest: registry.DigestOf(nil), Size: 1,
				}}},
				Plan: &catalogv1.Plan{Waves: []*catalogv1.Wave{{
					Name: "all", Groups: []string{"hq/a"}, MaxConcurrent: 1, OnFailure: "pause", OnOffline: "wait",
				}}},
			},
		}}})
		before, image := s.record(), s.push(2)
		if err := s.publish(image, before); !refs.WaitsFor(err, queue.RolloutEnd) {
			t.Errorf("the push does not wait for the rollout: %v", err)
		}
		if rec := s.record(); rec.GetRevision() != before.GetRevision() {
			t.Errorf("the push was published: %v", rec)
		}
		if p := s.Refs.NextWork(web); p.GetState() != refs.Held || p.GetDigest() != image.Digest || !s.Queue.Idle() {
			t.Errorf("the report is %v, and the queue is idle: %v", p, s.Queue.Idle())
		}
	})
}

func TestPublishDeletion(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		image := s.push(1)
		s.must(s.publish(image, nil))
		began := time.Now()
		for range 2 { // the second attempt comes too early
			s.must(s.publisher.PublishDeletion(t.Context(), s.record(), time.Now()))
			s.expectDelivered(image.Digest, 1)
			if s.Catalog.Snapshot().Deletion(web, "hq1") == nil || s.Refs.Unpublished(web) == nil {
				t.Fatal("the deletion is not both listed and reported")
			}
			time.Sleep(time.Second)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if key, _ := s.Queue.Next(ctx); key != queue.KeyOf(web) || time.Since(began) != catalog.DeletionGrace {
			t.Fatalf("the queue returned %v after %v", key, time.Since(began))
		}
		s.must(s.publisher.PublishDeletion(t.Context(), s.record(), time.Now()))
		s.expectDelivered("", 2)
		if d := s.Catalog.Snapshot().Deletion(web, "hq1"); d != nil || s.Refs.NextWork(web) != nil {
			t.Errorf("the catalog lists %v, and the report is %v", d, s.Refs.NextWork(web))
		}
	})
}
