package publish

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A referrer is a manifest, such as a signature, that is attached to another manifest, its subject. A registry
// lists the referrers of each subject, either through its API or in an index under a fallback tag.
// FindReferrers reads these lists, and PublishReferrers adds the new referrers to the record.
//
// Referrers are checked one by one. If a referrer can't be published, the image and the other referrers are
// still published. The referrer that was left out is reported as an unpublished push, and is tried again.

// failuresBeforeLeftOut is how often a ref must fail before a referrer is left out because of an error of the registry.
// Most such errors are temporary, so a later attempt usually publishes the image with all of its signatures.
const failuresBeforeLeftOut = 3

// foundReferrers is the result of FindReferrers.
type foundReferrers struct {
	// Found has the referrers that are complete and can be published, sorted by digest.
	Found []*catalogv1.Descriptor
	// Listed has the digests of all referrers that the registry lists.
	Listed map[string]bool
	// isPartial is true if a list could not be read completely. The registry may then have referrers that are
	// not in Listed.
	isPartial bool
	// LeftOut describes the referrers that can't be published, and why.
	LeftOut causes.LeftOutError
}

// FindReferrers returns the referrers that this registry has for some manifests. It uses the registry's lists
// and its notifications. limit is the largest number of new referrers in the result. A referrer is new unless it
// is in known, which has the referrers that the record already has, or is nil.
//
// A referrer can have referrers itself, so the search proceeds in rounds. Each round first reads the referrers
// that are in known, and then new referrers in the order of their digests.
func (p *Publisher) FindReferrers(
	ctx context.Context, ref catalog.Ref, manifests []registry.Manifest, known []*catalogv1.Descriptor, limit int,
) (*foundReferrers, error) {
	result := &foundReferrers{Listed: map[string]bool{}}
	isKnown := digestSet(known)
	seen := map[string]bool{}

	// Each round finds the referrers of the manifests that the previous round has found.
	for len(manifests) > 0 {
		listed, err := p.listReferrers(ctx, ref, manifests, result)
		if err != nil {
			return nil, err
		}

		var listedKnown, listedNew []*catalogv1.Descriptor
		for _, d := range listed {
			switch {
			case seen[d.GetDigest()]:
				// It is a duplicate.
			case isKnown[d.GetDigest()]:
				listedKnown = append(listedKnown, d)
			default:
				listedNew = append(listedNew, d)
			}
			seen[d.GetDigest()] = true
		}

		knownManifests, err := p.readReferrers(ctx, ref, listedKnown, result)
		if err != nil {
			return nil, err
		}

		foundBefore := len(result.Found)
		newManifests, err := p.readReferrersUpTo(ctx, ref, listedNew, limit, result)
		if err != nil {
			return nil, err
		}
		limit -= len(result.Found) - foundBefore
		manifests = slices.Concat(knownManifests, newManifests)
	}

	slices.SortFunc(result.Found, byDigest)
	return result, nil
}

// digestSet returns the set of the digests in a list.
func digestSet(list []*catalogv1.Descriptor) map[string]bool {
	set := map[string]bool{}
	for _, d := range list {
		set[d.GetDigest()] = true
	}
	return set
}

// exceptFor returns the referrers in list whose digests are not in excluded.
func exceptFor(list, excluded []*catalogv1.Descriptor) (rest []*catalogv1.Descriptor) {
	isExcluded := digestSet(excluded)
	for _, d := range list {
		if !isExcluded[d.GetDigest()] {
			rest = append(rest, d)
		}
	}
	return rest
}

func byDigest(x, y *catalogv1.Descriptor) int { return strings.Compare(x.GetDigest(), y.GetDigest()) }

// listReferrers returns the direct referrers of some manifests, sorted by digest and possibly with duplicates.
// It notes in result which of them the registry lists, and which lists could not be read.
func (p *Publisher) listReferrers(
	ctx context.Context, ref catalog.Ref, manifests []registry.Manifest, result *foundReferrers,
) (all []*catalogv1.Descriptor, err error) {
	subjects, err := p.Registry.SubjectNames(ref.Repository, manifests)
	if err != nil {
		return nil, err
	}

	// The lists are read concurrently. An error that concerns only one list goes into errs, and does not end
	// the search.
	lists := make([]registry.ReferrerList, len(subjects))
	errs := make([]error, len(subjects))
	err = wait.Each(ctx, len(subjects), func(ctx context.Context, i int) (err error) {
		lists[i], err = p.Registry.ListReferrers(ctx, ref.Repository, subjects[i])
		if err != nil && p.isSingleReferrerError(ctx, ref, err) {
			errs[i] = fmt.Errorf("the list of referrers of %s: %w", subjects[i], err)
			err = nil
		}
		return err
	})
	if err != nil {
		return nil, err
	}

	for i, list := range lists {
		if errs[i] != nil {
			result.LeftOut.Reasons = append(result.LeftOut.Reasons, errs[i])
			result.isPartial = true
		}
		result.LeftOut.Reasons = append(result.LeftOut.Reasons, list.Invalid...)
		result.isPartial = result.isPartial || list.Partial
		for _, d := range list.Referrers {
			result.Listed[d.GetDigest()] = true
		}
		all = append(all, list.Referrers...)

		// The fallback tag, which lists the referrers, may lack a pushed referrer. Clients and this agent can
		// write that tag at the same time, and overwrite each other's entries.
		all = append(all, p.pushedReferrers.get(ref.Repository, subjects[i])...)
	}

	slices.SortStableFunc(all, byDigest)
	return all, nil
}

// readReferrersUpTo is like readReferrers, but stops when it has added limit referrers to result.Found. It
// counts the rest of the list as surplus.
func (p *Publisher) readReferrersUpTo(
	ctx context.Context, ref catalog.Ref, list []*catalogv1.Descriptor, limit int, result *foundReferrers,
) (manifests []registry.Manifest, _ error) {
	// A referrer that is gone or left out does not count against the limit, so several batches may be needed.
	maxFound := len(result.Found) + limit
	for len(result.Found) < maxFound && len(list) > 0 {
		batchSize := min(maxFound-len(result.Found), len(list))
		more, err := p.readReferrers(ctx, ref, list[:batchSize], result)
		if err != nil {
			return nil, err
		}
		manifests = append(manifests, more...)
		list = list[batchSize:]
	}
	result.LeftOut.Surplus += len(list)
	return manifests, nil
}

// readReferrers reads the referrers in list concurrently, and returns the manifests that they consist of. It adds
// the complete referrers to result.Found, and the reasons why others are unusable to result.LeftOut.
func (p *Publisher) readReferrers(
	ctx context.Context, ref catalog.Ref, list []*catalogv1.Descriptor, result *foundReferrers,
) (manifests []registry.Manifest, err error) {
	outcomes := make([]referrerOutcome, len(list))
	err = wait.Each(ctx, len(list), func(ctx context.Context, i int) (err error) {
		outcomes[i], err = p.readReferrer(ctx, ref, list[i])
		return err
	})
	if err != nil {
		return nil, err
	}

	for i, outcome := range outcomes {
		switch {
		case outcome.isGone:
			// A list can contain a deleted referrer, because a registry does not update fallback tags.
		case outcome.leftOutReason != nil:
			result.LeftOut.Reasons = append(result.LeftOut.Reasons, outcome.leftOutReason)
		default:
			result.Found = append(result.Found, list[i])
			manifests = append(manifests, outcome.manifests...)
		}
	}
	return manifests, nil
}

// referrerOutcome is the result of reading one referrer. At most one of its fields is set.
type referrerOutcome struct {
	manifests     []registry.Manifest // the manifests of a complete referrer
	isGone        bool                // whether the referrer is no longer in the registry
	leftOutReason error               // why the referrer can't be published
}

// readReferrer reads one referrer. An error that concerns only this referrer is part of the outcome. Any other
// error is returned, and ends the search.
func (p *Publisher) readReferrer(ctx context.Context, ref catalog.Ref, referrer *catalogv1.Descriptor) (referrerOutcome, error) {
	release, err := p.Content.ManifestLimiter.Acquire(ctx, referrer.GetSize())
	if err != nil {
		return referrerOutcome{}, err
	}
	defer release()

	target, closure, err := p.Content.ReadToPublish(ctx, ref.Repository, referrer.GetDigest())
	if err == nil {
		return referrerOutcome{manifests: closure.Manifests}, nil
	}
	if target == nil && errors.Is(err, registry.ErrNotFound) {
		// The referrer's own manifest is missing, and not only a part of it. So the referrer was deleted.
		return referrerOutcome{isGone: true}, nil
	}
	if !p.isSingleReferrerError(ctx, ref, err) {
		return referrerOutcome{}, err
	}

	if size, ok := errors.AsType[*causes.SizeError](err); ok {
		// The full error would advise to build the image again, which does not help with a referrer.
		return referrerOutcome{leftOutReason: errors.New("referrer: " + size.What())}, nil
	}
	return referrerOutcome{leftOutReason: fmt.Errorf("referrer %s: %w", referrer.GetDigest(), err)}, nil
}

// isSingleReferrerError reports whether an error concerns only one referrer or one list, which can then be
// left out. After any other error, such as that of a failing registry, the whole ref is tried again.
func (p *Publisher) isSingleReferrerError(ctx context.Context, ref catalog.Ref, err error) bool {
	switch {
	case ctx.Err() != nil:
		return false
	case errors.Is(err, registry.ErrNotFound):
		// The referrer, or a part of it, is missing.
		return true
	case !errors.As(err, new(*registry.Error)):
		// The error is not the registry's. It concerns one referrer only if that referrer's content is
		// invalid.
		return source.InvalidContent(err)
	case ref.Tag == "":
		// Only a command passes a ref without a tag, and it has no earlier attempts to count. Only a refusal by
		// one of the registry's pull rules counts as limited to the referrer.
		return errors.Is(err, registry.ErrPullRule)
	case p.Queue.Failures(queue.KeyOf(ref)) < failuresBeforeLeftOut:
		// The registry's error may be temporary, so try the whole ref again first.
		return false
	}

	// The ref has failed several times. If the registry still serves the tag, it works, and the error is
	// limited to the referrer.
	_, err = p.Registry.Resolve(ctx, ref.Repository, ref.Tag)
	return err == nil
}

// ReferrersOf returns the referrers that the record of a ref would get if the image with the given digest and
// manifests were published under the ref.
func (p *Publisher) ReferrersOf(
	ctx context.Context, ref catalog.Ref, digest string, manifests []registry.Manifest,
) ([]*catalogv1.Descriptor, error) {
	referrers, err := p.FindReferrers(ctx, ref, manifests, nil /* known */, p.ReferrersLeft(ref, digest))
	if err != nil {
		return nil, err
	}
	return referrers.Found, nil
}

// ReferrersLeft returns how many more referrers fit into the record of a ref if a target is published under
// it.
func (p *Publisher) ReferrersLeft(ref catalog.Ref, target string) int {
	snap := p.Desired.Catalog()
	record, _ := snap.Get(ref)
	return snap.ReferrersLeft(record, target)
}

// PublishReferrers publishes the referrers of a record's image that this registry has and the record lacks.
// changed is true if it has published some. If there are none to publish, it returns in unlisted the record's
// referrers that the registry does not list.
//
// If there are new referrers and none of them can be published, the error is a *causes.LeftOutError, and the
// other results are valid. If some can be published, the next call reports the rest. PublishReferrers does
// nothing for a deleted or expired record, whose content may never have been here.
func (p *Publisher) PublishReferrers(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record,
) (changed bool, unlisted []*catalogv1.Descriptor, err error) {
	if rec.GetDeleted() || catalog.Optional(rec) {
		return false, nil, nil
	}

	changed, unlisted, err = p.publishNewReferrers(ctx, ref, rec)
	p.noteReferrersResult(ref, rec, err)
	return changed, unlisted, err
}

// publishNewReferrers is PublishReferrers for a record with an image. It does not change the report of the ref.
func (p *Publisher) publishNewReferrers(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record,
) (changed bool, unlisted []*catalogv1.Descriptor, _ error) {
	_, closure, err := p.Content.ReadClosure(ctx, ref.Repository, rec.GetTarget().GetDigest())
	if err != nil {
		return false, nil, err
	}
	digest := rec.GetTarget().GetDigest()
	inRegistry, err := p.FindReferrers(ctx, ref, closure.Manifests, rec.GetReferrers(), p.ReferrersLeft(ref, digest))
	if err != nil {
		return false, nil, err
	}

	// The new referrers are those in the ref's repository, and those in the repositories from which the image
	// was promoted.
	added := exceptFor(inRegistry.Found, rec.GetReferrers())
	// The referrers in added use up part of the room that is left in the record.
	limit := p.ReferrersLeft(ref, digest) - len(added)
	atSources, err := p.referrersAtSources(ctx, ref, rec, closure.Manifests, limit)
	if err != nil {
		return false, nil, err
	}
	added = append(added, exceptFor(atSources, slices.Concat(rec.GetReferrers(), added))...)

	if len(added) > 0 {
		err = p.AddReferrers(ctx, rec, added, p.Config.Site, p.Actor(ref))
		return err == nil, nil, err
	}
	if inRegistry.LeftOut.IsEmpty() {
		return false, inRegistry.unlisted(rec), nil
	}
	inRegistry.LeftOut.Revision = rec.GetRevision()
	return false, inRegistry.unlisted(rec), &inRegistry.LeftOut
}

// AddReferrers adds referrers to the record of an image at headquarters, and queues the ref. origin is this
// site if its registry serves the image under the tag, and is empty otherwise.
func (p *Publisher) AddReferrers(
	ctx context.Context, rec *catalogv1.Record, added []*catalogv1.Descriptor, origin, actor string,
) error {
	ref := catalog.RefOf(rec)
	propose := func(ctx context.Context) (*catalogv1.Record, error) {
		return p.Propose(ctx, ref, rec, rec.GetTarget(), added, origin, rec.GetPushedAt().AsTime(), actorOfReferrers(rec, actor))
	}
	published, err := p.Tracer.TracePublish(ctx, telemetry.SpanReferrers, ref, rec.GetTraceparent(), actor, propose)
	if err != nil {
		return err
	}

	p.Events.Normal("ReferrersPublished", ref.String(),
		fmt.Sprintf("%s, revision %d", phrase.Count(len(added), "new referrer"), published.GetRevision()))
	p.Queue.Add(queue.KeyOf(ref))
	return nil
}
