package reconciler

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// This file takes the step that reconcile.Decide has chosen for a tag. A decision has two parts. Action is the
// verdict: what should happen to the tag, such as Deliver or Publish. Next determines whether this site acts on the
// verdict now, or does something else first. decideAndAct and followVerdict handle Next, and carryOut handles Action.
//
// In refFacts, record is the catalog's record, and wanted is that record as it applies to this group. observed is the
// digest that the registry serves, or empty if the tag is missing. The base is the digest and the revision that this
// site last delivered, published or found correct.

// reconcileTag compares three views of a tag: its record in the catalog, its digest in the registry, and what
// this site has stored about it. It then takes the step that follows from the differences. why is the reason
// for which the ref was queued.
func (r *Reconciler) reconcileTag(ctx context.Context, ref catalog.Ref, why queue.Cause) error {
	facts, err := r.readLocalFacts(ref, why)
	if err != nil {
		return err
	}

	// refusal is set if a rule of the registry forbids pulls of the tag. checkPullable examines it below.
	observed, refusal, err := r.Registry.Look(ctx, ref)
	isServed := observed != "" && refusal == nil
	if isServed && r.Registry.AwaitRescan(ctx, ref.Repository, observed) {
		// The agent has just put the image, which may have started a scan. The registry may refuse it now, so ask again.
		return r.reconcileTag(ctx, ref, why)
	}
	if err != nil {
		return r.leaveUnread(facts, err)
	}

	r.checkSharing(ctx, facts, observed)
	r.gather(facts, observed)

	// A tag that looks like a new push may be from before the agent. MarkIfOld then changes its stored state, so
	// start again.
	isOld, err := r.History.MarkIfOld(ctx, ref, facts.state, facts.Input)
	if err != nil {
		return err
	}
	if isOld {
		return r.reconcileTag(ctx, ref, why)
	}

	// The time of a push may resolve a conflict. If the registry could provide it, the facts have changed.
	isDated, err := r.History.DatePush(ctx, ref, facts.Input)
	if err != nil {
		return err
	}
	if isDated {
		r.gather(facts, observed)
	}

	// If a notification has announced this digest, the checks for its arrival can end.
	r.Announced.NoteServed(facts.key, observed, facts.askedAt)
	if err := r.checkPullable(ctx, facts, refusal); err != nil {
		return err
	}
	return r.decideAndAct(ctx, facts)
}

// decideAndAct decides on the next step for a ref, and takes it.
func (r *Reconciler) decideAndAct(ctx context.Context, facts *refFacts) error {
	decision, err := r.decide(ctx, facts)
	// Withdraw means that a deleted tag is back. So remove its entry from the catalog's list of deletions,
	// even if decide has failed.
	if decision.Withdraw {
		err = cmp.Or(r.Publisher.WithdrawDeletion(ctx, facts.ref), err)
	}
	if err != nil {
		return err
	}
	r.Refs.SetDisputed(facts.ref, facts.observed, decision.Disputed)

	// These steps take the place of the verdict, or postpone it.
	switch decision.Next {
	case reconcile.Republish:
		return r.republish(ctx, facts)
	case reconcile.Requeue:
		// A sweep has found work for a regular worker. The ref must not count as delivered while it waits for one.
		if decision.Action == reconcile.Deliver {
			r.Refs.WantAgain(facts.ref, facts.wanted.GetRevision())
		}
		r.Queue.Add(facts.key)
		return nil
	case reconcile.Recall:
		// First store that the tag matched the record before it was deleted. Then decide again.
		defer r.Queue.Add(facts.key)
		return r.Refs.MarkDelivered(facts.wanted, facts.askedAt)
	case reconcile.Pause:
		return &refs.Wait{For: queue.Timeout, After: decision.Wait}
	case reconcile.Distrust:
		// The registry seems to have been wiped or restored. Check and store that, and decide again.
		_, err := r.History.CheckMarker(ctx)
		return cmp.Or(err, causes.ErrChanged) // ErrChanged asks for another attempt
	case reconcile.Watch:
		// The repository is in shadow mode.
		return r.reportInShadow(ctx, facts, decision)
	}
	return r.followVerdict(ctx, facts, decision)
}

// followVerdict carries out the action of a decision, after it has checked that this site may do so now.
func (r *Reconciler) followVerdict(ctx context.Context, facts *refFacts, decision reconcile.Decision) error {
	if err := r.checkSigned(facts, decision.Verdict); err != nil {
		return err
	}
	if decision.Action != reconcile.None {
		r.Logger.Debug("decided on a ref", "ref", facts.ref.String(), "revision", facts.wanted.GetRevision(),
			"action", decision.Action.String(), "reason", decision.Reason)
	}

	// Stop reporting the tag as unpublished, unless it has a change to publish, or an announced push is overdue.
	if !decision.Action.Publishes() && !r.Publisher.AwaitsPush(facts.key, facts.observed) {
		r.Refs.EndPublish(facts.ref, catalog.TagDigest(facts.wanted))
	}

	// A freeze, or another member that shares the registry's storage, can keep this site from acting.
	switch {
	case decision.Next == reconcile.Freeze:
		return r.Deliverer.Freeze(ctx, facts.record, facts.observed, facts.freeze, facts.frozenUntil)
	case decision.Next == reconcile.StandBy:
		// Another member has changed the shared storage, and the record for that change may still be on its way.
		return &refs.Wait{For: queue.Member}
	case decision.Turn:
		// The verdict changes a storage that several members share, and they take turns.
		if err := r.Deliverer.CheckTurn(ctx, facts.wanted); err != nil {
			return err
		}
	}

	if err := r.fetchSkipped(ctx, facts, decision); err != nil {
		return err
	}

	// In a shared storage, an outdated record could undo what another member has done.
	changesTag := decision.Turn || decision.Action == reconcile.Trim
	if facts.Shared && changesTag {
		if err := r.checkCatalogCurrent(ctx, facts); err != nil {
			return err
		}
	}

	return r.carryOut(ctx, facts, decision)
}

// fetchSkipped handles a registry of headquarters that is behind the catalog, or was wiped or restored
// (Distrusted). The tag is about to move straight to the newest image, so the registry would never get the
// images in between. fetchSkipped notes these skipped images. If the record comes from an ordinary push and
// not from a rollout, it also fetches them before the tag moves.
func (r *Reconciler) fetchSkipped(ctx context.Context, facts *refFacts, decision reconcile.Decision) error {
	isBehind := facts.Distrusted || facts.wanted.GetRevision() > facts.BaseRevision
	if !r.Config.Headquarters() || !isBehind || !decision.Action.Changes() {
		return nil
	}
	if err := r.Deliverer.NoteSkipped(facts.wanted); err != nil {
		return err
	}

	isFromRollout := desired.ChangedBy(facts.record) != ""
	if decision.Action != reconcile.Deliver || isFromRollout {
		return nil
	}
	err := r.Deliverer.FetchSkipped(ctx, facts.ref)
	if refs.WaitsFor(err, queue.Timeout) {
		// The tag does not wait for the skipped images. The worker tries them again afterwards: see
		// retrySkipped.
		return nil
	}
	return err
}

// carryOut carries out the action of a decision.
func (r *Reconciler) carryOut(ctx context.Context, facts *refFacts, decision reconcile.Decision) error {
	keepsTag := decision.Action == reconcile.None || decision.Action == reconcile.Adopt
	// An optional record has expired, and requires nothing of this site.
	if catalog.Optional(facts.wanted) && keepsTag {
		return r.leaveExpired(facts)
	}
	if decision.Warn {
		r.warnDeleted(facts, decision.Verdict)
	}

	switch decision.Action {
	case reconcile.Lapse:
		// The tag stays deleted in this registry of headquarters, and its record may expire.
		return r.recordLapse(ctx, facts)
	case reconcile.Publish:
		return r.Publisher.PublishPush(ctx, facts.ref, facts.wanted, facts.observed, facts.askedAt)
	case reconcile.Unpublish:
		return r.Publisher.PublishDeletion(ctx, facts.wanted, facts.askedAt)
	case reconcile.Conflict:
		if err := r.Publisher.RecordConflict(ctx, facts.ref, facts.wanted, facts.observed, decision.Reason); err != nil {
			return err
		}
		return r.move(ctx, facts, decision)
	case reconcile.Deliver, reconcile.Remove:
		return r.move(ctx, facts, decision)
	case reconcile.Trim:
		// The group's subscription no longer keeps the tag.
		return r.trim(ctx, facts)
	case reconcile.Adopt:
		return r.adopt(ctx, facts, decision.Verdict)
	case reconcile.Report:
		return r.reportDrift(ctx, facts, decision.Verdict)
	case reconcile.Accept:
		cause := causes.DifferenceAccepted()
		if facts.Answers[reconcile.LeftWithImage] {
			// The tag is a missing signature, and the repository also lacks the image that it signs.
			cause = causes.SignatureHeld()
		}
		r.leaveDifferent(facts, refs.Accepted, decision.Reason, cause)
		return nil
	case reconcile.Foreign:
		// The tag does not belong to the catalog.
		return r.leaveForeign(ctx, facts)
	}
	return r.leaveEqual(ctx, facts)
}

// republish publishes a push that a delivery has overwritten. If the push is not published, because it is a
// conflict or its image is gone, the tag is reconciled in its current state.
func (r *Reconciler) republish(ctx context.Context, facts *refFacts) error {
	done, err := r.Publisher.RecoverOverwritten(ctx, facts.ref, facts.wanted, facts.state, facts.observed)
	if err != nil {
		r.Publisher.NoteUnread(facts.ref, facts.wanted, facts.state, err)
	}
	if done || err != nil {
		return err
	}

	r.gather(facts, facts.observed)
	facts.Overwritten = false // Otherwise the decision could be Republish again.
	return r.decideAndAct(ctx, facts)
}

// move points the tag to the record's image, or removes the tag. It then queues the refs that may need work
// because of that.
func (r *Reconciler) move(ctx context.Context, facts *refFacts, decision reconcile.Decision) error {
	if err := r.changeTag(ctx, facts, decision); err != nil {
		return err
	}
	r.queueSignatures(facts.ref.Repository, facts.observed)

	if decision.Action == reconcile.Remove || !r.Config.Headquarters() {
		return nil
	}

	// Queue the ref again if its tag has really moved, so that a worker looks for referrers. A referrer that
	// was pushed to headquarters during the delivery could not be matched to this record. The tag has not
	// moved if it still waits for other tags, or for the end of a freeze.
	stored, err := r.Refs.Stored(facts.ref)
	if err != nil {
		return err
	}
	if hasMoved := stored.Base == facts.wanted.GetTarget().GetDigest(); hasMoved {
		r.Queue.Add(facts.key)
	}
	return nil
}

// changeTag delivers or removes a tag. If a rollout moves the tag, it moves together with the other tags of
// that rollout.
func (r *Reconciler) changeTag(ctx context.Context, facts *refFacts, decision reconcile.Decision) error {
	if decision.Moves {
		handled, err := r.Deliverer.MoveWithRollout(ctx, facts.record, facts.observed)
		if handled || err != nil {
			return err
		}
	}

	if decision.Action == reconcile.Remove {
		return r.Deliverer.Remove(ctx, facts.wanted, facts.observed, facts.askedAt)
	}
	return r.Deliverer.Deliver(ctx, facts.wanted, facts.observed)
}

// adopt handles a tag that already matches its record. It first publishes or delivers missing referrers, and
// then stores the record as delivered.
func (r *Reconciler) adopt(ctx context.Context, facts *refFacts, verdict reconcile.Verdict) error {
	if facts.Shared && !facts.wanted.GetDeleted() {
		// Another member may have delivered the image to the shared storage. Reading the image notes its
		// content in this site's store, so that this site does not upload that content again.
		if _, _, err := r.Content.ReadClosure(ctx, facts.ref.Repository, facts.observed); err != nil {
			return err
		}
	}

	if r.Config.Headquarters() {
		// Signatures may have been pushed here for an image that all sites already have.
		changed, unlisted, err := r.Publisher.PublishReferrers(ctx, facts.ref, facts.wanted)
		if changed || err != nil {
			return err
		}

		// A client may have overwritten the list of referrers, and the notification of that may have queued
		// the ref. So the referrers that the list lacks are delivered again.
		if _, err := r.Publisher.ForgetLostReferrers(ctx, facts.ref, unlisted); err != nil {
			return err
		}
	}

	if lacksReferrers := verdict.Referrers; lacksReferrers {
		return r.deliverReferrers(ctx, facts)
	}
	return r.Refs.MarkDelivered(facts.wanted, facts.askedAt)
}

// deliverReferrers delivers the referrers of a record whose image the registry already serves. Headquarters then
// checks the ref again, unless the delivery waits for its permit to fetch content, or the registry has failed.
func (r *Reconciler) deliverReferrers(ctx context.Context, facts *refFacts) error {
	err := r.Deliverer.Deliver(ctx, facts.wanted, facts.observed)
	_, hasRegistryFailed := errors.AsType[*registry.Error](err)
	if hasRegistryFailed || refs.WaitsFor(err, queue.Permit) {
		return err
	}

	if r.Config.Headquarters() {
		r.Queue.Add(facts.key)
	}
	return err
}

// checkSigned verifies the signature of the record before a verdict changes anything at a site below
// headquarters. It returns an error if this site must not apply the record, since a group above may have
// altered it. Everything then stays as it is, until the group has a record with a valid signature.
func (r *Reconciler) checkSigned(facts *refFacts, verdict reconcile.Verdict) error {
	if !verdict.Action.Changes() || r.Config.Headquarters() {
		return nil
	}
	if err := r.Node.CheckRecord(facts.record); err != nil {
		return err
	}
	if verdict.Action != reconcile.Trim {
		return nil
	}

	// A trim removes the tag in favour of the newer tags that the group keeps, so their records must be valid,
	// too.
	snap := r.Desired.Catalog()
	for record := range snap.Repository(facts.ref.Repository) {
		if !r.Desired.KeepsIn(snap, catalog.RefOf(record)) {
			continue
		}
		if err := r.Node.CheckRecord(record); err != nil {
			return fmt.Errorf("the newer tag %s: %w", catalog.RefOf(record), err)
		}
	}
	return nil
}
