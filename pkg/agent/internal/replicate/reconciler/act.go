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
func (k *Reconciler) reconcileTag(ctx context.Context, ref catalog.Ref, why queue.Cause) error {
	f, err := k.recall(ref, why)
	if err != nil {
		return err
	}
	observed, refusal, err := k.Registry.Look(ctx, ref)
	served := observed != "" && refusal == nil
	if served && k.Registry.AwaitRescan(ctx, ref.Repository, observed) {
		return k.reconcileTag(ctx, ref, why) // a scan may have started, so the registry may refuse the image now
	}
	if err != nil {
		return k.leaveUnread(f, err)
	}
	k.checkSharing(ctx, f, observed)
	k.gather(f, observed)
	isOld, err := k.History.MarkIfOld(ctx, ref, f.state, f.Input)
	if err != nil {
		return err
	}
	if isOld {
		return k.reconcileTag(ctx, ref, why)
	}
	dated, err := k.History.DatePush(ctx, ref, f.Input)
	if err != nil {
		return err
	}
	if dated {
		k.gather(f, observed)
	}
	k.Announced.NoteServed(f.key, observed, f.since)
	if err := k.checkServed(ctx, f, refusal); err != nil {
		return err
	}
	return k.decideAndAct(ctx, f)
}

// decideAndAct takes the next step for a ref.
func (k *Reconciler) decideAndAct(ctx context.Context, f *refFacts) error {
	d, err := k.decide(ctx, f)
	if d.Withdraw { // also if a question failed, since the tag is back in any case
		err = cmp.Or(k.Publisher.WithdrawDeletion(ctx, f.ref), err)
	}
	if err != nil {
		return err
	}
	k.Refs.SetDisputed(f.ref, f.observed, d.Disputed)
	switch d.Next {
	case reconcile.Republish:
		return k.republish(ctx, f)
	case reconcile.Requeue:
		if d.Action == reconcile.Deliver { // it is not delivered, however long it waits for a worker
			k.Refs.WantAgain(f.ref, f.wanted.GetRevision())
		}
		k.Queue.Add(f.key)
		return nil
	case reconcile.Recall:
		defer k.Queue.Add(f.key)
		return k.Refs.MarkDelivered(f.wanted, f.since)
	case reconcile.Pause:
		return &refs.Wait{For: queue.Timeout, After: d.Wait}
	case reconcile.Distrust:
		_, err := k.History.CheckMarker(ctx)
		return cmp.Or(err, causes.ErrChanged)
	case reconcile.Watch:
		return k.watch(ctx, f, d)
	}
	if err := k.checkSigned(f, d.Verdict); err != nil {
		return err
	}
	if d.Action != reconcile.None {
		k.Logger.Debug("decided on a ref", "ref", f.ref.String(), "revision", f.wanted.GetRevision(),
			"action", d.Action.String(), "reason", d.Reason)
	}
	if !d.Action.Publishes() && !k.Publisher.AwaitsPush(f.key, f.observed) {
		k.Refs.EndPublish(f.ref, catalog.TagDigest(f.wanted))
	}
	switch {
	case d.Next == reconcile.Freeze:
		return k.Deliverer.Freeze(ctx, f.record, f.observed, f.freeze, f.frozenUntil)
	case d.Next == reconcile.StandBy:
		return &refs.Wait{For: queue.Member} // another member has changed the shared storage, and its record may be on its way
	case d.Turn:
		if err := k.Deliverer.CheckTurn(ctx, f.wanted); err != nil {
			return err
		}
	}
	if err := k.fetchSkipped(ctx, f, d); err != nil {
		return err
	}
	if f.Shared && (d.Turn || d.Action == reconcile.Trim) {
		if err := k.checkCurrent(ctx, f); err != nil {
			return err
		}
	}
	return k.carryOut(ctx, f, d)
}

// fetchSkipped lists the images that a master's tag is about to skip, and fetches them before an ordinary push.
func (k *Reconciler) fetchSkipped(ctx context.Context, f *refFacts, d reconcile.Decision) error {
	isBehind := f.Distrusted || f.wanted.GetRevision() > f.BaseRevision
	if !k.Config.Headquarters() || !isBehind || !d.Action.Changes() {
		return nil
	}
	if err := k.Deliverer.NoteSkipped(f.wanted); err != nil {
		return err
	}
	if d.Action != reconcile.Deliver || desired.ChangedBy(f.record) != "" {
		return nil
	}
	if err := k.Deliverer.FetchSkipped(ctx, f.ref); !refs.WaitsFor(err, queue.Timeout) {
		return err
	}
	return nil // the worker tries again after the tag
}

// carryOut carries out a verdict.
func (k *Reconciler) carryOut(ctx context.Context, f *refFacts, d reconcile.Decision) error {
	if catalog.Optional(f.wanted) && (d.Action == reconcile.None || d.Action == reconcile.Adopt) {
		return k.leaveExpired(f)
	}
	if d.Warn {
		k.warnDeleted(f, d.Verdict)
	}
	switch d.Action {
	case reconcile.Lapse:
		return k.lapse(ctx, f)
	case reconcile.Publish:
		return k.Publisher.PublishPush(ctx, f.ref, f.wanted, f.observed, f.since)
	case reconcile.Unpublish:
		return k.Publisher.PublishDeletion(ctx, f.wanted, f.since)
	case reconcile.Conflict:
		if err := k.Publisher.RecordConflict(ctx, f.ref, f.wanted, f.observed, d.Reason); err != nil {
			return err
		}
		return k.move(ctx, f, d)
	case reconcile.Deliver, reconcile.Remove:
		return k.move(ctx, f, d)
	case reconcile.Trim:
		return k.trim(ctx, f)
	case reconcile.Adopt:
		return k.adopt(ctx, f, d.Verdict)
	case reconcile.Report:
		return k.report(ctx, f, d.Verdict)
	case reconcile.Accept:
		cause := causes.DifferenceAccepted()
		if f.Answers[reconcile.LeftWithImage] {
			cause = causes.SignatureHeld()
		}
		k.leave(f, refs.Accepted, d.Reason, cause)
		return nil
	case reconcile.Foreign:
		return k.leaveForeign(ctx, f)
	}
	return k.leaveEqual(ctx, f)
}

// republish publishes a push that a delivery has overwritten. If it can't be published, the tag is reconciled
// as it is.
func (k *Reconciler) republish(ctx context.Context, f *refFacts) error {
	done, err := k.Publisher.RecoverOverwritten(ctx, f.ref, f.wanted, f.state, f.observed)
	if err != nil {
		k.Publisher.NoteUnread(f.ref, f.wanted, f.state, err)
	}
	if done || err != nil {
		return err
	}
	k.gather(f, f.observed)
	f.Overwritten = false
	return k.decideAndAct(ctx, f)
}

// move makes the tag show the record, or removes it. A tag that a rollout moves goes together with the others.
func (k *Reconciler) move(ctx context.Context, f *refFacts, d reconcile.Decision) (err error) {
	together := false
	if d.Moves {
		together, err = k.Deliverer.MoveWithRollout(ctx, f.record, f.observed)
	}
	switch {
	case together || err != nil:
	case d.Action == reconcile.Remove:
		err = k.Deliverer.Remove(ctx, f.wanted, f.observed, f.since)
	default:
		err = k.Deliverer.Deliver(ctx, f.wanted, f.observed)
	}
	if err == nil {
		k.queueSignatures(f.ref.Repository, f.observed)
	}
	if err != nil || d.Action == reconcile.Remove || !k.Config.Headquarters() {
		return err
	}
	st, err := k.Refs.Stored(f.ref)
	if err == nil && st.Base == f.wanted.GetTarget().GetDigest() { // else the tag waits for others, or for the end of a freeze
		// A referrer that was pushed here meanwhile was not known to belong to this record then.
		k.Queue.Add(f.key)
	}
	return err
}

// adopt notes that the registry shows the record already. Its referrers are published or delivered first.
func (k *Reconciler) adopt(ctx context.Context, f *refFacts, v reconcile.Verdict) error {
	if f.Shared && !f.wanted.GetDeleted() {
		// Another member may have delivered it. Reading it notes what the storage has, so that this site does not
		// send that again.
		if _, _, err := k.Content.ReadClosure(ctx, f.ref.Repository, f.observed); err != nil {
			return err
		}
	}
	if k.Config.Headquarters() {
		// Signatures may have been pushed here for an image that all sites show already.
		changed, unlisted, err := k.Publisher.PublishReferrers(ctx, f.ref, f.wanted)
		if changed || err != nil {
			return err
		}
		// A client may have overwritten the list of referrers; its notification may be what led here. So
		// those that are missing are entered again.
		if _, err := k.Publisher.ForgetLostReferrers(ctx, f.ref, unlisted); err != nil {
			return err
		}
	}
	if !v.Referrers {
		return k.Refs.MarkDelivered(f.wanted, f.since)
	}
	err := k.Deliverer.Deliver(ctx, f.wanted, f.observed)
	if k.Config.Headquarters() && !refs.WaitsFor(err, queue.Permit) && !errors.As(err, new(*registry.Error)) {
		k.Queue.Add(f.key)
	}
	return err
}

// checkSigned returns an error if a verdict follows from a record that this site must not apply, since a group
// above may have changed it. Then everything stays as it is, until the group has a record that verifies.
func (k *Reconciler) checkSigned(f *refFacts, v reconcile.Verdict) error {
	if !v.Action.Changes() || k.Config.Headquarters() {
		return nil
	}
	if err := k.Node.CheckRecord(f.record); err != nil || v.Action != reconcile.Trim {
		return err
	}
	// The tag makes way for newer ones, so these count as well.
	snap := k.Desired.Catalog()
	for record := range snap.Repository(f.ref.Repository) {
		if !k.Desired.KeepsIn(snap, catalog.RefOf(record)) {
			continue
		}
		if err := k.Node.CheckRecord(record); err != nil {
			return fmt.Errorf("the newer tag %s: %w", catalog.RefOf(record), err)
		}
	}
	return nil
}
