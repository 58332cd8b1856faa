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

// ReferrersEvery is in how many sweeps a registry with a referrers API is asked once for the referrers of
// every ref: in each sweep for a part of them, since nothing shows that they changed. So a referrer without a
// notification is found after that many intervals at the latest, and at once by a whole sweep. Only
// Harbor shows that nothing changed: see changes.
const ReferrersEvery = 12

// requestsWithReferrers is about how many requests a worker needs for a ref and its referrers.
const requestsWithReferrers = 3

// queueCauseOf returns SweptWhole if a ref's referrers must be asked for, else Swept. Without a referrers API they
// are in the fallback tags, whose digests change with them. With one, nothing shows a change: a sweep asks
// for a part of the refs, and an urgent one for all.
func (s *Sweeper) queueCauseOf(ctx context.Context, rec *catalogv1.Record, tags, fallbacks map[string]string) queue.Cause {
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
		fingerprint += " signed" // so the loss of all fallback tags is a change, also after a start
	}
	lastFingerprint, _ := s.referrerFingerprints.Get(ref)
	s.referrerFingerprints.Remove(ref)
	if fingerprint != "" {
		s.referrerFingerprints.Add(ref, fingerprint)
	}
	changed := lastFingerprint != fingerprint || rec.GetRevision() > s.changedAfter
	if s.hasReferrersAPI && (s.depth != depthRegular || changed || s.isReferrerCheckDue(ref)) || changed && fingerprint != "" {
		return queue.SweptWhole
	}
	return queue.Swept
}

// isReferrerCheckDue reports whether a ref's referrers and platforms are asked for in this sweep.
func (s *Sweeper) isReferrerCheckDue(ref catalog.Ref) bool {
	return hashOf(ref.String())%ReferrersEvery == s.share.Number%ReferrersEvery && s.Changes.referrersMayHaveChanged(ref.Repository)
}

func hashOf(name string) uint32 {
	h := fnv.New32a()
	_, _ = io.WriteString(h, name)
	return h.Sum32()
}

// fallbackTagsUnder lists the fallback tags of what is under a record, with the digests that they show.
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
			add(target.GetDigest()) // what is under it is not known here
			continue
		}
		for digest := range closure {
			add(digest)
		}
	}
	slices.Sort(found)
	return strings.Join(slices.Compact(found), " ")
}

// probeReferrersAPI finds out, once a sweep, whether the registry may have a referrers API.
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
