package overview

// A site knows only that a tag is held. "promote web:2.4.0 --as live" moves another tag, so web:2.4.0 stays held while
// its image is live. Only the other records and the rollouts tell that.

import (
	"sync"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// HeldTags explains tags that wait for a promotion, for one answer. It remembers the last repository.
type HeldTags struct {
	overview    *Overview
	repository  string
	promotedAs  map[string]catalog.Ref // by digest: the tag to which a rollout brings the image
	inHistoryOf map[string]catalog.Ref // by digest: a promoted tag that has the image in its history

	lastPromotion *catalogv1.RolloutItem // the newest one from the repository
}

// HeldTags returns a new HeldTags.
func (o *Overview) HeldTags() *HeldTags { return &HeldTags{overview: o} }

// Explainer returns a function that adds what this agent knows to a site's reason for holding a record. The function
// returns other problems unchanged.
func (x *HeldTags) Explainer(raw *catalogv1.Record) func(*treev1.Trouble) *treev1.Trouble {
	rolledBack := sync.OnceValue(func() *catalogv1.Rollout { return x.overview.Node.Catalog().RolledBack(newestRelease(raw)) })
	return func(trouble *treev1.Trouble) *treev1.Trouble {
		if len(raw.GetReleases()) == 0 {
			return trouble
		}
		if x.overview.Config.Headquarters() {
			trouble = causes.HeldFor(trouble, catalog.RefOf(raw), rolledBack())
		}
		if causes.Exact(trouble) != cause.Promotion {
			return trouble
		}

		ref := catalog.RefOf(raw)
		fix := causes.Fix(trouble)
		atHeadquarters := x.overview.Config.Headquarters()
		if why := x.underOtherTag(ref, newestRelease(raw)); why != nil {
			if atHeadquarters {
				fix = asPublisher(fix)
			}
			return causes.New(cause.Promotion, why, sentence.New("fix-tag-too", "if sites need this tag, too, %s", fix))
		}
		if !atHeadquarters {
			return trouble
		}
		return causes.New(cause.Promotion, causes.Summary(trouble), asPublisher(promoteLike(x.lastPromotion, ref)))
	}
}

// asPublisher names the role that a promotion needs. Everybody who may view an image reads the advice.
func asPublisher(fix *sentence.Sentence) *sentence.Sentence {
	return sentence.New("fix-as-publisher", "with the role publisher, %s", fix)
}

// promoteLike advises to promote a ref in the way of the last promotion from its repository, which may be nil.
func promoteLike(last *catalogv1.RolloutItem, ref catalog.Ref) *sentence.Sentence {
	if last == nil {
		return sentence.New("fix-promote-as", "%s, with --as TAG if your clusters pull another tag", causes.Promote(ref.String()))
	}

	args := ref.String()
	if last.GetTag() != last.GetSourceTag() && last.GetTag() != ref.Tag {
		args += " --as " + last.GetTag()
	}
	if last.GetRepository() != ref.Repository {
		args += " --to " + last.GetRepository()
	}
	return causes.Promote(args)
}

// underOtherTag names another tag that got the image of a held ref. It returns nil if none is known.
func (x *HeldTags) underOtherTag(held catalog.Ref, digest string) *sentence.Sentence {
	if x.repository != held.Repository {
		x.loadRepository(held.Repository)
	}
	if other, ok := x.promotedAs[digest]; ok && other != held {
		return sentence.New("promoted-as", "this tag is held, but its image was promoted as %s", other.String())
	}
	if other, ok := x.inHistoryOf[digest]; ok && other != held {
		return sentence.New("earlier-image-of", "this tag is held, and its image is an earlier one of %s", other.String())
	}
	return nil
}

func (x *HeldTags) loadRepository(repository string) {
	x.repository = repository
	x.promotedAs = map[string]catalog.Ref{}
	x.inHistoryOf = map[string]catalog.Ref{}
	x.lastPromotion = nil

	snap := x.overview.Node.Catalog()
	for _, r := range snap.Rollouts() { // only they know of promotions into other repositories
		for _, item := range r.GetItems() {
			if item.GetSourceRepository() == repository {
				x.promotedAs[item.GetTarget().GetDigest()] = catalog.Ref{Repository: item.GetRepository(), Tag: item.GetTag()}
				if catalog.PinnedDigest(item.GetTag()) == "" {
					x.lastPromotion = item
				}
			}
		}
	}

	for rec := range snap.Releases(repository) {
		ref := catalog.RefOf(rec)
		for _, release := range rec.GetReleases() {
			if isPromotion(release) {
				x.promotedAs[release.GetTarget().GetDigest()] = ref
			}
		}
		if desired.ChangedBy(rec) == "" {
			continue
		}
		if base := catalog.TagDigest(rec); base != "" {
			x.promotedAs[base] = ref
		}
		for _, digest := range rec.GetHistory() {
			x.inHistoryOf[digest] = ref
		}
	}
}
