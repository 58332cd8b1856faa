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

// chooseQueueCause returns the cause with which the ref of a record is queued: queue.SweptWhole if its referrers
// must be checked, and otherwise queue.Swept. It also remembers the ref's fingerprint for the next sweep.
//
// tags is the repository's list of tags, or nil if it could not be read. fallbacks contains the digest of each
// fallback tag, by the digest of its subject.
func (s *Sweeper) chooseQueueCause(
	ctx context.Context, rec *catalogv1.Record, tags, fallbacks map[string]string,
) queue.Cause {
	if rec.GetDeleted() {
		return queue.Swept
	}
	if tags == nil {
		return queue.SweptWhole // Without the list, nothing is known about the referrers.
	}

	ref := catalog.RefOf(rec)
	fallbackTags := s.fallbackTagsUnder(ctx, rec, fallbacks)
	s.probeReferrersAPI(ctx, rec)
	fingerprint := s.fingerprintOf(rec, fallbackTags)
	lastFingerprint := s.swapFingerprint(ref, fingerprint)

	isRecordNew := rec.GetRevision() > s.changedAfter
	changed := isRecordNew || fingerprint != lastFingerprint
	showsReferrers := fingerprint != ""
	if changed && showsReferrers {
		return queue.SweptWhole
	}
	if !s.hasReferrersAPI {
		return queue.Swept // The fallback tags show all referrers.
	}

	// No list shows the referrers behind the API. So they are also checked in each urgent sweep, and in turn.
	isUrgent := s.depth != depthRegular
	if changed || isUrgent || s.isReferrerCheckDue(ref) {
		return queue.SweptWhole
	}
	return queue.Swept
}

// fingerprintOf returns a text with all that is known about the referrers of a record without requesting them.
// It is empty if there is no sign of any. fallbackTags is the result of fallbackTagsUnder.
func (s *Sweeper) fingerprintOf(rec *catalogv1.Record, fallbackTags string) string {
	needsFallbackTags := !s.hasReferrersAPI && len(rec.GetReferrers()) > 0
	if needsFallbackTags {
		// The suffix keeps the fingerprint from being empty if the registry has lost all fallback tags. That
		// loss would otherwise go unnoticed after a restart, when the last fingerprint is empty, too.
		return fallbackTags + " signed"
	}
	return fallbackTags
}

// swapFingerprint remembers the new fingerprint of a ref, and returns its last one. Empty ones are not stored.
func (s *Sweeper) swapFingerprint(ref catalog.Ref, fingerprint string) (last string) {
	last, _ = s.referrerFingerprints.Get(ref)
	s.referrerFingerprints.Remove(ref)
	if fingerprint != "" {
		s.referrerFingerprints.Add(ref, fingerprint)
	}
	return last
}

// isReferrerCheckDue reports whether it is a ref's turn for two checks: of its referrers, and of the manifests
// of its platforms. Each ref has its turn once in ReferrersEvery rounds, unless Harbor shows that its
// repository has not changed. A round is the series of sweeps that requests every tag once. In a small
// registry, that is one sweep.
func (s *Sweeper) isReferrerCheckDue(ref catalog.Ref) bool {
	completedRounds := s.share.Number
	hasTurn := hashOf(ref.String())%ReferrersEvery == completedRounds%ReferrersEvery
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

	getManifest := func(ctx context.Context, d string) (registry.Manifest, error) {
		m, err := s.Content.ReadManifest(ctx, rec.GetRepository(), d)
		return registry.Manifest(m), err
	}

	var found []string
	for _, target := range desired.Targets(rec) {
		// The keys of a closure are the digests of the target and of everything under it.
		closure, err := s.Content.Closure(ctx, target, getManifest)
		if err != nil {
			// This site does not know the manifests under the target, so only the target is looked up.
			closure = map[string]bool{target.GetDigest(): true}
		}
		for subject := range closure {
			if served := fallbacks[subject]; served != "" {
				found = append(found, subject+"="+served)
			}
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
