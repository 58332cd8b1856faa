package overview

// A site knows only that a tag is held. "promote web:2.4.0 --as live" moves another tag, so web:2.4.0 stays held while
// its image is live. Only the other records and the rollouts tell that.

import (
	"sync"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// HeldTags explains tags that wait for a promotion, for one answer. It remembers the last repository.
type HeldTags struct {
	overview   *Overview
	repository string
	promotedAs map[string]catalog.Ref // by digest: the tag to which a rollout brings the image
	earlierOf  map[string]catalog.Ref // by digest: a promoted tag that has the image in its history
}

// HeldTags returns a new HeldTags.
func (o *Overview) HeldTags() *HeldTags { return &HeldTags{overview: o} }

// Explainer returns a function that adds what this agent knows to a site's reason for holding a record. The function
// returns other problems unchanged.
func (x *HeldTags) Explainer(raw *catalogv1.Record) func(*treev1.Trouble) *treev1.Trouble {
	back := sync.OnceValue(func() *catalogv1.Rollout { return x.overview.Node.Catalog().RolledBack(newestRelease(raw)) })
	return func(t *treev1.Trouble) *treev1.Trouble {
		if len(raw.GetReleases()) == 0 {
			return t
		}
		if x.overview.Config.Headquarters() {
			t = causes.HeldFor(t, catalog.RefOf(raw), back())
		}
		if causes.Exact(t) != cause.Promotion {
			return t
		}
		why := x.underOtherTag(catalog.RefOf(raw), newestRelease(raw))
		if why == nil {
			return t
		}
		return causes.New(cause.Promotion, why, sentence.New("fix-tag-too", "if sites need this tag, too, %s", causes.Fix(t)))
	}
}

// underOtherTag names another tag that got the image of a held ref. It returns nil if none is known.
func (x *HeldTags) underOtherTag(held catalog.Ref, digest string) *sentence.Sentence {
	if x.repository != held.Repository {
		x.read(held.Repository)
	}
	if other, ok := x.promotedAs[digest]; ok && other != held {
		return sentence.New("promoted-as", "this tag is held, but its image was promoted as %s", other.String())
	}
	if other, ok := x.earlierOf[digest]; ok && other != held {
		return sentence.New("earlier-image-of", "this tag is held, and its image is an earlier one of %s", other.String())
	}
	return nil
}

func (x *HeldTags) read(repository string) {
	x.repository, x.promotedAs, x.earlierOf = repository, map[string]catalog.Ref{}, map[string]catalog.Ref{}
	snap := x.overview.Node.Catalog()
	for _, r := range snap.Rollouts() { // only they know of promotions into other repositories
		for _, it := range r.GetItems() {
			if it.GetSourceRepository() == repository {
				x.promotedAs[it.GetTarget().GetDigest()] = catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()}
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
			x.earlierOf[digest] = ref
		}
	}
}
