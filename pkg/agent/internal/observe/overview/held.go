package overview

// A tag is held if its image is staged and waits for a promotion. A site reports only that fact, which can
// mislead: "promote web:2.4.0 --as live" moves another tag, so web:2.4.0 stays held although its image is
// live. Only the other records and the rollouts reveal that. This file uses them to improve the explanation.

import (
	"sync"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// HeldTags explains why tags wait for a promotion. It caches the promotions of the last repository that it was
// asked about, so it must be used for one response only.
type HeldTags struct {
	overview *Overview

	// repository is the repository that the following fields describe.
	repository string
	// promotedAs maps the digest of an image to the tag that a rollout moves, or has moved, to that image.
	promotedAs map[string]catalog.Ref
	// inHistoryOf maps the digest of an image to a promoted tag that pointed to that image earlier.
	inHistoryOf map[string]catalog.Ref
	// rolledBack is true for the digest of an image whose last rollout was rolled back, or refused by a gate. It does not
	// cover the archive, which is too slow to read for a whole list of images.
	rolledBack map[string]bool
	// lastPromotion is the newest promotion from the repository, not counting pins. It is nil if there is
	// none.
	lastPromotion *catalogv1.RolloutItem
}

// HeldTags returns a new HeldTags with an empty cache.
func (o *Overview) HeldTags() *HeldTags { return &HeldTags{overview: o} }

// Explainer returns a function that improves a site's explanation of why it holds a tag, with details from this
// agent's catalog. That function returns all other explanations unchanged.
//
// raw is the tag's record as the catalog stores it. It has a release for each image that only some groups should
// serve, such as a staged image. The held image is that of the newest release.
func (x *HeldTags) Explainer(raw *catalogv1.Record) func(*treev1.Trouble) *treev1.Trouble {
	rolledBack := sync.OnceValue(func() *catalogv1.Rollout {
		return x.overview.Node.Catalog().RolledBack(newestReleaseDigest(raw))
	})

	return func(trouble *treev1.Trouble) *treev1.Trouble {
		if len(raw.GetReleases()) == 0 {
			return trouble
		}
		// Only headquarters has the rollouts, and so knows whether the held image was rolled back.
		if x.overview.Config.Headquarters() {
			trouble = causes.HeldFor(trouble, catalog.RefOf(raw), rolledBack())
		}
		if causes.Exact(trouble) != cause.HeldForPromotion {
			return trouble
		}
		return x.explainAwaitedPromotion(trouble, catalog.RefOf(raw), newestReleaseDigest(raw))
	}
}

// staging returns what has become of a record's staged push, such as states.StagingStaged. It returns "" unless the
// newest image of the record is such a push.
func (x *HeldTags) staging(raw *catalogv1.Record) string {
	if len(raw.GetReleases()) == 0 {
		return ""
	}
	push := newestRelease(raw)
	isStagedPush := push.GetTarget() != nil && push.GetRollout() == ""
	if !isStagedPush {
		return ""
	}

	if x.repository != raw.GetRepository() {
		x.loadRepository(raw.GetRepository())
	}
	digest := push.GetTarget().GetDigest()
	switch {
	case x.rolledBack[digest]:
		return states.StagingRolledBack
	case x.describeOtherTag(catalog.RefOf(raw), digest) != nil:
		return states.StagingPromoted
	}
	return states.StagingStaged
}

// explainAwaitedPromotion improves the explanation that a ref waits for the promotion of the image with the given
// digest.
func (x *HeldTags) explainAwaitedPromotion(trouble *treev1.Trouble, ref catalog.Ref, digest string) *treev1.Trouble {
	if x.repository != ref.Repository {
		x.loadRepository(ref.Repository)
	}
	atHeadquarters := x.overview.Config.Headquarters()

	// If the image was promoted under another tag, say so.
	if why := x.describeOtherTag(ref, digest); why != nil {
		fix := causes.Fix(trouble)
		if atHeadquarters {
			fix = asPublisher(fix)
		}
		return causes.New(cause.HeldForPromotion, why, sentence.New("fix-tag-too", "if sites need this tag, too, %s", fix))
	}

	// Otherwise only headquarters can add something: its rollouts show how this repository was last promoted.
	if !atHeadquarters {
		return trouble
	}
	return causes.New(cause.HeldForPromotion, causes.Summary(trouble), asPublisher(promoteLike(x.lastPromotion, ref)))
}

// asPublisher adds to a fix the role that a promotion requires. Everybody who may view an image reads the fix,
// including people without that role.
func asPublisher(fix *sentence.Sentence) *sentence.Sentence {
	return sentence.New("fix-as-publisher", "with the role publisher, %s", fix)
}

// promoteLike returns the advice to promote a ref with the same options as the last promotion from its
// repository. last is nil if there was no such promotion.
func promoteLike(last *catalogv1.RolloutItem, ref catalog.Ref) *sentence.Sentence {
	if last == nil {
		return sentence.New("fix-promote-as", "%s, with --as TAG if your clusters pull another tag",
			causes.Promote(ref.String()))
	}

	args := ref.String()
	lastUsedOtherTag := last.GetTag() != last.GetSourceTag()
	if lastUsedOtherTag && last.GetTag() != ref.Tag {
		args += " --as " + last.GetTag()
	}
	if last.GetRepository() != ref.Repository {
		args += " --to " + last.GetRepository()
	}
	return causes.Promote(args)
}

// describeOtherTag returns a sentence that names another tag to which the image of a held ref was promoted. It
// returns nil if no such tag is known. The cache must describe the ref's repository.
func (x *HeldTags) describeOtherTag(held catalog.Ref, digest string) *sentence.Sentence {
	if other, ok := x.promotedAs[digest]; ok && other != held {
		return sentence.New("promoted-as", "this tag is held, but its image was promoted as %s", other.String())
	}
	if other, ok := x.inHistoryOf[digest]; ok && other != held {
		return sentence.New("earlier-image-of", "this tag is held, and its image is an earlier one of %s", other.String())
	}
	return nil
}

// loadRepository fills the cache with the promotions from a repository.
func (x *HeldTags) loadRepository(repository string) {
	x.repository = repository
	x.promotedAs = map[string]catalog.Ref{}
	x.inHistoryOf = map[string]catalog.Ref{}
	x.rolledBack = map[string]bool{}
	x.lastPromotion = nil

	snap := x.overview.Node.Catalog()
	x.loadRollouts(snap)
	x.loadRecords(snap)
}

// loadRollouts adds the promotions that the rollouts list. Only these include the promotions into other
// repositories.
func (x *HeldTags) loadRollouts(snap *catalog.Snapshot) {
	for _, r := range snap.Rollouts() {
		for _, item := range r.GetItems() {
			if item.GetSourceRepository() != x.repository {
				continue
			}
			promoted := catalog.Ref{Repository: item.GetRepository(), Tag: item.GetTag()}
			x.promotedAs[item.GetTarget().GetDigest()] = promoted
			x.rolledBack[item.GetTarget().GetDigest()] = catalog.UndoneOf(r) != nil || catalog.RefusedBy(r) != nil
			if isPin := catalog.PinnedDigest(item.GetTag()) != ""; !isPin {
				x.lastPromotion = item
			}
		}
	}
}

// loadRecords adds the promotions that the repository's own records show.
func (x *HeldTags) loadRecords(snap *catalog.Snapshot) {
	// Despite its name, Snapshot.Releases yields records: those of all tags except signatures and pins.
	for rec := range snap.Releases(x.repository) {
		ref := catalog.RefOf(rec)
		for _, release := range rec.GetReleases() {
			if isPromotion(release) {
				x.promotedAs[release.GetTarget().GetDigest()] = ref
			}
		}

		if isChangedByRollout := desired.ChangedBy(rec) != ""; !isChangedByRollout {
			continue
		}

		// Rollouts move this tag. So its base, the image for the groups without a release, counts as promoted. So do
		// its earlier images.
		if base := catalog.TagDigest(rec); base != "" {
			x.promotedAs[base] = ref
		}
		for _, digest := range rec.GetHistory() {
			x.inHistoryOf[digest] = ref
		}
	}
}
