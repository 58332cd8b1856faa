package rollout

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/audit"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// signedCatalog is a catalog at feature level 3, with an index that has one platform.
type signedCatalog struct {
	t       *testing.T
	machine *catalog.Machine
	at      int64
	*signaturePublisher
}

func newSignedCatalog(t *testing.T) *signedCatalog {
	c := &signedCatalog{t: t, machine: catalog.New()}
	index := store.Manifest{MediaType: registry.MediaTypeOCIIndex, Digest: digestNew,
		Content: []byte(`{"schemaVersion":2,"manifests":[{"digest":"` + digestOld + `","size":1,"mediaType":"` + registry.MediaTypeOCIManifest + `"}]}`)}
	c.signaturePublisher = &signaturePublisher{ownGroup: "hq", logger: slog.New(slog.DiscardHandler), propose: c.propose,
		promotions: &desired.Promotions{},
		manifest: func(digest string) (store.Manifest, error) {
			if digest == digestNew {
				return index, nil
			}
			return store.Manifest{}, store.ErrNotFound
		}}
	c.must(&catalogv1.Change{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: 3}}})
	c.must(&catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e1"}}})
	return c
}

func (c *signedCatalog) propose(_ context.Context, actor string, change *catalogv1.Change) error {
	c.at++
	if p := change.GetPublish(); p != nil { // as the leader does
		p.Revision, p.Group = c.machine.Snapshot().Position().GetRevision()+1, "hq"
	}
	return c.machine.Apply(&catalogv1.Command{Time: timestamppb.New(time.Unix(c.at, 0)), Actor: actor, Level: 3,
		Changes: []*catalogv1.Change{change}})[0].Err
}

func (c *signedCatalog) must(change *catalogv1.Change) {
	c.t.Helper()
	if err := c.propose(c.t.Context(), "ann", change); err != nil {
		c.t.Fatal(err)
	}
}

func (c *signedCatalog) push(repo, tag, digest string, referrers ...string) {
	c.t.Helper()
	rec, _ := c.machine.Snapshot().Get(catalog.Ref{Repository: repo, Tag: tag})
	p := &catalogv1.Publish{Expect: rec.GetRevision(), Repository: repo, Tag: tag, Target: describe(digest)}
	for _, r := range referrers {
		p.Referrers = append(p.Referrers, describe(r))
	}
	c.must(&catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: p}})
}

func describe(digest string) *catalogv1.Descriptor {
	return &catalogv1.Descriptor{Digest: digest, MediaType: registry.MediaTypeOCIManifest, Size: 1}
}

// rollout promotes an image, and everybody gets it.
func (c *signedCatalog) rollout(id, repo, from, tag, digest string) {
	c.t.Helper()
	c.must(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: &catalogv1.Rollout{
		Id: id, Items: []*catalogv1.RolloutItem{{Repository: repo, Tag: tag, SourceRepository: from, SourceTag: tag, Target: describe(digest)}},
		Plan: &catalogv1.Plan{AllGroups: true, Waves: []*catalogv1.Wave{{Name: "w", Groups: []string{"hq", "hq/sz"}, MaxConcurrent: 9,
			OnFailure: catalog.OnFailurePause, OnOffline: catalog.OnOfflineWait}}},
	}}}})
	for _, state := range []string{catalog.ObservedStaged, catalog.ObservedDelivered} {
		c.must(&catalogv1.Change{Kind: &catalogv1.Change_ObserveRollout{ObserveRollout: &catalogv1.ObserveRollout{Id: id,
			Seen: c.machine.Snapshot().Rollout(id).GetVersion(), Groups: []*catalogv1.ObservedGroup{{Group: "hq", State: state},
				{Group: "hq/sz", State: state}}}}})
	}
}

func (c *signedCatalog) unpublish(repo, tag string) {
	c.t.Helper()
	snap := c.machine.Snapshot()
	rec, _ := snap.Get(catalog.Ref{Repository: repo, Tag: tag})
	c.must(&catalogv1.Change{Kind: &catalogv1.Change_Unpublish{Unpublish: &catalogv1.Unpublish{Expect: rec.GetRevision(),
		Repository: repo, Tag: tag, Revision: snap.Position().GetRevision() + 1}}})
}

// shows returns what a city shows, after the signatures were followed.
func (c *signedCatalog) shows(repo, tag string) string {
	for c.publish(c.t.Context(), c.machine.Snapshot()) { // until nothing is left
	}
	rec, _ := c.machine.Snapshot().Get(catalog.Ref{Repository: repo, Tag: tag})
	return catalog.ShownBy(rec, "hq/sz")
}

func number(n string) string { return "sha256:" + strings.Repeat(n, 64) }

// TestSignatures_FollowIntoAnotherRepository: signatures of the image and of its platforms come along, also later ones.
// What people changed at the target stays.
func TestSignatures_FollowIntoAnotherRepository(t *testing.T) {
	t.Parallel()
	c := newSignedCatalog(t)
	image, platform := catalog.SignatureTags(digestNew), catalog.SignatureTags(digestOld)
	c.push("stage/web", "2.0", digestNew)
	c.push("stage/web", image[0], number("a"))
	c.must(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: &catalogv1.Rollout{
		Id: "r1", Items: []*catalogv1.RolloutItem{{Repository: "prod/web", Tag: "2.0", SourceRepository: "stage/web", SourceTag: "2.0",
			Target: describe(digestNew)}},
		Plan: &catalogv1.Plan{AllGroups: true, Waves: []*catalogv1.Wave{{Name: "w", Groups: []string{"hq", "hq/sz"}, MaxConcurrent: 9,
			OnFailure: catalog.OnFailurePause, OnOffline: catalog.OnOfflineWait}}},
	}}}})
	if got := c.shows("prod/web", image[0]); got != number("a") {
		t.Errorf("the signature that was there: %q", got)
	}
	c.push("stage/web", platform[1], number("b"))
	c.push("stage/web", image[0], number("c"))
	if a, b := c.shows("prod/web", image[0]), c.shows("prod/web", platform[1]); a != number("c") || b != number("b") {
		t.Errorf("signed again: %q, an attestation of the platform: %q", a, b)
	}
	c.push("prod/web", platform[1], number("d"))
	c.push("stage/web", platform[1], number("e"))
	if got := c.shows("prod/web", platform[1]); got != number("d") {
		t.Errorf("it replaces a signature that was made there: %q", got)
	}
	rec, _ := c.machine.Snapshot().Get(catalog.Ref{Repository: "prod/web", Tag: image[0]})
	c.must(&catalogv1.Change{Kind: &catalogv1.Change_Unpublish{Unpublish: &catalogv1.Unpublish{Expect: rec.GetRevision(),
		Repository: "prod/web", Tag: image[0], Revision: c.machine.Snapshot().Position().GetRevision() + 1}}})
	c.push("stage/web", image[0], number("f"))
	if got := c.shows("prod/web", image[0]); got != "" {
		t.Errorf("it was deleted there, and is back: %q", got)
	}
	for _, state := range []string{catalog.ObservedStaged, catalog.ObservedDelivered} {
		c.must(&catalogv1.Change{Kind: &catalogv1.Change_ObserveRollout{ObserveRollout: &catalogv1.ObserveRollout{Id: "r1",
			Seen: c.machine.Snapshot().Rollout("r1").GetVersion(), Groups: []*catalogv1.ObservedGroup{{Group: "hq", State: state},
				{Group: "hq/sz", State: state}}}}})
	}
	c.push("stage/web", "2.0", digestNew, number("1"))
	if got := c.shows("prod/web", "2.0"); got != digestNew {
		t.Fatal(got)
	}
	rec, _ = c.machine.Snapshot().Get(catalog.Ref{Repository: "prod/web", Tag: "2.0"})
	if got := catalog.Project(rec, "hq/sz").GetReferrers(); len(got) != 1 || got[0].GetDigest() != number("1") {
		t.Errorf("a later referrer: %v", got)
	}
}

// TestSignatures_OfSBOMs: the signature of an SBOM comes along, whether it is published before the SBOM or after it, and before
// the promotion or after it.
func TestSignatures_OfSBOMs(t *testing.T) {
	t.Parallel()
	for _, when := range []string{"first", "last"} {
		c := newSignedCatalog(t)
		sbom := catalog.SignatureTags(digestNew)[2]
		add := func(sbomDigest string) {
			signature := catalog.SignatureTags(sbomDigest)[0]
			if when == "first" {
				c.push("stage/web", signature, number("c"))
				c.shows("stage/web", signature)
			}
			c.push("stage/web", sbom, sbomDigest)
			if c.shows("stage/web", sbom); when == "last" {
				c.push("stage/web", signature, number("c"))
			}
		}
		check := func(sbomDigest string) {
			t.Helper()
			if a, b := c.shows("prod/web", sbom), c.shows("prod/web", catalog.SignatureTags(sbomDigest)[0]); a != sbomDigest || b != number("c") {
				t.Errorf("%s: SBOM %q, its signature %q", when, a, b)
			}
		}
		c.push("stage/web", "2.0", digestNew)
		add(number("a"))
		c.must(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: &catalogv1.Rollout{
			Id: "r1", Items: []*catalogv1.RolloutItem{{Repository: "prod/web", Tag: "2.0", SourceRepository: "stage/web", SourceTag: "2.0",
				Target: describe(digestNew)}},
			Plan: &catalogv1.Plan{AllGroups: true, Waves: []*catalogv1.Wave{{Name: "w", Groups: []string{"hq", "hq/sz"}, MaxConcurrent: 9,
				OnFailure: catalog.OnFailurePause, OnOffline: catalog.OnOfflineWait}}},
		}}}})
		check(number("a"))
		add(number("b"))
		check(number("b"))
		if refs := c.requiredRefs(c.machine.Snapshot(), c.machine.Snapshot().Rollout("r1")); len(refs) != 2 {
			t.Errorf("%s: groups wait for %v", when, refs)
		}
	}
}

// TestSignatures_BeforeTheImage: a group is not ready for an image while a signature is missing there.
func TestSignatures_BeforeTheImage(t *testing.T) {
	t.Parallel()
	c := newSignedCatalog(t)
	tag := catalog.SignatureTags(digestNew)[0]
	c.push(web.Repository, tag, number("a"))
	c.must(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: &catalogv1.Rollout{
		Id: "r1", Items: []*catalogv1.RolloutItem{{Repository: web.Repository, Tag: web.Tag, Target: describe(digestNew)}},
		Plan: &catalogv1.Plan{Waves: []*catalogv1.Wave{{Name: "w", Groups: []string{"hq/sz"}, MaxConcurrent: 9,
			OnFailure: catalog.OnFailurePause, OnOffline: catalog.OnOfflineWait}}},
	}}}})
	snap := c.machine.Snapshot()
	r := snap.Rollout("r1")
	signature := &treev1.PendingRef{State: "delivering", Reason: "2 MB left"}
	look := func() *catalogv1.ObservedGroup {
		o := NewObserver("hq", time.Now(), snap, FabricView{
			Groups: []*treev1.GroupHealth{{Group: "hq"}, {Group: "hq/sz", Demand: audit.WholeCatalog()}},
			Sites: []*treev1.SiteHealth{{Site: "sz", Group: "hq/sz", State: "synced", RegistryType: "oci",
				Revision: snap.Position().GetRevision()}},
			Pending: func(_ string, ref catalog.Ref) *treev1.PendingRef {
				if ref.Tag == tag {
					return signature
				}
				return &treev1.PendingRef{State: "held"}
			}}, &failureCounter{earlier: map[failureKey]uint32{}})
		o.signatureRefs = map[string][]catalog.Ref{"r1": c.requiredRefs(snap, r)}
		return o.observeGroup(r, r.GetGroups()[0])
	}
	if got := look(); got.GetState() != catalog.ObservedPending || !strings.Contains(got.GetReason(), "waits for a signature") {
		t.Error(got)
	}
	for _, state := range []string{"", "drifted"} {
		if signature = nil; state != "" {
			signature = &treev1.PendingRef{State: state}
		}
		if got := look(); got.GetState() == catalog.ObservedPending {
			t.Errorf("%q: %v", state, got)
		}
	}
}

// TestSignatures_AfterManyRollouts: signatures follow as long as a site shows the image, also when its rollout is archived, and under
// a new root. What was deleted there stays deleted, also when no tombstone says so any more.
func TestSignatures_AfterManyRollouts(t *testing.T) {
	t.Parallel()
	c := newSignedCatalog(t)
	tags := catalog.SignatureTags(digestNew)
	c.push("stage/web", "2.0", digestNew)
	c.push("stage/web", tags[1], number("1"))
	c.rollout("r1", "prod/web", "stage/web", "2.0", digestNew)
	if got := c.shows("prod/web", tags[1]); got != number("1") {
		t.Fatalf("the signature that was there: %q", got)
	}
	c.unpublish("prod/web", tags[1])
	for i := range 101 {
		c.rollout(fmt.Sprintf("x%d", i), "prod/db", "prod/db", "1", "sha256:"+fmt.Sprintf("%064x", i))
	}
	(&archiver{propose: c.propose, logger: c.logger}).update(t.Context(), time.Now(), c.machine.Snapshot())
	if c.machine.Snapshot().Rollout("r1") != nil {
		t.Fatal("the rollout is not archived")
	}
	c.must(&catalogv1.Change{Kind: &catalogv1.Change_Prune{Prune: &catalogv1.Prune{Through: c.machine.Snapshot().Position().GetRevision()}}})
	c.push("stage/web", tags[0], number("a"))
	if got := c.shows("prod/web", tags[0]); got != number("a") {
		t.Errorf("a signature after the rollout was archived: %q", got)
	}
	c.push("stage/web", tags[2], number("b"))
	c.signaturePublisher = &signaturePublisher{ownGroup: "hq", logger: c.logger, propose: c.propose, manifest: c.manifest, promotions: &desired.Promotions{}}
	if a, b := c.shows("prod/web", tags[2]), c.shows("prod/web", tags[1]); a != number("b") || b != "" {
		t.Errorf("under a new root: %q, and what was deleted: %q", a, b)
	}
	c.unpublish("prod/web", "2.0")
	c.push("stage/web", tags[0], number("c"))
	if got := c.shows("prod/web", tags[0]); got != number("a") {
		t.Errorf("no site shows the image: %q", got)
	}
}
