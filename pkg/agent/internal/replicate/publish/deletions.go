package publish

import (
	"context"
	"errors"
	"fmt"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// If the settings propagate deletions, a tag that vanishes from a registry of headquarters is deleted at all
// sites. That takes two steps. First this site lists the deletion in the catalog, which has a list of
// deletions besides its records. After catalog.DeletionGrace, it proposes to unpublish the ref. The record
// then becomes a tombstone, which is the record of a deleted tag.
//
// If the deletion is one of many by then, or concerns a live release, the catalog holds it back. An operator
// must then approve the deletion, or order the tag to be restored.
//
// If the settings do not propagate deletions, the site lists a lapse instead. A lapse only records that this
// registry no longer has the tag: see ListLapse.

// PublishDeletion takes the next step to publish the deletion of a tag. since is a time just before the
// request that found the tag missing. If the deletion is not due yet, the ref is queued for later, and the
// site reports it as an unpublished change until then.
func (p *Publisher) PublishDeletion(ctx context.Context, rec *catalogv1.Record, since time.Time) error {
	ref := catalog.RefOf(rec)
	p.Refs.BeginPublish(ref, refs.Change{Revision: rec.GetRevision()})
	done, err := p.advanceDeletion(ctx, ref, rec, since)
	if !done && err == nil {
		return nil // The ref is queued for the next step, and stays reported as unpublished.
	}
	const tagMissing = "" // the observed digest
	return p.endAttempt(ref, rec, tagMissing, err)
}

// advanceDeletion takes the next step of a deletion, depending on its entry in the catalog. done is true if
// the deletion was published, is held for approval, or was undone. Otherwise the ref is queued again for the
// next step.
func (p *Publisher) advanceDeletion(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record, since time.Time,
) (done bool, err error) {
	deletion := p.Desired.Catalog().Deletion(ref, p.Config.Site)
	switch {
	case deletion == nil:
		// The deletion is new. Listing it starts the grace period.
		return false, p.listAndPostpone(ctx, ref, rec)

	case deletion.GetRestore():
		// An operator has ordered the tag to be restored.
		return true, p.restoreTag(ctx, ref, rec)

	case deletion.GetHeld():
		// The catalog holds the deletion back. Leave the tag missing, and report why.
		p.Refs.Leave(ref, rec.GetRevision(), refs.Difference{
			State: refs.Held,
			Cause: causes.DeletionWaits(ref),
			Reason: "it vanished from this registry; the deletion of many tags, or of one that a release " +
				"or its rollback needs, waits for approval: " +
				"see 'fanoutctl deletions list' and publish.deleteLimit",
		})
		return true, nil
	}

	// The deletion is listed. Publish it once the grace period has passed.
	passed := p.Env.Since(deletion.GetNotedAt().AsTime())
	if left := graceLeft(passed); left > 0 {
		p.postponeDeletion(ref, rec, left)
		return false, nil
	}

	tombstone, err := p.Unpublish(ctx, ref, rec, p.Config.Site, p.Actor(ref))
	if errors.Is(err, catalog.ErrHeld) {
		return false, p.retryHeldDeletion(ctx, ref, rec, passed)
	}
	if err != nil {
		return false, err
	}
	// The registry already lacks the tag, so it matches the tombstone.
	return true, p.Refs.MarkDelivered(p.Desired.Project(tombstone), since)
}

// retryHeldDeletion arranges another attempt at a deletion that seemed due, but that the catalog has refused
// with catalog.ErrHeld. passed is the time since the deletion was listed.
func (p *Publisher) retryHeldDeletion(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record, passed time.Duration,
) error {
	hasGraceJustEnded := passed > 0 && passed < 2*catalog.DeletionGrace
	if hasGraceJustEnded {
		// Either the leader's clock is a little behind, or the catalog has held the deletion a moment ago.
		p.postponeDeletion(ref, rec, time.Second)
		return nil
	}

	// A leader with a wrong clock may have listed the deletion with a wrong time. In that case, listing it
	// again corrects the time. Otherwise it changes nothing.
	return p.listAndPostpone(ctx, ref, rec)
}

// listAndPostpone lists a deletion in the catalog, and postpones it for the grace period.
func (p *Publisher) listAndPostpone(ctx context.Context, ref catalog.Ref, rec *catalogv1.Record) error {
	const isLapse = false
	if err := p.recordDeletion(ctx, rec, isLapse); err != nil {
		return err
	}
	p.postponeDeletion(ref, rec, catalog.DeletionGrace)
	return nil
}

// postponeDeletion queues a ref again after a delay. Until its deletion is published, there is nothing to
// deliver for the record.
func (p *Publisher) postponeDeletion(ref catalog.Ref, rec *catalogv1.Record, delay time.Duration) {
	p.Queue.Later(queue.KeyOf(ref), delay)
	p.Refs.Done(ref, rec.GetRevision())
}

// graceLeft returns how much longer a deletion must wait, given the time that has passed since it was listed.
// A negative time means that the leader's clock was wrong then, or that this site's clock is wrong now. The
// result is then 0, so that the catalog decides.
func graceLeft(passed time.Duration) time.Duration {
	if passed < 0 {
		return 0
	}
	return max(0, catalog.DeletionGrace-passed)
}

// ListLapse lists a lapse in the catalog: this registry has deleted the tag of a record, and the deletion is
// not propagated to other sites. The record can expire when all registries of headquarters have listed a
// lapse.
func (p *Publisher) ListLapse(ctx context.Context, rec *catalogv1.Record) error {
	return p.recordDeletion(ctx, rec, true /* isLapse */)
}

// recordDeletion lists in the catalog that this site has deleted the tag of a record, unless that is already
// listed. isLapse is false for a deletion that is propagated, and true for one that is not (see ListLapse). It
// returns causes.ErrChanged if the record is outdated.
func (p *Publisher) recordDeletion(ctx context.Context, rec *catalogv1.Record, isLapse bool) error {
	ref := catalog.RefOf(rec)
	deletion := &catalogv1.NoteDeletion{
		Repository: ref.Repository,
		Tag:        ref.Tag,
		Site:       p.Config.Site,
		Expect:     rec.GetRevision(),
		Expires:    isLapse,
	}

	change := &catalogv1.Change{Kind: &catalogv1.Change_NoteDeletion{NoteDeletion: deletion}}
	err := p.Node.Change(ctx, p.Actor(ref), change)
	if errors.Is(err, catalog.ErrConflict) {
		return causes.ErrChanged
	}
	if err != nil {
		return fmt.Errorf("list the deletion of %s: %w", ref, err)
	}
	return nil
}

// restoreTag delivers a tag again that has vanished from the registry. It then queues the ref, so that the
// next reconciliation withdraws the listed deletion.
func (p *Publisher) restoreTag(ctx context.Context, ref catalog.Ref, rec *catalogv1.Record) error {
	const tagMissing = "" // the observed digest
	if err := p.Deliverer.Deliver(ctx, rec, tagMissing); err != nil {
		return err
	}
	p.Queue.Add(queue.KeyOf(ref))
	return nil
}

// EndDeletion ends the listed deletion of a tag that is missing here, when the settings no longer propagate
// deletions. The tag stays missing, unless an operator has ordered it to be restored.
func (p *Publisher) EndDeletion(ctx context.Context, rec *catalogv1.Record) error {
	ref := catalog.RefOf(rec)
	if p.Desired.Catalog().Deletion(ref, p.Config.Site).GetRestore() {
		return p.restoreTag(ctx, ref, rec)
	}
	return p.WithdrawDeletion(ctx, ref)
}

// WithdrawDeletion removes this site's deletion of a ref from the catalog's list.
func (p *Publisher) WithdrawDeletion(ctx context.Context, ref catalog.Ref) error {
	if err := p.Node.Change(ctx, p.Actor(ref), unlistChange(ref, p.Config.Site)); err != nil {
		return fmt.Errorf("withdraw the deletion of %s: %w", ref, err)
	}
	return nil
}

// WithdrawLapses removes the lapses of a ref (see ListLapse) from the catalog, because this registry has the
// tag again and should count as a copy. It also removes the lapses of all members that share the storage,
// since the report of any of them may count for this site.
func (p *Publisher) WithdrawLapses(ctx context.Context, ref catalog.Ref) error {
	for _, site := range append(p.Desired.SharingMembers(), p.Config.Site) {
		if !p.Desired.Catalog().Lapsed(ref, site) {
			continue
		}
		if err := p.Node.Change(ctx, p.Actor(ref), unlistChange(ref, site)); err != nil {
			return fmt.Errorf("withdraw the deletion of %s at %s: %w", ref, site, err)
		}
	}
	return nil
}

// unlistChange returns the change that removes a site's deletion of a ref from the list.
func unlistChange(ref catalog.Ref, site string) *catalogv1.Change {
	return &catalogv1.Change{Kind: &catalogv1.Change_SettleDeletion{SettleDeletion: &catalogv1.SettleDeletion{
		Repository: ref.Repository,
		Tag:        ref.Tag,
		Site:       site,
	}}}
}

// HeldDeletions returns how many of this site's deletions wait for an operator's approval.
func (p *Publisher) HeldDeletions() int {
	return p.Desired.Catalog().CountDeletions(func(d *catalogv1.Deletion) bool {
		return d.GetSite() == p.Config.Site && d.GetHeld() && !d.GetRestore()
	})
}

// DropOrphanedDeletions removes the listed deletions of sites that are no longer members, since no agent would
// ever complete them. It does nothing unless this site is the leader of headquarters.
func (p *Publisher) DropOrphanedDeletions(ctx context.Context) error {
	snap := p.Desired.Catalog()
	isOrphaned := func(d *catalogv1.Deletion) bool { return snap.Member(d.GetSite()).GetRemoved() }
	leadsHeadquarters := p.Config.Headquarters() && p.Node.IsRoot()
	if !leadsHeadquarters || snap.CountDeletions(isOrphaned) == 0 {
		return nil
	}

	for d := range snap.AllDeletions() {
		if !isOrphaned(d) {
			continue
		}
		ref := catalog.Ref{Repository: d.GetRepository(), Tag: d.GetTag()}
		const actor = "fanout"
		if err := p.Node.Change(ctx, actor, unlistChange(ref, d.GetSite())); err != nil {
			return fmt.Errorf("drop the deletions of the removed site %s: %w", d.GetSite(), err)
		}
	}
	return nil
}
