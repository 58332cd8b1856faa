package sweep

import (
	"context"
	"hash/fnv"
	"io"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Referrers are manifests that refer to an image (their subject), such as its signatures. A registry lists
// them either through the referrers API, or in an index under a fallback tag, whose name contains the digest
// of the subject. This file decides for which refs a sweep has the referrers checked.
//
// A regular sweep runs at an interval. An urgent sweep, which is quick or whole, follows a start, an outage or
// a restore.

// ReferrersEvery is the number of sweeps within which the referrers of every ref are checked once. It applies to a
// registry with a referrers API, where no list shows that referrers have changed. Each sweep then checks a part of
// the refs, and a whole sweep checks all. That finds the referrers for which no notification came.
//
// Harbor can show that a repository has not changed at all, which saves these checks: see changeTracker.
const ReferrersEvery = 12

// requestsWithReferrers is about how many requests a worker needs to check a ref and its referrers.
const requestsWithReferrers = 3

// chooseQueueCause returns the cause with which a ref is queued: queue.SweptWhole if its referrers must be checked, and
// otherwise queue.Swept. fallbacks contains the digest of each fallback tag, by the digest of its subject.
//
// It also updates the ref's fingerprint in s.referrerFingerprints. That string has everything that the lists show
// about the ref's referrers. The ref counts as changed if its fingerprint or its record has changed.
//
// The referrers of a deleted tag are never checked. Those of other tags must be checked in these cases:
//
//   - The list of tags could not be read, so tags is nil.
//   - The registry has a referrers API, and the sweep is urgent, the ref has changed, or the ref has its turn.
//   - The ref has changed, and its fingerprint shows that it has or had referrers.
func (s *Sweeper) chooseQueueCause(
	ctx context.Context, rec *catalogv1.Record, tags, fallbacks map[string]string,
) queue.Cause {
	if rec.GetDeleted() {
		return queue.Swept
	}
	if tags == nil {
		return queue.SweptWhole
	}

	ref := catalog.RefOf(rec)
	fingerprint := s.fallbackTagsUnder(ctx, rec, fallbacks)
	s.probeReferrersAPI(ctx, rec)
	if !s.hasReferrersAPI && len(rec.GetReferrers()) > 0 {
		// After a restart, the last fingerprint is empty. If all fallback tags are lost, the new one would be
		// empty, too, and the loss would go unnoticed. So a record with referrers never gets an empty one.
		fingerprint += " signed"
	}

	lastFingerprint, _ := s.referrerFingerprints.Get(ref)
	s.referrerFingerprints.Remove(ref)
	if fingerprint != "" {
		s.referrerFingerprints.Add(ref, fingerprint)
	}

	changed := lastFingerprint != fingerprint || rec.GetRevision() > s.changedAfter

	// No list shows a change of the referrers behind the API, so they are also checked in turn.
	if s.hasReferrersAPI {
		if s.depth != depthRegular || changed || s.isReferrerCheckDue(ref) {
			return queue.SweptWhole
		}
	}
	if changed && fingerprint != "" {
		return queue.SweptWhole
	}
	return queue.Swept
}

// isReferrerCheckDue reports whether it is a ref's turn for two checks: of its referrers, and of the manifests
// of its platforms. Each ref has its turn once in ReferrersEvery rounds, unless Harbor shows that its
// repository has not changed. A round is the series of sweeps that requests every tag once. In a small
// registry, that is one sweep.
func (s *Sweeper) isReferrerCheckDue(ref catalog.Ref) bool {
	hasTurn := hashOf(ref.String())%ReferrersEvery == s.share.Number%ReferrersEvery
	return hasTurn && s.Changes.referrersMayHaveChanged(ref.Repository)
}

// hashOf returns a hash that spreads names evenly over sweeps. It stays the same over a restart.
func hashOf(name string) uint32 {
	h := fnv.New32a()
	_, _ = io.WriteString(h, name)
	return h.Sum32()
}

// fallbackTagsUnder returns a string that describes the fallback tags of all manifests under a record. It
// contains a sorted "subject=digest" pair for each. fallbacks contains the digest of each fallback tag, by the
// digest of its subject.
func (s *Sweeper) fallbackTagsUnder(ctx context.Context, rec *catalogv1.Record, fallbacks map[string]string) string {
	if len(fallbacks) == 0 {
		return ""
	}

	var found []string
	add := func(subject string) {
		if served := fallbacks[subject]; served != "" {
			found = append(found, subject+"="+served)
		}
	}
	getManifest := func(ctx context.Context, d string) (registry.Manifest, error) {
		m, err := s.Content.ReadManifest(ctx, rec.GetRepository(), d)
		return registry.Manifest(m), err
	}

	for _, target := range desired.Targets(rec) {
		closure, err := s.Content.Closure(ctx, target, getManifest)
		if err != nil {
			// The manifests under the target are not known at this site, so only the target itself is looked
			// up.
			add(target.GetDigest())
			continue
		}
		for digest := range closure {
			add(digest)
		}
	}

	slices.Sort(found)
	return strings.Join(slices.Compact(found), " ")
}

// probeReferrersAPI sets s.hasReferrersAPI, with at most one request in each sweep. If the request fails, it
// assumes that the registry has the API.
func (s *Sweeper) probeReferrersAPI(ctx context.Context, rec *catalogv1.Record) {
	if s.referrersAPIProbed {
		return
	}

	has, err := s.Registry.HasReferrersAPI(ctx, rec.GetRepository(), rec.GetTarget().GetDigest())
	if err != nil {
		s.Logger.Debug("it is not known whether the registry has a referrers API", "error", err)
	}
	s.referrersAPIProbed = true
	s.hasReferrersAPI = has || err != nil
}
