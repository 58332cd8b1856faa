package tree

import (
	"context"
	"errors"
	"fmt"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A change of the catalog takes this way: Node.Propose at any member forwards it to the leader. There,
// leadership.propose hands it to the goroutine of runProposer, which combines waiting proposals, assigns
// revisions, and commits them as entries of the raft log.
//
// Two errors tell the caller what has happened. After ErrNotRoot ("not the leader"), nothing is in the log, so
// the proposal may be repeated. After ErrUnknownOutcome, it may or may not be committed. The actor of a
// proposal is the user or program in whose name the changes are made.

const (
	// No more proposals are added to a batch once it has maxBatchChanges changes or maxBatchBytes bytes.
	maxBatchChanges = 512
	maxBatchBytes   = 1 << 20
	// maxForwardedChanges limits the changes that a member forwards to the leader in one call.
	maxForwardedChanges = 1000

	// retryPause is the pause before a failed call is repeated.
	retryPause = 50 * time.Millisecond
	// maxRetryPause is the longest pause between attempts while the group has no leader. An election ends the
	// pause early.
	maxRetryPause = time.Second
)

// Propose sends changes to the group's leader, and may be called at any member. It returns one result for each
// change, once a majority of the members has them on disk. The leader assigns the revisions and the time. The
// changes are applied in order, and each is accepted or refused on its own: see [catalog.Result].
//
// While the group has no leader, Propose waits until ctx ends, and then returns [ErrNoRoot]. After
// [ErrUnknownOutcome], the changes may or may not be committed. At a member that is not the leader,
// [Node.Catalog] may have the changes only slightly after Propose returns.
func (n *Node) Propose(ctx context.Context, actor string,
	changes ...*catalogv1.Change) ([]catalog.Result, error) {
	if len(changes) == 0 {
		return nil, nil
	}

	changed, stop := n.rosterChanged.Watch()
	defer stop()
	pauses := n.backoff(maxRetryPause)

	for {
		results, err := n.proposeOnce(ctx, actor, changes)
		if !errors.Is(err, ErrNotRoot) {
			return results, err
		}

		// Nothing was done, so it is safe to try again.
		n.metrics.countProposal("again")
		timer := time.NewTimer(pauses.nextPause())
		select {
		case <-ctx.Done():
			timer.Stop()
			return nil, fmt.Errorf("proposing to the root of %s: %w: %s: %w", n.cfg.Group, ErrNoRoot,
				n.Waiting(), context.Cause(ctx))
		case <-n.stopped:
			timer.Stop()
			return nil, ErrStopped
		case <-changed:
			pauses.reset()
		case <-timer.C:
		}
		timer.Stop()
	}
}

// proposeOnce makes one attempt to propose changes, here if this member is the leader, and otherwise by a call
// to the leader. It returns ErrNotRoot only if nothing was done.
func (n *Node) proposeOnce(ctx context.Context, actor string,
	changes []*catalogv1.Change) ([]catalog.Result, error) {
	if l := n.leadership.Load(); l != nil {
		return l.propose(ctx, actor, changes)
	}

	site, _ := n.leaderSite()
	addr := n.leaderAddr()
	knowsOtherLeader := site != "" && site != n.cfg.Site && addr != ""
	if !knowsOtherLeader {
		return nil, ErrNotRoot
	}
	return n.forwardProposal(ctx, site, addr, actor, changes)
}

// forwardProposal sends changes to the leader, which is site and has the fabric address addr.
func (n *Node) forwardProposal(ctx context.Context, site, addr, actor string,
	changes []*catalogv1.Change) ([]catalog.Result, error) {
	conn, err := n.cfg.Dial(ctx, addr)
	if err != nil {
		return nil, fmt.Errorf("%w: dialling %s: %w", ErrNotRoot, addr, err)
	}

	ctx, cancel := n.untilLeaderChanges(ctx, site)
	defer cancel()
	resp, err := treev1.NewTreeServiceClient(conn).Propose(ctx,
		&treev1.ProposeRequest{Site: n.cfg.Site, Actor: actor, Changes: changes})
	if err != nil {
		if cause := context.Cause(ctx); errors.Is(cause, ErrUnknownOutcome) {
			return nil, cause
		}
		return nil, fmt.Errorf("proposing to %s: %w", site, fromStatus(err))
	}

	if len(resp.GetResults()) != len(changes) {
		return nil, fmt.Errorf("%w: %s answered %d results to %d changes", ErrUnknownOutcome, site,
			len(resp.GetResults()), len(changes))
	}
	results := make([]catalog.Result, len(changes))
	for i, r := range resp.GetResults() {
		results[i] = fromResult(r)
	}
	return results, nil
}

// untilLeaderChanges returns a context that also ends when a member other than site becomes the leader. Its
// cause is then ErrUnknownOutcome. The caller must call cancel.
//
// A call to the leader needs this context, because a leader whose machine is paused or cut off neither answers
// nor closes the connection, while the other members continue without it.
func (n *Node) untilLeaderChanges(ctx context.Context, site string) (_ context.Context, cancel func()) {
	ctx, cancelWithCause := context.WithCancelCause(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		changed, stop := n.rosterChanged.Watch()
		defer stop()

		for {
			current, _ := n.leaderSite()
			if current != "" && current != site {
				cancelWithCause(fmt.Errorf("%w: the request went to %s, but %s is the root now",
					ErrUnknownOutcome, site, current))
				return
			}
			select {
			case <-ctx.Done():
				return
			case <-changed:
			}
		}
	}()

	return ctx, func() {
		cancelWithCause(nil)
		<-done
	}
}

// Propose implements the tree service. It commits the changes that another member forwards to this leader.
func (s *service) Propose(ctx context.Context, req *treev1.ProposeRequest) (*treev1.ProposeResponse, error) {
	if err := s.node.authorizeMember(ctx, s.node.cfg.Group, req.GetSite()); err != nil {
		return nil, toStatus(err)
	}
	if len(req.GetChanges()) > maxForwardedChanges {
		return nil, toStatus(message.Errorf("%d changes in one call, at most %d", len(req.GetChanges()),
			maxForwardedChanges))
	}
	for i, c := range req.GetChanges() {
		if !isForwardable(c) {
			return nil, toStatus(message.Errorf("change %d: %T is not proposed by members", i+1, c.GetKind()))
		}
	}

	l := s.node.leadership.Load()
	if l == nil {
		return nil, toStatus(ErrNotRoot)
	}
	results, err := l.propose(ctx, req.GetActor(), req.GetChanges())
	if err != nil {
		return nil, toStatus(err)
	}

	resp := &treev1.ProposeResponse{}
	for _, r := range results {
		resp.Results = append(resp.Results, toResult(r))
	}
	return resp, nil
}

// isForwardable reports whether a member other than the leader may propose a change. That is true for
// publications, conflicts, and the decisions of people, such as about rollouts, access and settings. Only the
// leader proposes changes of the group itself and observations of a rollout.
func isForwardable(c *catalogv1.Change) bool {
	switch c.GetKind().(type) {
	case *catalogv1.Change_Publish, *catalogv1.Change_Unpublish, *catalogv1.Change_ForgetGroup,
		*catalogv1.Change_NoteConflict, *catalogv1.Change_SettleConflict,
		*catalogv1.Change_NoteDeletion, *catalogv1.Change_SettleDeletion,
		*catalogv1.Change_StartRollout, *catalogv1.Change_SteerRollout, *catalogv1.Change_SetPolicies,
		*catalogv1.Change_SetFreeze, *catalogv1.Change_SetAccess,
		*catalogv1.Change_AddToken, *catalogv1.Change_DeleteToken, *catalogv1.Change_UseToken,
		*catalogv1.Change_SetRevocation, *catalogv1.Change_SetAuthority, *catalogv1.Change_SetPlan,
		*catalogv1.Change_AddFreezeException, *catalogv1.Change_SetBudgets, *catalogv1.Change_SetRateOverride,
		*catalogv1.Change_SetGroupConfigs, *catalogv1.Change_ApplySettings, *catalogv1.Change_Admit:
		return true
	}
	return false
}

// proposal is one call of leadership.propose that waits for its results.
type proposal struct {
	actor   string
	changes []*catalogv1.Change
	// size is the encoded size of the changes, in bytes.
	size int
	// done receives exactly one outcome, if runProposer has received the proposal.
	done chan proposalOutcome
}

// proposalOutcome has either one result for each change of a proposal, or an error.
type proposalOutcome struct {
	results []catalog.Result
	err     error
}

// propose checks changes, hands them to runProposer, and waits for their results. It returns ErrNotRoot only
// if nothing was done.
func (l *leadership) propose(ctx context.Context, actor string,
	changes []*catalogv1.Change) ([]catalog.Result, error) {
	p, err := l.newProposal(actor, changes)
	if err != nil {
		return nil, err
	}

	// The channel is unbuffered, so after a send, runProposer has the proposal and will answer it.
	select {
	case l.proposals <- p:
	case <-ctx.Done():
		if err := l.node.DiskTrouble(); err != nil {
			return nil, fmt.Errorf("the raft log can't be written: %w: %w", err, context.Cause(ctx))
		}
		return nil, context.Cause(ctx)
	case <-l.ctx.Done():
		return nil, ErrNotRoot
	}

	// From here on, the changes may be committed even if the caller gives up.
	select {
	case out := <-p.done:
		return out.results, out.err
	case <-ctx.Done():
		if err := l.node.DiskTrouble(); err != nil {
			return nil, fmt.Errorf("%w: the raft log can't be written: %w: %w", ErrUnknownOutcome, err,
				context.Cause(ctx))
		}
		return nil, fmt.Errorf("%w: %w", ErrUnknownOutcome, context.Cause(ctx))
	}
}

// newProposal returns a proposal of changes. It rejects a change that can't be encoded, or that a member with an
// older agent can't decode. In the log, such a change would make the whole entry invalid, including the changes
// of other proposals.
func (l *leadership) newProposal(actor string, changes []*catalogv1.Change) (*proposal, error) {
	if !utf8.ValidString(actor) {
		return nil, message.Errorf("actor %q is not UTF-8", actor)
	}

	p := &proposal{
		actor:   actor,
		changes: make([]*catalogv1.Change, len(changes)),
		done:    make(chan proposalOutcome, 1),
	}
	for i, c := range changes {
		if c.GetKind() == nil {
			return nil, message.Errorf("change %d has no kind", i+1)
		}
		if err := l.checkChangeLevel(c); err != nil {
			return nil, err
		}
		// Skip the trial encoding for an import, because its records were just decoded from the parent's
		// message.
		if c.GetImport() == nil {
			if _, err := proto.Marshal(c); err != nil {
				return nil, message.Errorf("change %d: %v", i+1, err)
			}
		}
		p.changes[i] = cloneIfHasRevision(c)
		p.size += proto.Size(c)
	}
	return p, nil
}

// cloneIfHasRevision returns a copy of a change whose revision assignRevisions will set, so that the caller's
// change is not modified. It returns any other change as it is.
func cloneIfHasRevision(c *catalogv1.Change) *catalogv1.Change {
	if hasRevision(c) {
		return proto.CloneOf(c)
	}
	return c
}

// runProposer writes proposals to the raft log until the term ends. It is the only goroutine that changes the
// catalog in a term, and has only one entry in flight. So it can compute the next revisions from the last
// revision of the catalog. Batching makes up for the lost concurrency.
//
// For some changes, it can't predict how many revisions they use: a change of a rollout, and a push that takes
// over a promoted ref. The later changes of the same entry may then have wrong revisions. The catalog refuses
// those as stale, and applyAll puts them into the next entry.
func (l *leadership) runProposer() {
	for {
		select {
		case <-l.ctx.Done():
			return
		case p := <-l.proposals:
			l.commitBatch(l.collectBatch(p))
		}
	}
}

// collectBatch returns first together with the proposals that are already waiting, up to the limits of a
// batch.
func (l *leadership) collectBatch(first *proposal) []*proposal {
	batch := []*proposal{first}
	changes := len(first.changes)
	size := first.size

	for changes < maxBatchChanges && size < maxBatchBytes {
		select {
		case p := <-l.proposals:
			batch = append(batch, p)
			changes += len(p.changes)
			size += p.size
		default:
			return batch
		}
	}
	return batch
}

// commitBatch commits a batch of proposals. An entry of the log has only one actor, so the batch is split
// wherever the actor changes.
func (l *leadership) commitBatch(batch []*proposal) {
	for len(batch) > 0 {
		count := 1
		for count < len(batch) && batch[count].actor == batch[0].actor {
			count++
		}
		l.commitEntry(batch[:count])
		batch = batch[count:]
	}
}

// changeSlot is one change of a log entry, together with its result.
type changeSlot struct {
	change *catalogv1.Change
	result catalog.Result
}

// commitEntry commits proposals that have the same actor, and sends each proposal its outcome. That takes one
// entry of the log, unless applyAll must repeat some changes.
func (l *leadership) commitEntry(proposals []*proposal) {
	var slots []*changeSlot
	for _, p := range proposals {
		for _, c := range p.changes {
			slots = append(slots, &changeSlot{change: c})
		}
	}

	partlyCommitted, err := l.applyAll(proposals[0].actor, slots)
	if err != nil {
		failure := proposalOutcome{err: commitError(err, partlyCommitted)}
		l.node.metrics.countProposal("failed")
		for _, p := range proposals {
			p.done <- failure
		}
		return
	}
	l.node.metrics.countProposal("committed")

	// The slots are in the order of the proposals, so each proposal takes its results from the front.
	for _, p := range proposals {
		var results []catalog.Result
		for _, s := range slots[:len(p.changes)] {
			results = append(results, s.result)
		}
		slots = slots[len(p.changes):]
		p.done <- proposalOutcome{results: results}
	}
}

// commitError wraps an error of applyAll in ErrNotRoot if the proposals may be repeated, and otherwise in
// ErrUnknownOutcome.
func commitError(err error, partlyCommitted bool) error {
	if wasNeverLogged(err) && !partlyCommitted {
		return fmt.Errorf("%w: %w", ErrNotRoot, err)
	}
	return fmt.Errorf("%w: %w", ErrUnknownOutcome, err)
}

// applyAll commits changes until each has its final result, and stores the results in the slots. If it returns
// an error, partlyCommitted reports whether an earlier entry was already committed.
//
// A change is refused as stale if it was assigned a wrong revision. That happens when an earlier change of the
// entry has used other revisions than predicted, for example because it was refused. Such a change goes into
// the next entry. There are at most as many entries as changes.
func (l *leadership) applyAll(actor string, slots []*changeSlot) (partlyCommitted bool, err error) {
	pending := slots
	for entries := 0; entries < len(slots) && len(pending) > 0; entries++ {
		l.assignRevisions(pending)
		results, err := l.apply(l.commandFor(actor, pending))
		if err != nil {
			return partlyCommitted, err
		}
		partlyCommitted = true

		var stale []*changeSlot
		for i, s := range pending {
			s.result = results[i]
			if hasRevision(s.change) && errors.Is(s.result.Err, catalog.ErrStale) {
				stale = append(stale, s)
			}
		}
		pending = stale
	}
	return partlyCommitted, nil
}

// commandFor returns the command for one entry of the log, with the changes of slots.
func (l *leadership) commandFor(actor string, slots []*changeSlot) *catalogv1.Command {
	cmd := &catalogv1.Command{
		Time:        timestamppb.New(l.node.cfg.Env.Now()),
		TimeDoubted: l.node.cfg.Env.ClockDoubt() != nil,
		Actor:       actor,
		Level:       l.node.Catalog().Level(),
	}
	for _, s := range slots {
		cmd.Changes = append(cmd.Changes, s.change)
	}
	return cmd
}

// apply commits a command as one entry of the log, and returns one result for each of its changes.
func (l *leadership) apply(cmd *catalogv1.Command) ([]catalog.Result, error) {
	data, err := encodeCommand(cmd)
	if err != nil {
		return nil, err
	}

	future := l.raft.Apply(data, l.node.cfg.Timeouts.Call)
	if err := future.Error(); err != nil {
		return nil, err
	}

	switch resp := future.Response().(type) {
	case []catalog.Result:
		if len(resp) == len(cmd.Changes) {
			return resp, nil
		}
		return nil, fmt.Errorf("%d results for %d changes", len(resp), len(cmd.Changes))
	case error:
		return nil, resp
	default:
		return nil, fmt.Errorf("no results: %T", resp)
	}
}

// hasRevision reports whether a change carries a revision, which the leader must assign.
func hasRevision(c *catalogv1.Change) bool { return c.GetPublish() != nil || c.GetUnpublish() != nil }

// assignRevisions gives consecutive revisions to the changes of one entry. A change that the catalog refuses
// uses no revision. So assignRevisions predicts which changes will be accepted, and advances to the next
// revision only after such a change. applyAll repeats the changes that follow a wrong prediction.
//
// For example, the catalog is at revision 10, and the second of three pushes would change nothing. They get
// the revisions 11, 12 and 12.
func (l *leadership) assignRevisions(slots []*changeSlot) {
	snap := l.node.Catalog()
	next := snap.Position().GetRevision() + 1
	// assigned has the revisions that earlier changes of this entry will give to their refs.
	assigned := map[catalog.Ref]uint64{}

	for _, s := range slots {
		var (
			ref    catalog.Ref
			expect uint64 // the revision that the change expects the ref's record to have
		)
		switch {
		case s.change.GetPublish() != nil:
			publish := s.change.GetPublish()
			publish.Revision = next
			publish.Group = l.node.cfg.Group
			ref = catalog.Ref{Repository: publish.Repository, Tag: publish.Tag}
			expect = publish.Expect
		case s.change.GetUnpublish() != nil:
			unpublish := s.change.GetUnpublish()
			unpublish.Revision = next
			ref = catalog.Ref{Repository: unpublish.Repository, Tag: unpublish.Tag}
			expect = unpublish.Expect
		default:
			continue
		}

		var willBeAccepted bool
		if revision, ok := assigned[ref]; ok {
			// An earlier change will replace the record in snap, so only the revision can be checked.
			willBeAccepted = revision == expect
		} else {
			rec, _ := snap.Get(ref)
			willBeAccepted = rec.GetRevision() == expect && !hasNoEffect(snap, ref, s.change)
		}
		if willBeAccepted {
			assigned[ref] = next
			next++
		}
	}
}

// hasNoEffect predicts whether the catalog will refuse a publish or an unpublish of ref, even if it expects the
// right revision.
func hasNoEffect(snap *catalog.Snapshot, ref catalog.Ref, c *catalogv1.Change) bool {
	if publish := c.GetPublish(); publish != nil {
		return publishHasNoEffect(snap, ref, publish)
	}
	return unpublishHasNoEffect(snap, ref)
}

// publishHasNoEffect predicts whether the catalog will refuse to publish a ref, because nothing would change or
// because a rollout controls the ref's image.
func publishHasNoEffect(snap *catalog.Snapshot, ref catalog.Ref, p *catalogv1.Publish) bool {
	rec, _ := snap.Get(ref)

	// A publish that settles a conflict, or sets the terms of a pin, changes the record even with the same
	// image.
	if isUnchanged(rec, p) && len(p.Settles) == 0 && p.Pin == nil {
		return true
	}
	return changesTarget(rec, p) && snap.ActiveRollout(ref) != nil
}

// unpublishHasNoEffect predicts whether the catalog will refuse to delete a ref, because the ref does not exist
// or because a rollout controls it.
func unpublishHasNoEffect(snap *catalog.Snapshot, ref catalog.Ref) bool {
	rec, _ := snap.Get(ref)
	return rec == nil || catalog.Tombstone(rec) || snap.ActiveRollout(ref) != nil
}

// changesTarget reports whether a publish would change the image that the tag has in the publisher's group. It
// returns true if the tag has no image there: rec is nil, or the tag is deleted, or has expired
// (catalog.Optional).
func changesTarget(rec *catalogv1.Record, p *catalogv1.Publish) bool {
	rec = catalog.Project(rec, p.GetGroup())
	if rec == nil || rec.Deleted || catalog.Optional(rec) {
		return true
	}
	return rec.GetTarget().GetDigest() != p.GetTarget().GetDigest()
}

// isUnchanged reports whether a publish would leave a record as it is: it has the same image, and no new
// referrer.
func isUnchanged(rec *catalogv1.Record, p *catalogv1.Publish) bool {
	if changesTarget(rec, p) {
		return false
	}

	rec = catalog.Project(rec, p.GetGroup())
	referrers := map[string]bool{}
	for _, d := range rec.Referrers {
		referrers[d.GetDigest()] = true
	}
	for _, d := range p.Referrers {
		if !referrers[d.GetDigest()] {
			return false
		}
	}
	return true
}
