package publish

import (
	"context"
	"errors"
	"fmt"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// RecordConflict handles a push to this registry that has lost against the record in the catalog. observed is
// the pushed digest. RecordConflict adds the push to the catalog's list of conflicts, and protects its content
// from garbage collection with a hold. The image then stays, however long a person takes to decide. If the
// pushed image is already incomplete, RecordConflict only adds a warning event and returns nil.
//
// It must be called before the tag moves to the record's image.
func (p *Publisher) RecordConflict(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record, observed, reason string,
) error {
	last := p.Refs.LastPush(ref)
	loser := refs.Push{
		Digest: observed,
		At:     last.TimeOf(observed),
		Actor:  last.ActorOf(observed),
	}
	return p.recordLosingPush(ctx, ref, rec, loser, reason)
}

// recordLosingPush does the work of RecordConflict for the push loser.
func (p *Publisher) recordLosingPush(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record, loser refs.Push, reason string,
) error {
	p.Logger.Info("a push has lost a conflict", "ref", ref.String(), "digest", loser.Digest, "reason", reason)
	p.Events.Warning("Conflict", ref.String(), fmt.Sprintf("%s; this site showed %s", reason, loser.Digest))

	target, _, err := p.Content.ReadClosure(ctx, ref.Repository, loser.Digest)
	if errors.Is(err, registry.ErrNotFound) {
		return nil // The pushed image is no longer complete, so nobody can choose it.
	}
	if err != nil {
		return fmt.Errorf("reading the push that lost: %w", err)
	}

	conflict := &catalogv1.Conflict{
		Repository:        ref.Repository,
		Tag:               ref.Tag,
		Target:            target,
		Site:              p.Config.Site,
		Winner:            rec.GetTarget().GetDigest(),
		Revision:          rec.GetRevision(),
		Reason:            reason,
		PushedBy:          loser.Actor,
		PushedAt:          wording.Timestamp(loser.At),
		WinnerSite:        rec.GetOrigin(),
		WinnerPushedAt:    rec.GetPushedAt(),
		WinnerPublishedBy: rec.GetPublishedBy(),
	}

	// The actor of a conflict is always "sweep". With Current, the catalog refuses the conflict unless the
	// record still has the revision in conflict.Revision.
	err = p.Node.Change(ctx, "sweep", &catalogv1.Change{Kind: &catalogv1.Change_NoteConflict{
		NoteConflict: &catalogv1.NoteConflict{Conflict: conflict, Current: true},
	}})
	if errors.Is(err, catalog.ErrConflict) {
		return causes.ErrChanged // The record has a newer revision, which may have resolved the conflict.
	}
	if err != nil {
		return err
	}

	// The hold comes after the conflict is listed. Otherwise a sweep in between would remove it as unneeded.
	return p.Registry.Hold(ctx, ref.Repository, loser.Digest)
}
