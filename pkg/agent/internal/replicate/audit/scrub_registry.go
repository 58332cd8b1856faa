package audit

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"golang.org/x/time/rate"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file is the part of the scrub that deals with content, while scrub.go decides when each check is due.
// addContent lists the manifests and blobs that a repository should have. It puts them into a window: a buffer with
// one item for each digest. ItemChecker then checks each item, and queues the refs that need a repair.
//
// Held content is an image that only a hold tag protects from garbage collection. It may be in its record's repository
// or in fanout's own, registry.HeldRepository. A record's releases are entries that give some groups a staged or
// promoted image. Sites fetch those images before their tags move.

const (
	// ScrubRate is the maximum number of bytes per second that the scrub reads from the registry.
	ScrubRate = 32 << 20
	// ScrubKey is the store's key for the ScrubState, the progress of the scrub.
	ScrubKey = "scrub"
	// scrubRepairAttempts is how often the repair of a digest may fail before the scrub continues with the
	// next digest.
	scrubRepairAttempts = 3
	// maxRefsInEvent is the maximum number of refs that an event of the scrub names.
	maxRefsInEvent = 3
)

// ScrubForever runs the scrub until ctx ends. Once in each scrub.interval, it checks that all content that
// this site's registry should have exists, and that its bytes are correct. Lost and damaged content is
// delivered again.
func (x *Auditor) ScrubForever(ctx context.Context) {
	// Before the first sweep has ended, much content may not have been delivered yet.
	select {
	case <-ctx.Done():
		return
	case <-x.FirstSweep:
	}

	x.checkAfterPowerCut(ctx)

	itemChecker := &ItemChecker{Auditor: x, Limiter: rate.NewLimiter(ScrubRate, MinBurst), Metrics: x.ScrubMetrics}
	s := &scrubber{
		interval: x.Config.Scrub.Interval,
		list:     x.ScrubList,
		check:    itemChecker.Check,
		log:      x.Logger,
		env:      x.Env,
		load:     func() (st ScrubState, err error) { return st, x.Store.ReadValue(ScrubKey, &st) },
		save:     func(st ScrubState) error { return x.Store.WriteValue(ScrubKey, st) },
	}
	s.run(ctx)
}

// addContent adds to a window the digests of all manifests and blobs that a repository should have. These come
// from the repository's held content and from its records. It leaves out deleted and expired records, and
// records that this group does not keep.
func (x *Auditor) addContent(ctx context.Context, w *window, repository string) {
	snap := x.Desired.Catalog()
	for rec := range snap.Repository(repository) {
		isRequired := !catalog.Tombstone(rec) && !x.Desired.MayLack(x.Config.Site, rec)
		if isRequired && x.Desired.KeepsIn(snap, catalog.RefOf(rec)) {
			x.addRecord(ctx, w, rec)
		}
		if ctx.Err() != nil {
			return
		}
	}

	held, err := x.listHeldIn(snap, repository)
	if err != nil {
		x.Logger.Warn("listing held content failed; it is not scrubbed", "error", err)
	}
	for _, h := range held {
		image := catalog.Target{Descriptor: h.rec.GetTarget(), Referrers: h.rec.GetReferrers()}
		x.addImage(ctx, w, h.rec, image, h.location)

		// Add the manifest again, because addHold needs its item in memory, and the window may have moved that
		// item to the temporary file.
		digest := h.rec.GetTarget().GetDigest()
		w.add(digest, true /* isManifest */, 0 /* size */, h.location)
		w.addHold(digest, repository)
	}
}

// addRecord adds the content of all images of a record that this site needs to a window.
func (x *Auditor) addRecord(ctx context.Context, w *window, rec *catalogv1.Record) {
	for _, image := range x.Desired.Needed(rec) {
		digest := image.Descriptor.GetDigest()

		// state.Base is the image that was delivered under the tag. Any other image may be in the repository
		// of held content.
		location := rec.GetRepository()
		if state, _ := x.Refs.Stored(catalog.RefOf(rec)); state.Base != digest {
			location = x.Registry.LocationOf(location, digest)
		}

		// No site needs to have an expired image.
		if digest != catalog.ExpiredBase(rec) {
			x.addImage(ctx, w, rec, image, location)
		}
	}
}

// addImage adds the manifests and blobs of one image of rec, and of its referrers, to a window. repo is the
// repository in which the registry should have them.
func (x *Auditor) addImage(ctx context.Context, w *window, rec *catalogv1.Record, image catalog.Target, repo string) {
	getManifest := func(ctx context.Context, digest string) (registry.Manifest, error) {
		// The manifest is added even if it can't be read, so that the check finds it missing.
		w.add(digest, true /* isManifest */, 0 /* size */, repo)
		manifest, err := x.Content.ReadManifest(ctx, repo, digest)
		return registry.Manifest(manifest), err
	}

	for _, target := range append([]*catalogv1.Descriptor{image.Descriptor}, image.Referrers...) {
		addBlobs := func(_ *registry.Descriptor, _ registry.Manifest, parsed registry.Parsed) error {
			for _, blob := range parsed.Blobs {
				w.add(blob.GetDigest(), false /* isManifest */, blob.GetSize(), repo)
			}
			for _, layer := range parsed.Foreign {
				w.addForeign(layer, repo, PurposeOf(rec, target.GetDigest()))
			}
			return nil
		}

		// The error is ignored: if a manifest is missing, the content under it is checked after its repair.
		_ = x.Desired.Platforms.Walk(ctx, getManifest, target, addBlobs)
	}
}

// ItemChecker checks the items of the scrub one at a time, and repairs lost or damaged content.
type ItemChecker struct {
	Auditor *Auditor
	Limiter *rate.Limiter // limits the bytes read per second
	Metrics telemetry.ScrubMetrics

	// shallow makes it compare only the size of a blob, instead of reading the blob.
	shallow bool
	// failedRepairs is the number of repairs that have failed in a row.
	failedRepairs int
	// recentlyRead contains the time at which each blob was last read and found correct. See wasReadRecently.
	recentlyRead lru.Cache[string, time.Time]
}

// Check checks the manifest or blob of an item in each of its repositories, and repairs any damage. done is
// false if the caller should try the item again later, because the registry does not answer or the repair has
// failed.
func (ic *ItemChecker) Check(ctx context.Context, item scrubItem) (done bool) {
	digest := digests.FromHex(item.Digest)
	// An item with a Prefix was listed for a single repository, but others may have the same blob.
	mayBeShared := item.Prefix != "" && !item.Manifest
	wasRead := mayBeShared && ic.wasReadRecently(digest)

	damages, bytesRead, err := ic.findDamage(ctx, item, wasRead)
	if err != nil {
		return true // ctx has ended, so there is no point in another attempt.
	}
	switch {
	case mayBeShared && len(damages) > 0:
		item = ic.withAllRepositories(item)
		damages, bytesRead, err = ic.findDamage(ctx, item, false /* trustBytes */)
		if err != nil {
			return true
		}
	case mayBeShared && !wasRead && bytesRead > 0:
		ic.recentlyRead.Add(digest, time.Now())
	}

	ic.Metrics.Checked.Inc()
	ic.Metrics.Bytes.Add(float64(bytesRead))
	if len(damages) == 0 {
		return true
	}
	return ic.tryRepair(ctx, item, digest, damages)
}

// findDamage checks an item in each of its repositories, and returns the damage by repository. If trustBytes is
// set, it compares only the size of a blob. It returns an error only if ctx has ended.
func (ic *ItemChecker) findDamage(
	ctx context.Context, item scrubItem, trustBytes bool,
) (damages map[string]*local.Damage, bytesRead int64, _ error) {
	digest := digests.FromHex(item.Digest)
	c := ic.Auditor.newChecker(!ic.shallow, ic.Limiter)
	c.intact[sha256.Sum256([]byte(digest))] = trustBytes // a checker does not read a blob that it knows as intact

	damages = map[string]*local.Damage{}
	for _, repo := range item.Repos {
		c.enterRepository(repo)
		damage, err := ic.checkInCurrentRepository(ctx, c, item, digest)
		if err != nil {
			return nil, 0, err
		}
		// Forbidden means that a rule of the registry refuses the pull. Nothing is damaged then.
		if damage != nil && !damage.Forbidden {
			damages[repo] = damage
		}
	}
	return damages, c.counts.bytes.Load(), nil
}

// tryRepair makes one attempt to repair an item. done is false if the item should be tried again later.
func (ic *ItemChecker) tryRepair(
	ctx context.Context, item scrubItem, digest string, damages map[string]*local.Damage,
) (done bool) {
	// Try again later if the registry is down, since all content then looks damaged.
	if ic.Auditor.Registry.Ping(ctx) != nil {
		return false
	}

	if err := ic.repair(ctx, item, digest, damages); err != nil && ctx.Err() == nil {
		ic.Auditor.Logger.Warn("repairing lost or damaged content failed", "digest", digest, "error", err)
		ic.failedRepairs++
		if ic.failedRepairs < scrubRepairAttempts {
			return false
		}
		// One item must not block the rest of the pass. The next pass finds the damage again.
		ic.Auditor.Events.ReportError("Scrubbed", "" /* ref */, digest+" is lost or damaged, and can't be replaced: ", err)
	}
	ic.failedRepairs = 0
	return true
}

// checkInCurrentRepository checks an item, whose full digest is given, in the current repository of c. For a
// manifest, it also checks the hold tags. It returns nil if it finds no damage, and an error only if ctx has
// ended.
func (ic *ItemChecker) checkInCurrentRepository(
	ctx context.Context, c *checker, item scrubItem, digest string,
) (*local.Damage, error) {
	if item.Manifest {
		if damage, err := c.checkManifest(ctx, digest); damage != nil || err != nil {
			return damage, err
		}
		for _, owner := range item.Holds {
			if damage, err := ic.checkHold(ctx, c, owner, digest); damage != nil || err != nil {
				return damage, err
			}
		}
		return nil, nil
	}

	blob := &catalogv1.Descriptor{Digest: digest, Size: item.Size}
	if purpose := item.Foreign[c.repo]; purpose != nil {
		return c.checkForeign(ctx, purpose, blob)
	}
	return c.checkBlob(ctx, blob)
}

// checkHold checks the hold tag that protects a manifest of the repository owner from garbage collection. It
// does nothing unless that tag belongs in the current repository of c.
func (ic *ItemChecker) checkHold(ctx context.Context, c *checker, owner, digest string) (*local.Damage, error) {
	if ic.Auditor.Registry.LocationOf(owner, digest) != c.repo {
		return nil, nil
	}

	damage, err := c.checkHoldTag(ctx, owner, digest)
	if damage == nil {
		return nil, err
	}

	// Report the damage only if the image is still held. The hold may have ended since the item was listed.
	held, _ := ic.Auditor.listHeldIn(ic.Auditor.Desired.Catalog(), owner)
	isStillHeld := slices.ContainsFunc(held, func(h heldContent) bool {
		return h.rec.GetTarget().GetDigest() == digest
	})
	if !isStillHeld {
		return nil, nil
	}
	return damage, nil
}

// repair queues all refs that contain a lost or damaged digest, so that they are delivered again, and reports
// that in an event. damages contains the damage by repository.
func (ic *ItemChecker) repair(
	ctx context.Context, item scrubItem, digest string, damages map[string]*local.Damage,
) error {
	defects, err := ic.affectedRefs(ctx, item, digest, damages)
	if err != nil {
		return err
	}
	if len(defects) == 0 {
		return nil // No ref at this site contains the digest any more.
	}

	blockers, err := ic.Auditor.repair(ctx, defects)
	if err != nil {
		return err
	}
	ic.Metrics.Damaged.Inc()

	ic.Auditor.Events.Warning("Scrubbed", defects[0].Ref.String(), describeRepair(digest, defects, blockers[digest]))
	ic.Auditor.Logger.Warn("the registry lost or damaged content",
		"digest", digest, "reason", defects[0].Kind+": "+defects[0].Reason, "count", len(defects))
	return nil
}

// affectedRefs returns a defect for each held image and each record that contains a damaged digest.
func (ic *ItemChecker) affectedRefs(
	ctx context.Context, item scrubItem, digest string, damages map[string]*local.Damage,
) (defects []local.Defect, _ error) {
	held, err := ic.Auditor.listHeld(ic.Auditor.Desired.Catalog())
	if err != nil {
		ic.Auditor.Logger.Warn("listing held content failed", "error", err)
	}
	for _, h := range held {
		if damage := damages[h.location]; damage != nil && ic.Auditor.Content.IsUnder(ctx, h.rec, digest) {
			defects = append(defects, defectOf(catalog.RefOf(h.rec), item.Manifest, digest, damage, "; "+h.reason))
		}
	}

	damagedRepos := slices.Sorted(maps.Keys(damages))
	for _, rec := range ic.Auditor.recordsContaining(ctx, digest, damagedRepos) {
		damage := damages[rec.GetRepository()]
		if damage == nil && len(rec.GetReleases()) > 0 {
			damage = damages[registry.HeldRepository] // a staged or promoted image may be kept there
		}
		if damage == nil {
			continue
		}

		isExpected, err := ic.shouldHave(ctx, rec)
		if err != nil {
			return nil, err
		}
		if isExpected {
			defects = append(defects, defectOf(catalog.RefOf(rec), item.Manifest, digest, damage, "" /* note */))
		}
	}
	return defects, nil
}

// describeRepair returns the text of the event about a lost or damaged digest. defects must not be empty.
// blocker is empty if the repair needs no help from a person.
func describeRepair(digest string, defects []local.Defect, blocker string) string {
	var names []string
	for _, d := range defects[:min(len(defects), maxRefsInEvent)] {
		names = append(names, d.Ref.String())
	}

	text := fmt.Sprintf("%s of %s: %s", defects[0].Kind, digest, defects[0].Reason)
	if blocker != "" {
		text += "; " + blocker
	}
	text += "; delivered again: " + strings.Join(names, ", ")
	if n := len(defects) - len(names); n > 0 {
		text += fmt.Sprintf(" and %d more", n)
	}
	return text
}

// shouldHave reports whether this site's registry should have all content of a record. The scrub repairs only
// such records. The first case that applies decides:
//   - A repair of the ref is open: yes.
//   - A delivery is in progress: no.
//   - The record has Releases: yes if their content was fetched.
//   - Otherwise: yes, unless somebody has moved or deleted the tag at this site.
func (ic *ItemChecker) shouldHave(ctx context.Context, rec *catalogv1.Record) (bool, error) {
	ref := catalog.RefOf(rec)
	if ic.Auditor.Refs.RepairNumber(ref) > 0 {
		return true, nil // A verification may have recorded the loss without repairing it.
	}

	switch ic.Auditor.Refs.Pending(ref).GetState() {
	case "", refs.Drifted, refs.Accepted, refs.Held:
		// No delivery is in progress, so the checks below decide.
	default:
		return false, nil
	}

	// The content of a record with releases is delivered ahead of the tag, so the tag does not matter.
	if len(rec.GetReleases()) > 0 {
		return ic.Auditor.Refs.HasAhead(rec), nil
	}

	observed, err := ic.Auditor.Registry.Observe(ctx, ref)
	switch {
	case err != nil:
		return true, nil // The tag can't be read, which the repair fixes.
	case observed == "":
		// Either the tag was deleted, or it is still listed and only its manifest is missing.
		return ic.Auditor.Registry.IsListed(ctx, ref)
	}
	return observed == rec.GetTarget().GetDigest(), nil
}
