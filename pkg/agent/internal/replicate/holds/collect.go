package holds

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// errNotSwept means that no sweep has ended yet, so it is not known which content the registry needs.
var errNotSwept = errors.New("the registry was not swept yet")

// Collection determines which content the garbage collection of the embedded registry must keep.
type Collection struct {
	Desired *desired.View
	Refs    *refs.Table
	Names   *naming.Names
	Store   *store.Store
	Checks  *local.Checks

	// Holds returns the recorded holds by "repository@digest": either the private holds, which are in
	// registry.HeldRepository, or the others. It is local.Registry.Holds.
	Holds func(private bool) (map[string]local.HoldState, error)
	// Underway adds to keep the digests that deliveries in progress are uploading to a repository.
	Underway func(repo string, keep map[string]bool)
}

// Keep returns the digests that the garbage collection must not remove from a repository, even if no tag
// points to them. They are the content of the images that this site needs or holds, and of deliveries in
// progress. So a delivery that takes longer than the grace period of the collection, with pauses and restarts,
// still finds what it has uploaded.
//
// registryName is the name that the repository has in the registry.
func (c *Collection) Keep(registryName string) (map[string]bool, error) {
	repo, _ := c.Names.CatalogName(registryName)
	snap := c.Desired.Catalog()
	isCatalogKnown := snap.Resyncing() == "" && snap.Position().GetEpoch() != ""
	if !c.Checks.State().Swept() || !isCatalogKnown {
		return nil, errNotSwept
	}

	keep := map[string]bool{}
	if repo == registry.HeldRepository {
		if err := c.addStagedImages(keep, snap); err != nil {
			return nil, err
		}
	} else {
		for rec := range snap.Repository(repo) {
			if err := c.addNeededImages(keep, snap, rec); err != nil {
				return nil, err
			}
		}
	}

	c.addTargets(keep, frozenTargets(snap, repo)...)

	if repo == registry.HeldRepository {
		if err := c.addBegunHolds(keep); err != nil {
			return nil, err
		}
	}

	// A paused delivery may be working on an image that is no longer wanted.
	for _, image := range c.Refs.ImagesUnderway(repo) {
		c.addContent(keep, &registry.Descriptor{Digest: image})
	}
	c.Underway(repo, keep)
	return keep, nil
}

// addStagedImages adds to keep the needed images of all records with releases (staged pushes and rollouts).
// registry.HeldRepository has the staged images of all other repositories, and such an image has no tag until
// all of its content has arrived.
func (c *Collection) addStagedImages(keep map[string]bool, snap *catalog.Snapshot) error {
	// Marked yields a short list of records, which includes all those with releases.
	for rec := range snap.Marked() {
		if len(rec.GetReleases()) == 0 {
			continue
		}
		if err := c.addNeededImages(keep, snap, rec); err != nil {
			return err
		}
	}
	return nil
}

// addNeededImages adds to keep the images of a record that a tag needs now or later, and their referrers.
func (c *Collection) addNeededImages(keep map[string]bool, snap *catalog.Snapshot, rec *catalogv1.Record) error {
	if catalog.Tombstone(rec) {
		return nil
	}

	for _, image := range catalog.Content(rec) {
		// The stage is the strongest reason for which this site needs the image. Stages are ordered by strength.
		stage, err := c.Refs.Stage(snap, rec.GetRepository(), image.Descriptor.GetDigest())
		if err != nil {
			return err
		}
		if stage >= refs.Wanted {
			c.addTargets(keep, image.Descriptor)
			c.addTargets(keep, image.Referrers...)
		}
	}
	return nil
}

// addBegunHolds adds to keep the images of the private holds that were only begun, for example during a freeze.
// They have no tag yet.
func (c *Collection) addBegunHolds(keep map[string]bool) error {
	stored, err := c.Holds(true /* private */)
	if err != nil {
		return err
	}
	for key, state := range stored {
		if state == local.HoldBegun {
			c.addContent(keep, &registry.Descriptor{Digest: parseHold(key, true /* private */).digest})
		}
	}
	return nil
}

// addTargets adds manifests and their content to keep. Unlike addContent, it also adds the digest of a manifest
// that is not cached.
func (c *Collection) addTargets(keep map[string]bool, targets ...*registry.Descriptor) {
	for _, target := range targets {
		keep[target.GetDigest()] = true
		c.addContent(keep, target)
	}
}

// addContent adds the digests of the manifests and blobs under target to keep. It reads only cached manifests.
func (c *Collection) addContent(keep map[string]bool, target *registry.Descriptor) {
	getManifest := func(_ context.Context, digest string) (registry.Manifest, error) {
		manifest, err := c.Store.Manifest(digest)
		return registry.Manifest(manifest), err
	}
	addDigests := func(_ *registry.Descriptor, manifest registry.Manifest, parsed registry.Parsed) error {
		keep[manifest.Digest] = true
		for _, blob := range slices.Concat(parsed.Blobs, parsed.Foreign) {
			keep[blob.GetDigest()] = true
		}
		return nil
	}

	// The error is ignored. If a manifest is not in the cache, then either nothing under it has been delivered
	// yet, or a tag protects all of it.
	_ = c.Desired.Platforms.Walk(context.Background(), getManifest, target, addDigests)
}

// frozenTargets returns the images and referrers of a repository that headquarters keeps so that new machines
// in frozen groups can still get them. It returns nil in other groups.
func frozenTargets(snap *catalog.Snapshot, repo string) (targets []*registry.Descriptor) {
	isHeadquarters := snap.Founded()
	if !isHeadquarters || !snap.HasFrozenTags() {
		return nil
	}

	for ref := range snap.Refs(repo) {
		for _, image := range snap.FrozenContent(ref) {
			if !snap.Purged(repo, image.Descriptor.GetDigest()) {
				targets = append(targets, image.Descriptor)
				targets = append(targets, image.Referrers...)
			}
		}
	}
	return targets
}

// CollectionReporter registers the metrics of the embedded registry's garbage collection. It returns a
// function that reports the result of one collection in these metrics and as events.
func CollectionReporter(metrics prometheus.Registerer) func(*telemetry.Events, registry.Collection, error) {
	counter := func(name, help string) prometheus.Counter {
		c := prometheus.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
		metrics.MustRegister(c)
		return c
	}

	collectedBytes := counter("fanout_registry_collected_bytes_total",
		"Bytes that garbage collection removed from the embedded registry.")
	blobs := counter("fanout_registry_collected_blobs_total",
		"Blobs and manifests that garbage collection removed from the embedded registry.")
	manifests := counter("fanout_registry_collected_manifests_total",
		"Manifests that garbage collection removed from repositories of the embedded registry.")
	failures := counter("fanout_registry_collection_failures_total",
		"Incomplete garbage collections of the embedded registry.")

	lastCollection := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "fanout_registry_collection_last_timestamp_seconds",
		Help: "Last garbage collection of the embedded registry; 0 if there was none since the start.",
	})
	metrics.MustRegister(lastCollection)

	return func(events *telemetry.Events, c registry.Collection, err error) {
		collectedBytes.Add(float64(c.Bytes))
		blobs.Add(float64(c.Blobs))
		manifests.Add(float64(c.Manifests))
		lastCollection.Set(float64(time.Now().Unix()))

		if c.Blobs+c.Manifests+c.Links > 0 {
			events.Normal("Collected", "" /* ref */, fmt.Sprintf("%s with %s, and %s of repositories",
				phrase.Count(c.Blobs, "blob"), phrase.Bytes(c.Bytes), phrase.Count(c.Manifests, "manifest")))
		}
		if err != nil {
			failures.Inc()
			events.ReportError("CollectFailed", "" /* ref */, "" /* prefix */, err)
		}
	}
}
