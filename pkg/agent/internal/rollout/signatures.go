package rollout

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"log/slog"
	"maps"
	"slices"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// A signature either has its own tag beside the image (sha256-….sig, in cosign's scheme), or it is a referrer
// of the image. The catalog sends both kinds to all sites, regardless of waves. That leaves two tasks for this
// file:
//
//   - After a promotion into another repository, the image's signatures must be published there, too, including those
//     that are made later.
//   - No group may get an image before its signatures, so a rollout needs the list of their tags.

// signaturePublisher publishes the signatures of promoted images in the repositories to which they were
// promoted. It lives for one term of leadership.
//
// For example, a promotion from dev/web:1 (its source) to prod/web:1 (its destination) causes the signature
// tags in dev/web to be published in prod/web, too. Each call of publish is one pass over the changes of the
// catalog.
//
// The record of a ref has a target, the image for all groups, and may have releases, which give some groups
// another image. catalog.TagDigest returns the digest of the target. catalog.Project and catalog.ShownBy
// return the record and the digest as one group serves them. Both digests are "" if the tag should not exist.
type signaturePublisher struct {
	// ownGroup is the path of headquarters.
	ownGroup string
	// manifest reads a manifest from the store's cache.
	manifest func(digest string) (store.Manifest, error)
	propose  func(ctx context.Context, actor string, c *catalogv1.Change) error
	logger   *slog.Logger
	// promotions finds the promotions between repositories. New signatures are copied to a promotion's
	// destination as long as some group has its image.
	promotions *desired.Promotions

	// processedRevision is the revision up to which the catalog was processed. It is 0 before the first pass.
	processedRevision uint64
	// searched contains the promotions whose existing signatures were already searched for.
	searched map[desired.PromotionKey]bool
	// digestCache caches the results of imageDigests, by the digest of the image.
	digestCache map[string][]string
}

// maxDigestCacheSize is the number of images above which digestCache is cleared.
const maxDigestCacheSize = 50_000

// imageDigests returns the digest of an image and, if it is an index in the store's cache, the digests of its
// platforms. A signature may name any of them.
func (s *signaturePublisher) imageDigests(image *catalogv1.Descriptor) []string {
	if list := s.digestCache[image.GetDigest()]; list != nil {
		return list
	}

	list := []string{image.GetDigest()}
	m, err := s.manifest(image.GetDigest())
	if err != nil {
		return list // The result is not cached, so the next call tries to read the manifest again.
	}
	if p, err := registry.ParseManifest(registry.Manifest(m)); err == nil {
		for _, c := range p.Children {
			list = append(list, c.GetDigest())
		}
	}

	if s.digestCache == nil || len(s.digestCache) > maxDigestCacheSize {
		s.digestCache = map[string][]string{}
	}
	s.digestCache[image.GetDigest()] = list
	return list
}

// signableDigests returns all digests that the signatures of an image in a repository may name. Besides the
// image and its platforms, its referrers, signatures, attestations and SBOMs can be signed, too. Unlike
// Snapshot.SignaturesOf, the result includes digests that have no signature yet, because a later signature
// must also follow the promotion.
func (s *signaturePublisher) signableDigests(
	snap *catalog.Snapshot, repo string, image *catalogv1.Descriptor, referrers []*catalogv1.Descriptor,
) []string {
	list := slices.Clone(s.imageDigests(image))
	for _, referrer := range referrers {
		list = append(list, referrer.GetDigest())
	}

	// The list grows while it is read, since each signature that is found can be signed in turn.
	for i := 0; i < len(list); i++ {
		for _, rec := range signatureRecords(snap, repo, list[i]) {
			if digest := catalog.ShownBy(rec, s.ownGroup); digest != "" && !slices.Contains(list, digest) {
				list = append(list, digest)
			}
		}
	}
	return list
}

// sourceReferrers returns the referrers that a promoted image has at its source. It returns nil if the
// source's record no longer has the image.
func sourceReferrers(snap *catalog.Snapshot, p desired.Promotion) []*catalogv1.Descriptor {
	source, _ := snap.Get(p.From)
	for _, t := range catalog.Content(source) {
		if t.Descriptor.GetDigest() == p.Target.GetDigest() {
			return t.Referrers
		}
	}
	return nil
}

// signatureRecords returns the records of the signature tags of a digest in a repository.
func signatureRecords(snap *catalog.Snapshot, repo, digest string) (recs []*catalogv1.Record) {
	for _, tag := range catalog.SignatureTags(digest) {
		if rec, ok := snap.Get(catalog.Ref{Repository: repo, Tag: tag}); ok {
			recs = append(recs, rec)
		}
	}
	return recs
}

// requiredRefs returns the signature tags of a rollout's images. A group must have these tags before it gets
// the release.
//
// It returns nil if no group waits for the release any more, if the feature level is too low, or if s is nil.
func (s *signaturePublisher) requiredRefs(snap *catalog.Snapshot, r *catalogv1.Rollout) (refs []catalog.Ref) {
	if s == nil || snap.Level() < feature.FlexibleRollouts || !slices.ContainsFunc(r.GetGroups(), isUnreleased) {
		return nil
	}

	for _, it := range r.GetItems() {
		for _, digest := range s.signableDigests(snap, it.GetRepository(), it.GetTarget(), it.GetReferrers()) {
			for _, rec := range signatureRecords(snap, it.GetRepository(), digest) {
				if catalog.TagDigest(rec) != "" {
					refs = append(refs, catalog.RefOf(rec))
				}
			}
		}
	}
	return refs
}

// pendingPublish is a Publish change that is to be proposed, with the actor in whose name that is done.
type pendingPublish struct {
	*catalogv1.Publish
	publisher string
}

// publish publishes the signatures that are missing in the repositories to which images were promoted. It
// reports whether it changed the catalog. It does nothing if s is nil or the feature level is too low.
func (s *signaturePublisher) publish(ctx context.Context, snap *catalog.Snapshot) (changed bool) {
	revision := snap.Position().GetRevision()
	if s == nil || snap.Level() < feature.FlexibleRollouts || revision == s.processedRevision {
		return false
	}

	pending, searched := s.findMissing(snap)
	isComplete := true
	for _, p := range pending {
		change := &catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: p.Publish}}
		err := s.propose(ctx, p.publisher, change)
		switch {
		case err == nil:
			changed = true
		case isFinalRefusal(err):
			s.logger.Warn("the catalog refused the signature of a release", "ref", p.GetRepository()+":"+p.GetTag(),
				"error", err)
		default:
			// The failure may be temporary, so the next call repeats the pass.
			isComplete = false
		}
	}

	if isComplete {
		s.processedRevision = revision
		s.searched = searched
	}
	return changed
}

// isFinalRefusal reports whether the catalog has refused a change, and would refuse it again. A conflict is not
// final, because the next pass builds the change from the newer record.
func isFinalRefusal(err error) bool {
	var refusal *catalog.Refusal
	return errors.As(err, &refusal) && !errors.Is(err, catalog.ErrConflict)
}

// publisher returns the actor in whose name the signatures of a promotion are published.
func publisher(p desired.Promotion) string { return catalog.RolloutPublisher(p.Rollout) }

// findMissing returns the Publish changes for the signatures that are missing, and the new value for
// s.searched.
//
// A promotion is new if it is not in s.searched. For a new promotion, findMissing searches for all existing
// signatures. For the other promotions, it examines only the records that have changed since the last pass.
func (s *signaturePublisher) findMissing(
	snap *catalog.Snapshot,
) (pending []pendingPublish, searched map[desired.PromotionKey]bool) {
	pass := &signaturePass{
		signaturePublisher: s,
		snap:               snap,
		byRef:              map[catalog.Ref][]desired.Promotion{},
		byDigest:           map[string][]desired.Promotion{},
		pendingRefs:        map[catalog.Ref]bool{},
	}

	// Forget the promotions of the changed repositories, and add back those that still exist.
	changed, newlySigned := s.changedRepositories(snap)
	searched = s.searchedOutside(changed)
	for _, p := range s.promotions.Of(snap, changed) {
		searched[p.Key()] = true
		pass.addPromotion(p, newlySigned)
	}

	for rec := range s.changedRecords(snap, pass.byRef) {
		pass.followPromotedRecord(rec)
		pass.followNewSignature(rec)
		pass.republishForAllGroups(rec)
	}
	return pass.pending, searched
}

// searchedOutside returns a copy of s.searched without the promotions from or to the given repositories.
func (s *signaturePublisher) searchedOutside(repositories map[string]bool) map[desired.PromotionKey]bool {
	searched := maps.Clone(s.searched)
	if searched == nil {
		searched = map[desired.PromotionKey]bool{}
	}
	maps.DeleteFunc(searched, func(k desired.PromotionKey, _ bool) bool {
		return repositories[k.From.Repository] || repositories[k.To.Repository]
	})
	return searched
}

// signaturePass is the state of one call of findMissing.
type signaturePass struct {
	*signaturePublisher
	snap *catalog.Snapshot

	// byRef indexes the promotions by their source and by their destination.
	byRef map[catalog.Ref][]desired.Promotion
	// byDigest indexes the promotions by the digests that their signatures may name.
	byDigest map[string][]desired.Promotion

	// pending are the changes found so far, and pendingRefs are their refs.
	pending     []pendingPublish
	pendingRefs map[catalog.Ref]bool
}

// addPromotion indexes a promotion. If it is new, addPromotion also copies all its existing signatures.
// newlySigned contains the repositories in which a signature tag has changed.
func (s *signaturePass) addPromotion(p desired.Promotion, newlySigned map[string]bool) {
	s.byRef[p.From] = append(s.byRef[p.From], p)
	s.byRef[p.To] = append(s.byRef[p.To], p)

	isNew := !s.searched[p.Key()]
	mayLackSignatures := isNew || newlySigned[p.From.Repository]
	if !mayLackSignatures {
		return
	}

	signable := s.signableAtSource(p)
	for _, digest := range signable {
		s.byDigest[digest] = append(s.byDigest[digest], p)
	}
	if isNew {
		s.copySignatures(p, signable)
	}
}

// followPromotedRecord copies the missing referrers if rec is the source or the destination of a promotion.
func (s *signaturePass) followPromotedRecord(rec *catalogv1.Record) {
	ref := catalog.RefOf(rec)
	for _, p := range s.byRef[ref] {
		s.addChange(s.referrersPublish(s.snap, p), publisher(p))
		if ref == p.From {
			// A signature may have been published before the referrer that it signs, so copy the existing
			// signatures, too.
			s.copySignatures(p, s.signableAtSource(p))
		}
	}
}

// followNewSignature copies rec to the destination if it is the signature tag of a promoted image.
func (s *signaturePass) followNewSignature(rec *catalogv1.Record) {
	for _, p := range s.byDigest[catalog.SignedDigest(rec.GetTag())] {
		isNew := !s.searched[p.Key()] // addPromotion has copied all signatures of a new promotion.
		if isNew || p.From.Repository != rec.GetRepository() {
			continue
		}
		s.addChange(s.signatureTagPublish(s.snap, rec, p), publisher(p))
		// This signature may be signed in turn, by a tag that was published earlier. Copy such tags, too.
		s.copySignatures(p, s.signableDigests(s.snap, rec.GetRepository(), rec.GetTarget(), rec.GetReferrers()))
	}
}

// republishForAllGroups publishes rec again if it is a signature tag that only headquarters serves. Such a tag
// was pushed before the feature level FlexibleRollouts. It is left alone while a rollout is moving it.
func (s *signaturePass) republishForAllGroups(rec *catalogv1.Record) {
	ref := catalog.RefOf(rec)
	isSignature := catalog.SignedDigest(rec.GetTag()) != ""
	if !isSignature || s.snap.ActiveRollout(ref) != nil {
		return
	}
	if catalog.TagDigest(rec) != catalog.ShownBy(rec, s.ownGroup) {
		s.addChange(s.publishOf(rec, rec /* existing */, ref), rec.GetPublishedBy())
	}
}

// signableAtSource returns the digests that the signatures of a promoted image may name at its source.
func (s *signaturePass) signableAtSource(p desired.Promotion) []string {
	return s.signableDigests(s.snap, p.From.Repository, p.Target, sourceReferrers(s.snap, p))
}

// copySignatures adds the changes that copy the signature tags of the digests to a promotion's destination.
func (s *signaturePass) copySignatures(p desired.Promotion, digests []string) {
	for _, digest := range digests {
		for _, rec := range signatureRecords(s.snap, p.From.Repository, digest) {
			s.addChange(s.signatureTagPublish(s.snap, rec, p), publisher(p))
		}
	}
}

// addChange appends a change to s.pending, unless it is nil or its ref already has a change.
func (s *signaturePass) addChange(change *catalogv1.Publish, actor string) {
	if change == nil {
		return
	}
	ref := catalog.Ref{Repository: change.GetRepository(), Tag: change.GetTag()}
	if !s.pendingRefs[ref] {
		s.pending = append(s.pending, pendingPublish{change, actor})
		s.pendingRefs[ref] = true
	}
}

// changedRepositories returns the repositories that have changed since the last pass, and those among them in
// which a signature tag has changed. In the first pass, all repositories count as changed. newlySigned is
// empty then, because all signatures are searched for anyway.
func (s *signaturePublisher) changedRepositories(snap *catalog.Snapshot) (changed, newlySigned map[string]bool) {
	changed = map[string]bool{}
	newlySigned = map[string]bool{}
	if s.processedRevision == 0 {
		for repo := range snap.Repositories("**") {
			changed[repo] = true
		}
		return changed, newlySigned
	}

	for rec := range snap.Since(s.processedRevision) {
		repo := rec.GetRepository()
		changed[repo] = true
		newlySigned[repo] = newlySigned[repo] || catalog.SignedDigest(rec.GetTag()) != ""
	}
	return changed, newlySigned
}

// changedRecords yields the records that have changed since the last pass. In the first pass, it yields only
// the records that can matter: those of the promotions in refs, and those of Snapshot.Marked, which include
// all records that give some groups another image. Decoding all records would delay the rollouts for seconds
// after each election.
func (s *signaturePublisher) changedRecords(
	snap *catalog.Snapshot, refs map[catalog.Ref][]desired.Promotion,
) iter.Seq[*catalogv1.Record] {
	if s.processedRevision > 0 {
		return snap.Since(s.processedRevision)
	}

	return func(yield func(*catalogv1.Record) bool) {
		for _, ref := range slices.SortedFunc(maps.Keys(refs), catalog.Ref.Compare) {
			if rec, ok := snap.Get(ref); ok && !yield(rec) {
				return
			}
		}
		for rec := range snap.Marked() {
			if !yield(rec) {
				return
			}
		}
	}
}

// signatureTagPublish returns the change that copies the signature tag of rec to the destination repository of p.
// It returns nil in these cases:
//
//   - The tag is deleted at the source.
//   - The destination already has the signature.
//   - The tag was, or may have been, deleted at the destination after the promotion.
//   - The destination has a signature of its own under the tag.
func (s *signaturePublisher) signatureTagPublish(
	snap *catalog.Snapshot, rec *catalogv1.Record, p desired.Promotion,
) *catalogv1.Publish {
	to := catalog.Ref{Repository: p.To.Repository, Tag: rec.GetTag()}
	existing, _ := snap.Get(to)
	from := catalog.Project(rec, s.ownGroup)
	served := catalog.ShownBy(existing, s.ownGroup)

	deletedSincePromotion := existing != nil && served == "" && existing.GetPublishedAt().AsTime().After(p.Started)
	// A deleted tag leaves a record, its tombstone, which the catalog prunes later. So after an old promotion,
	// a missing record may also mean that the tag was deleted.
	mayBePruned := existing == nil && p.Archived && rec.GetRevision() <= snap.Pruned()
	switch {
	case from.GetDeleted(), served == from.GetTarget().GetDigest():
		return nil
	case deletedSincePromotion, mayBePruned:
		return nil
	case served != "" && !slices.Contains(from.GetHistory(), served):
		// The source's history lacks the served digest, so the destination has a signature of its own. Keep
		// it.
		return nil
	}
	return s.publishOf(rec, existing, to)
}

// publishOf returns the change that gives the destination the image of rec, as headquarters serves it. existing is
// the current record of the destination, and may be nil. publishOf returns nil if rec is deleted at headquarters.
func (s *signaturePublisher) publishOf(rec, existing *catalogv1.Record, destination catalog.Ref) *catalogv1.Publish {
	from := catalog.Project(rec, s.ownGroup)
	if from.GetDeleted() {
		return nil
	}
	return &catalogv1.Publish{
		Expect:     existing.GetRevision(),
		Repository: destination.Repository,
		Tag:        destination.Tag,
		Target:     from.GetTarget(),
		Referrers:  from.GetReferrers(),
		PushedAt:   cmp.Or(rec.GetPushedAt(), rec.GetPublishedAt(), timestamppb.Now()),

		SubjectPublished: true, // The promotion has given the image to the destination.
	}
}

// referrersPublish returns the change that copies the referrers of a promoted image from the source to the
// destination. It returns nil if the destination already has all of them, or if headquarters does not serve
// the image at the destination.
func (s *signaturePublisher) referrersPublish(snap *catalog.Snapshot, p desired.Promotion) *catalogv1.Publish {
	source, _ := snap.Get(p.From)
	destination, _ := snap.Get(p.To)
	digest := p.Target.GetDigest()
	if catalog.ShownBy(destination, s.ownGroup) != digest {
		return nil
	}

	present := catalog.Project(destination, s.ownGroup).GetReferrers()
	isMissing := func(d *catalogv1.Descriptor) bool {
		return !slices.ContainsFunc(present, func(h *catalogv1.Descriptor) bool { return h.GetDigest() == d.GetDigest() })
	}
	for _, t := range catalog.Content(source) {
		if t.Descriptor.GetDigest() != digest || !slices.ContainsFunc(t.Referrers, isMissing) {
			continue
		}
		return &catalogv1.Publish{
			Expect:      destination.GetRevision(),
			Repository:  destination.GetRepository(),
			Tag:         destination.GetTag(),
			Target:      t.Descriptor,
			Referrers:   t.Referrers,
			Origin:      destination.GetOrigin(),
			PushedAt:    destination.GetPushedAt(),
			Traceparent: destination.GetTraceparent(),
		}
	}
	return nil
}
