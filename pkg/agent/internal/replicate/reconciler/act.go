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

// reconcileTag compares a tag in the catalog, in the registry and in this site's store, and does what follows
// from the difference.
func (r *Reconciler) reconcileTag(ctx context.Context, ref catalog.Ref, why queue.Cause) error {
	facts, err := r.readLocalFacts(ref, why)
	if err != nil {
		return err
	}
	observed, refusal, err := r.Registry.Look(ctx, ref)
	isServed := observed != "" && refusal == nil
	if isServed && r.Registry.AwaitRescan(ctx, ref.Repository, observed) {
		return r.reconcileTag(ctx, ref, why) // a scan may have started, so the registry may refuse the image now
	}
	if err != nil {
		return r.leaveUnread(facts, err)
	}
	r.checkSharing(ctx, facts, observed)
	r.gather(facts, observed)
	isOld, err := r.History.MarkIfOld(ctx, ref, facts.state, facts.Input)
	if err != nil {
		return err
	}
	if isOld {
		return r.reconcileTag(ctx, ref, why)
	}
	isDated, err := r.History.DatePush(ctx, ref, facts.Input)
	if err != nil {
		return err
	}
	if isDated {
		r.gather(facts, observed)
	}
	r.Announced.NoteServed(facts.key, observed, facts.askedAt)
	if err := r.checkServed(ctx, facts, refusal); err != nil {
		return err
	}
	return r.decideAndAct(ctx, facts)
}

// decideAndAct takes the next step for a ref.
func (r *Reconciler) decideAndAct(ctx context.Context, facts *refFacts) error {
	decision, err := r.decide(ctx, facts)
	if decision.Withdraw { // also if a question failed, since the tag is back in any case
		err = cmp.Or(r.Publisher.WithdrawDeletion(ctx, facts.ref), err)
	}
	if err != nil {
		return err
	}
	r.Refs.SetDisputed(facts.ref, facts.observed, decision.Disputed)
	switch decision.Next {
	case reconcile.Republish:
		return r.republish(ctx, facts)
	case reconcile.Requeue:
		if decision.Action == reconcile.Deliver { // it is not delivered, however long it waits for a worker
			r.Refs.WantAgain(facts.ref, facts.wanted.GetRevision())
		}
		r.Queue.Add(facts.key)
		return nil
	case reconcile.Recall:
		defer r.Queue.Add(facts.key)
		return r.Refs.MarkDelivered(facts.wanted, facts.askedAt)
	case reconcile.Pause:
		return &refs.Wait{For: queue.Timeout, After: decision.Wait}
	case reconcile.Distrust:
		_, err := r.History.CheckMarker(ctx)
		return cmp.Or(err, causes.ErrChanged)
	case reconcile.Watch:
		return r.reportInShadow(ctx, facts, decision)
	}
	if err := r.checkSigned(facts, decision.Verdict); err != nil {
		return err
	}
	if decision.Action != reconcile.None {
		r.Logger.Debug("decided on a ref", "ref", facts.ref.String(), "revision", facts.wanted.GetRevision(),
			"action", decision.Action.String(), "reason", decision.Reason)
	}
	if !decision.Action.Publishes() && !r.Publisher.AwaitsPush(facts.key, facts.observed) {
		r.Refs.EndPublish(facts.ref, catalog.TagDigest(facts.wanted))
	}
	switch {
	case decision.Next == reconcile.Freeze:
		return r.Deliverer.Freeze(ctx, facts.record, facts.observed, facts.freeze, facts.frozenUntil)
	case decision.Next == reconcile.StandBy:
		return &refs.Wait{For: queue.Member} // another member has changed the shared storage, and its record may be on its way
	case decision.Turn:
		if err := r.Deliverer.CheckTurn(ctx, facts.wanted); err != nil {
			return err
		}
	}
	if err := r.fetchSkipped(ctx, facts, decision); err != nil {
		return err
	}
	if facts.Shared && (decision.Turn || decision.Action == reconcile.Trim) {
		if err := r.checkCatalogCurrent(ctx, facts); err != nil {
			return err
		}
	}
	return r.carryOut(ctx, facts, decision)
}

// fetchSkipped lists the images that a master's tag is about to skip, and fetches them before an ordinary push.
func (r *Reconciler) fetchSkipped(ctx context.Context, facts *refFacts, decision reconcile.Decision) error {
	isBehind := facts.Distrusted || facts.wanted.GetRevision() > facts.BaseRevision
	if !r.Config.Headquarters() || !isBehind || !decision.Action.Changes() {
		return nil
	}
	if err := r.Deliverer.NoteSkipped(facts.wanted); err != nil {
		return err
	}
	if decision.Action != reconcile.Deliver || desired.ChangedBy(facts.record) != "" {
		return nil
	}
	if err := r.Deliverer.FetchSkipped(ctx, facts.ref); !refs.WaitsFor(err, queue.Timeout) {
		return err
	}
	return nil // the worker tries again after the tag
}

// carryOut carries out a verdict.
func (r *Reconciler) carryOut(ctx context.Context, facts *refFacts, decision reconcile.Decision) error {
	if catalog.Optional(facts.wanted) && (decision.Action == reconcile.None || decision.Action == reconcile.Adopt) {
		return r.leaveExpired(facts)
	}
	if decision.Warn {
		r.warnDeleted(facts, decision.Verdict)
	}
	switch decision.Action {
	case reconcile.Lapse:
		return r.lapse(ctx, facts)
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
		return r.trim(ctx, facts)
	case reconcile.Adopt:
		return r.adopt(ctx, facts, decision.Verdict)
	case reconcile.Report:
		return r.reportDrift(ctx, facts, decision.Verdict)
	case reconcile.Accept:
		cause := causes.DifferenceAccepted()
		if facts.Answers[reconcile.LeftWithImage] {
			cause = causes.SignatureHeld()
		}
		r.leave(facts, refs.Accepted, decision.Reason, cause)
		return nil
	case reconcile.Foreign:
		return r.leaveForeign(ctx, facts)
	}
	return r.leaveEqual(ctx, facts)
}

// republish publishes a push that a delivery has overwritten. If it can't be published, the tag is reconciled
// as it is.
func (r *Reconciler) republish(ctx context.Context, facts *refFacts) error {
	done, err := r.Publisher.RecoverOverwritten(ctx, facts.ref, facts.wanted, facts.state, facts.observed)
	if err != nil {
		r.Publisher.NoteUnread(facts.ref, facts.wanted, facts.state, err)
	}
	if done || err != nil {
		return err
	}
	r.gather(facts, facts.observed)
	facts.Overwritten = false
	return r.decideAndAct(ctx, facts)
}

// move makes the tag show the record, or removes it. A tag that a rollout moves goes together with the others.
func (r *Reconciler) move(ctx context.Context, facts *refFacts, decision reconcile.Decision) (err error) {
	movedTogether := false
	if decision.Moves {
		movedTogether, err = r.Deliverer.MoveWithRollout(ctx, facts.record, facts.observed)
	}
	switch {
	case movedTogether || err != nil:
	case decision.Action == reconcile.Remove:
		err = r.Deliverer.Remove(ctx, facts.wanted, facts.observed, facts.askedAt)
	default:
		err = r.Deliverer.Deliver(ctx, facts.wanted, facts.observed)
	}
	if err == nil {
		r.queueSignatures(facts.ref.Repository, facts.observed)
	}
	if err != nil || decision.Action == reconcile.Remove || !r.Config.Headquarters() {
		return err
	}
	st, err := r.Refs.Stored(facts.ref)
	if err == nil && st.Base == facts.wanted.GetTarget().GetDigest() { // else the tag waits for others, or for the end of a freeze
		// A referrer that was pushed here meanwhile was not known to belong to this record then.
		r.Queue.Add(facts.key)
	}
	return err
}

// adopt notes that the registry shows the record already. Its referrers are published or delivered first.
func (r *Reconciler) adopt(ctx context.Context, facts *refFacts, verdict reconcile.Verdict) error {
	if facts.Shared && !facts.wanted.GetDeleted() {
		// Another member may have delivered it. Reading it notes what the storage has, so that this site does not
		// send that again.
		if _, _, err := r.Content.ReadClosure(ctx, facts.ref.Repository, facts.observed); err != nil {
			return err
		}
	}
	if r.Config.Headquarters() {
		// Signatures may have been pushed here for an image that all sites show already.
		changed, unlisted, err := r.Publisher.PublishReferrers(ctx, facts.ref, facts.wanted)
		if changed || err != nil {
			return err
		}
		// A client may have overwritten the list of referrers; its notification may be what led here. So
		// those that are missing are entered again.
		if _, err := r.Publisher.ForgetLostReferrers(ctx, facts.ref, unlisted); err != nil {
			return err
		}
	}
	if !verdict.Referrers {
		return r.Refs.MarkDelivered(facts.wanted, facts.askedAt)
	}
	err := r.Deliverer.Deliver(ctx, facts.wanted, facts.observed)
	if r.Config.Headquarters() && !refs.WaitsFor(err, queue.Permit) && !errors.As(err, new(*registry.Error)) {
		r.Queue.Add(facts.key)
	}
	return err
}

// checkSigned returns an error if a verdict follows from a record that this site must not apply, since a group
// above may have changed it. Then everything stays as it is, until the group has a record that verifies.
func (r *Reconciler) checkSigned(facts *refFacts, verdict reconcile.Verdict) error {
	if !verdict.Action.Changes() || r.Config.Headquarters() {
		return nil
	}
	if err := r.Node.CheckRecord(facts.record); err != nil || verdict.Action != reconcile.Trim {
		return err
	}
	// The tag makes way for newer ones, so these count as well.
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
