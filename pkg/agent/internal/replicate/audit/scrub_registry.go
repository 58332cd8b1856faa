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

const (
	// ScrubRate is the maximum number of bytes per second that the scrub reads from the registry.
	ScrubRate = 32 << 20
	// ScrubKey is the store's key for the position of the scrub.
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
	select {
	case <-ctx.Done():
		return
	case <-x.FirstSweep: // before it, much may not have been delivered yet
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

// addContent adds the digests of all manifests and blobs that a repository should have to a window. They
// belong to its live records and to its held content.
func (x *Auditor) addContent(ctx context.Context, w *window, repository string) {
	snap := x.Desired.Catalog()
	walk := func(rec *catalogv1.Record, t catalog.Target, repo string) {
		get := func(ctx context.Context, digest string) (registry.Manifest, error) {
			w.add(digest, true, 0, repo) // even if it can't be read: then the check finds it missing
			m, err := x.Content.ReadManifest(ctx, repo, digest)
			return registry.Manifest(m), err
		}
		for _, target := range append([]*catalogv1.Descriptor{t.Descriptor}, t.Referrers...) {
			// If a manifest is missing, what lies under it is checked after the repair.
			_ = x.Desired.Platforms.Walk(ctx, get, target, func(_ *registry.Descriptor, _ registry.Manifest, p registry.Parsed) error {
				for _, b := range p.Blobs {
					w.add(b.GetDigest(), false, b.GetSize(), repo)
				}
				for _, f := range p.Foreign {
					w.addForeign(f, repo, PurposeOf(rec, target.GetDigest()))
				}
				return nil
			})
		}
	}
	for rec := range snap.Repository(repository) {
		if !catalog.Tombstone(rec) && !x.Desired.MayLack(x.Config.Site, rec) && x.Desired.KeepsIn(snap, catalog.RefOf(rec)) {
			for _, t := range x.Desired.Needed(rec) {
				repo := rec.GetRepository()
				if st, _ := x.Refs.Stored(catalog.RefOf(rec)); st.Base != t.Descriptor.GetDigest() {
					repo = x.Registry.LocationOf(repo, t.Descriptor.GetDigest())
				}
				if t.Descriptor.GetDigest() != catalog.ExpiredBase(rec) {
					walk(rec, t, repo)
				}
			}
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
		walk(h.rec, catalog.Target{Descriptor: h.rec.GetTarget(), Referrers: h.rec.GetReferrers()}, h.location)
		w.add(h.rec.GetTarget().GetDigest(), true, 0, h.location) // the window may have been emptied since
		w.addHold(h.rec.GetTarget().GetDigest(), repository)
	}
}

// ItemChecker checks the items of the scrub one at a time, and repairs lost or damaged content.
type ItemChecker struct {
	Auditor *Auditor
	Limiter *rate.Limiter
	Metrics telemetry.ScrubMetrics

	shallow      bool                         // only ask for the size of a blob, and do not read it
	failures     int                          // failed repairs in a row
	recentlyRead lru.Cache[string, time.Time] // see wasRead
}

// Check checks the manifest or blob of an item in each of its repositories, and repairs any damage. It returns
// false if the caller should try the item again later, because the registry does not answer or the repair has
// failed.
func (ic *ItemChecker) Check(ctx context.Context, item scrubItem) bool {
	c := ic.Auditor.newChecker(!ic.shallow, ic.Limiter)
	digest := digests.FromHex(item.Digest)
	shared := item.Prefix != "" && !item.Manifest // the item of withAllRepositories has no prefix
	wasRead := shared && ic.wasReadRecently(digest)
	c.intact[sha256.Sum256([]byte(digest))] = wasRead
	damages := map[string]*local.Damage{}
	for _, repo := range item.Repos {
		c.enterRepository(repo)
		var t *local.Damage
		var err error
		if item.Manifest {
			t, err = c.checkManifest(ctx, digest)
			for _, owner := range item.Holds {
				if err == nil && t == nil {
					t, err = ic.checkHold(ctx, c, owner, digest)
				}
			}
		} else if p := item.Foreign[repo]; p != nil {
			t, err = c.checkForeign(ctx, p, &catalogv1.Descriptor{Digest: digest, Size: item.Size})
		} else {
			t, err = c.checkBlob(ctx, &catalogv1.Descriptor{Digest: digest, Size: item.Size})
		}
		if err != nil {
			return true // ctx ended
		}
		if t != nil && !t.Forbidden {
			damages[repo] = t
		}
	}
	if shared && len(damages) > 0 {
		return ic.Check(ctx, ic.withAllRepositories(item))
	}
	if shared && !wasRead && c.counts.bytes.Load() > 0 {
		ic.recentlyRead.Add(digest, time.Now())
	}
	ic.Metrics.Checked.Inc()
	ic.Metrics.Bytes.Add(float64(c.counts.bytes.Load()))
	if len(damages) == 0 {
		return true
	}
	if ic.Auditor.Registry.Ping(ctx) != nil {
		return false
	}
	if err := ic.repair(ctx, item, digest, damages); err != nil && ctx.Err() == nil {
		ic.Auditor.Logger.Warn("repairing lost or damaged content failed", "digest", digest, "error", err)
		ic.failures++
		if ic.failures < scrubRepairAttempts {
			return false
		}
		// It must not hold up the rest. The next pass finds it again.
		ic.Auditor.Events.ReportError("Scrubbed", "", digest+" is lost or damaged, and can't be replaced: ", err)
	}
	ic.failures = 0
	return true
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
	held, _ := ic.Auditor.listHeldIn(ic.Auditor.Desired.Catalog(), owner) // it may have been released since it was listed
	if !slices.ContainsFunc(held, func(h heldContent) bool { return h.rec.GetTarget().GetDigest() == digest }) {
		return nil, nil
	}
	return damage, nil
}

// repair queues all refs that contain a lost or damaged digest, so that they are delivered again, and reports
// that in an event. damages contains the damage by repository.
func (ic *ItemChecker) repair(ctx context.Context, item scrubItem, digest string, damages map[string]*local.Damage) error {
	held, err := ic.Auditor.listHeld(ic.Auditor.Desired.Catalog())
	if err != nil {
		ic.Auditor.Logger.Warn("listing held content failed", "error", err)
	}

	var defects []local.Defect
	for _, h := range held {
		if t := damages[h.location]; t != nil && ic.Auditor.Content.IsUnder(ctx, h.rec, digest) {
			defects = append(defects, defectOf(catalog.RefOf(h.rec), item.Manifest, digest, t, "; "+h.reason))
		}
	}
	for _, rec := range ic.Auditor.recordsContaining(ctx, digest, slices.Sorted(maps.Keys(damages))) {
		t := damages[rec.GetRepository()]
		if t == nil && len(rec.GetReleases()) > 0 {
			t = damages[registry.HeldRepository]
		}
		if t == nil {
			continue
		}
		if meant, err := ic.shouldHave(ctx, rec); err != nil {
			return err
		} else if !meant {
			continue
		}
		defects = append(defects, defectOf(catalog.RefOf(rec), item.Manifest, digest, t, ""))
	}
	if len(defects) == 0 {
		return nil // no ref here contains it any more
	}

	blockers, err := ic.Auditor.repair(ctx, defects)
	if err != nil {
		return err
	}
	ic.Metrics.Damaged.Inc()

	var names []string
	for _, d := range defects[:min(len(defects), maxRefsInEvent)] {
		names = append(names, d.Ref.String())
	}
	text := fmt.Sprintf("%s of %s: %s", defects[0].Kind, digest, defects[0].Reason)
	if why := blockers[digest]; why != "" {
		text += "; " + why
	}
	text += "; delivered again: " + strings.Join(names, ", ")
	if n := len(defects) - len(names); n > 0 {
		text += fmt.Sprintf(" and %d more", n)
	}

	ic.Auditor.Events.Warning("Scrubbed", defects[0].Ref.String(), text)
	ic.Auditor.Logger.Warn("the registry lost or damaged content",
		"digest", digest, "reason", defects[0].Kind+": "+defects[0].Reason, "count", len(defects))
	return nil
}

// shouldHave reports whether this site's registry should have all content of a record, because the record was
// delivered and its tag still exists. The scrub does not repair other refs: they have not been delivered yet,
// or somebody has changed them at this site.
func (ic *ItemChecker) shouldHave(ctx context.Context, rec *catalogv1.Record) (bool, error) {
	ref := catalog.RefOf(rec)
	if ic.Auditor.Refs.RepairNumber(ref) > 0 {
		return true, nil // verify may have noted the loss, and left it
	}
	if s := ic.Auditor.Refs.Pending(ref).GetState(); s != "" && s != refs.Drifted && s != refs.Accepted && s != refs.Held {
		return false, nil
	}
	if len(rec.GetReleases()) > 0 {
		return ic.Auditor.Refs.HasAhead(rec), nil // then all content is here, whatever the tag shows
	}
	observed, err := ic.Auditor.Registry.Observe(ctx, ref)
	switch {
	case err != nil:
		return true, nil // the tag can't be read, which the repair fixes
	case observed == "":
		// Either the tag was deleted, or it is still listed and only its manifest is missing.
		return ic.Auditor.Registry.IsListed(ctx, ref)
	}
	return observed == rec.GetTarget().GetDigest(), nil
}
