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

// Referrers are checked one by one. If one can't be published, the image and the other referrers are
// published all the same. It is reported as an unpublished push, and tried again.
//
// failuresBeforeLeftOut is how often a ref must fail before a referrer is left out because of an error of the
// registry. Most such errors are temporary, and then the image is published with all its signatures.
const failuresBeforeLeftOut = 3

// foundReferrers are the referrers of some manifests in this registry, and the referrers of those.
type foundReferrers struct {
	Found     []*catalogv1.Descriptor // those that can be carried, sorted by digest
	Listed    map[string]bool         // all that are listed, by digest
	isPartial bool                    // a list could not be read whole: what is not listed may be there all the same
	LeftOut   causes.LeftOutError
}

// FindReferrers returns the referrers of manifests, and the referrers of those, from the registry's lists and
// from notifications. It reads the known ones first, then up to room others: of each generation those with
// the lowest digests.
func (p *Publisher) FindReferrers(
	ctx context.Context, ref catalog.Ref, manifests []registry.Manifest, known []*catalogv1.Descriptor, limit int,
) (*foundReferrers, error) {
	result := &foundReferrers{Listed: map[string]bool{}}
	isKnown := map[string]bool{}
	seen := map[string]bool{}
	for _, d := range known {
		isKnown[d.GetDigest()] = true
	}
	for len(manifests) > 0 {
		listed, err := p.listReferrers(ctx, ref, manifests, result)
		if err != nil {
			return nil, err
		}
		var listedKnown, listedNew []*catalogv1.Descriptor
		for _, d := range listed {
			switch {
			case seen[d.GetDigest()]:
			case isKnown[d.GetDigest()]:
				listedKnown = append(listedKnown, d)
			default:
				listedNew = append(listedNew, d)
			}
			seen[d.GetDigest()] = true
		}
		if manifests, err = p.readReferrers(ctx, ref, listedKnown, result); err != nil {
			return nil, err
		}
		for limit > 0 && len(listedNew) > 0 {
			batchSize := min(limit, len(listedNew))
			foundBefore := len(result.Found)
			more, err := p.readReferrers(ctx, ref, listedNew[:batchSize], result)
			if err != nil {
				return nil, err
			}
			manifests = append(manifests, more...)
			listedNew = listedNew[batchSize:]
			limit -= (len(result.Found) - foundBefore)
		}
		result.LeftOut.Surplus += len(listedNew)
	}
	slices.SortFunc(result.Found, byDigest)
	return result, nil
}

func byDigest(x, y *catalogv1.Descriptor) int { return strings.Compare(x.GetDigest(), y.GetDigest()) }

// listReferrers returns the referrers of manifests, sorted by digest.
func (p *Publisher) listReferrers(
	ctx context.Context, ref catalog.Ref, manifests []registry.Manifest, result *foundReferrers,
) (all []*catalogv1.Descriptor, err error) {
	subjects, err := p.Registry.SubjectNames(ref.Repository, manifests)
	if err != nil {
		return nil, err
	}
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
		// A pushed referrer may be missing in the fallback tag, which clients and this agent write at the same time.
		all = append(all, p.pushedReferrers.get(ref.Repository, subjects[i])...)
	}
	slices.SortStableFunc(all, byDigest)
	return all, nil
}

// readReferrers adds the complete referrers to r.Found, and returns the manifests under them. A list may name
// referrers that no longer exist, because the registry does not maintain fallback tags.
func (p *Publisher) readReferrers(
	ctx context.Context, ref catalog.Ref, list []*catalogv1.Descriptor, result *foundReferrers,
) (manifests []registry.Manifest, err error) {
	closures := make([]registry.Closure, len(list))
	errs := make([]error, len(list))
	err = wait.Each(ctx, len(list), func(ctx context.Context, i int) (err error) {
		release, err := p.Content.ManifestLimiter.Acquire(ctx, list[i].GetSize())
		if err != nil {
			return err
		}
		defer release()
		var target *catalogv1.Descriptor
		target, closures[i], err = p.Content.ReadToPublish(ctx, ref.Repository, list[i].GetDigest())
		switch {
		case err == nil:
		case target == nil && errors.Is(err, registry.ErrNotFound):
			errs[i] = errGone
			err = nil
		case p.isSingleReferrerError(ctx, ref, err):
			errs[i] = fmt.Errorf("referrer %s: %w", list[i].GetDigest(), err)
			err = nil
			var size *causes.SizeError
			if errors.As(errs[i], &size) {
				errs[i] = errors.New("referrer: " + size.What()) // not the advice to build the image again
			}
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	for i, d := range list {
		switch {
		case errs[i] == nil:
			result.Found = append(result.Found, d)
			manifests = append(manifests, closures[i].Manifests...)
		case !errors.Is(errs[i], errGone):
			result.LeftOut.Reasons = append(result.LeftOut.Reasons, errs[i])
		}
	}
	return manifests, nil
}

// errGone means that a listed manifest is no longer in the registry.
var errGone = errors.New("gone")

// isSingleReferrerError reports whether an error is about one referrer or list alone. After other errors, such as those
// of a failing registry, the whole ref is tried again.
func (p *Publisher) isSingleReferrerError(ctx context.Context, ref catalog.Ref, err error) bool {
	switch {
	case ctx.Err() != nil:
		return false
	case errors.Is(err, registry.ErrNotFound):
		return true
	case !errors.As(err, new(*registry.Error)):
		return source.InvalidContent(err)
	case ref.Tag == "": // a command asks, and has no earlier attempts to go by
		return errors.Is(err, registry.ErrPullRule)
	case p.Queue.Failures(queue.KeyOf(ref)) < failuresBeforeLeftOut:
		return false
	}
	_, err = p.Registry.Resolve(ctx, ref.Repository, ref.Tag)
	return err == nil
}

// ReferrersOf returns the referrers that a ref's record would get if an image were published under it. manifests are
// those of the image.
func (p *Publisher) ReferrersOf(
	ctx context.Context, ref catalog.Ref, digest string, manifests []registry.Manifest,
) ([]*catalogv1.Descriptor, error) {
	referrers, err := p.FindReferrers(ctx, ref, manifests, nil, p.ReferrersLeft(ref, digest))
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

// PublishReferrers adds referrers of the target to a record if this registry has them and the record does
// not. Otherwise it returns the record's referrers that the registry does not list. If some referrers can't
// be published, the error is a *LeftOutError, and the other results are valid. It does nothing for a deleted
// record, whose content may never have been here.
func (p *Publisher) PublishReferrers(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record,
) (changed bool, unlisted []*catalogv1.Descriptor, err error) {
	if rec.GetDeleted() || catalog.Optional(rec) {
		return false, nil, nil
	}
	defer func() { p.noteReferrersResult(ref, rec, err) }()
	_, closure, err := p.Content.ReadClosure(ctx, ref.Repository, rec.GetTarget().GetDigest())
	if err != nil {
		return false, nil, err
	}
	digest := rec.GetTarget().GetDigest()
	inRegistry, err := p.FindReferrers(ctx, ref, closure.Manifests, rec.GetReferrers(), p.ReferrersLeft(ref, digest))
	if err != nil {
		return false, nil, err
	}
	known := map[string]bool{}
	for _, d := range rec.GetReferrers() {
		known[d.GetDigest()] = true
	}
	isKnown := func(d *catalogv1.Descriptor) bool { return known[d.GetDigest()] }
	added := slices.DeleteFunc(inRegistry.Found, isKnown)
	for _, d := range added {
		known[d.GetDigest()] = true
	}
	atSources, err := p.referrersAtSources(ctx, ref, rec, closure.Manifests, p.ReferrersLeft(ref, digest)-len(added))
	if err != nil {
		return false, nil, err
	}
	added = append(added, slices.DeleteFunc(atSources, isKnown)...)
	if len(added) == 0 {
		if !inRegistry.LeftOut.Empty() {
			inRegistry.LeftOut.Revision = rec.GetRevision()
			err = &inRegistry.LeftOut
		}
		return false, inRegistry.unlisted(rec), err
	}
	err = p.AddReferrers(ctx, rec, added, p.Config.Site, p.Actor(ref))
	return err == nil, nil, err
}

// AddReferrers publishes more referrers of the image that a record has at headquarters. origin is as in Propose.
func (p *Publisher) AddReferrers(
	ctx context.Context, rec *catalogv1.Record, added []*catalogv1.Descriptor, origin, actor string,
) error {
	ref := catalog.RefOf(rec)
	propose := func(ctx context.Context) (*catalogv1.Record, error) {
		return p.Propose(ctx, ref, rec, rec.GetTarget(), added, origin, rec.GetPushedAt().AsTime(), actor)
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
