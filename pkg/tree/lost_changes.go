package tree

import (
	"context"
	"errors"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/lost"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	"github.com/fanout-io/fanout/pkg/trust"
)

// A restored headquarters lacks the changes since its backup. Its children still have these lost changes, with
// the signatures of headquarters. A child returns them with Remind calls, before it accepts anything from the
// new catalog. This file has both sides of that call. recovery.go has what headquarters does with the records.
//
// A restore starts a new epoch, which is a new history of the catalog. The earlier epochs that it continues
// are its ancestors. For example, a backup of epoch E1 at revision 100 is restored as E2. A child that has E1
// up to revision 120 sees E1 among the ancestors in the welcome, the parent's first message on a stream, and
// returns its records after revision 100. The welcome has Recovering set until the restore is finished.
//
// A child also returns its access table, the signed document with the roles, grants, revoked certificates and
// other settings. The whole model is in internal/rules/recovery/DESIGN.md.
//
// Purges get special care, so that a restore does not bring back a purged image. A purge removes an image from
// all sites for good, for example because it has leaked a secret. It is stored in the records of the image's
// tags, and in the record of its pin, the ref that names the image by its digest.

// maxNamedLosses limits each list of names in a text that describes a loss.
const maxNamedLosses = 20

// offeredCatalog is what a child has learned on one stream about the catalog of its parent.
type offeredCatalog struct {
	// ancestors are the ancestors of the parent's epoch.
	ancestors []*catalogv1.Ancestor
	// access is the parent's access table. It is nil until one has arrived.
	access *catalogv1.Access

	// The fields below come from the responses to Remind.

	// accessVersion is the version of headquarters' access table after the last Remind call. Earlier versions
	// may lack the revocations that this group has returned. It is 0 if the parent is not headquarters.
	accessVersion uint64
	// purged are the images whose purge the parent has confirmed, as REPOSITORY@DIGEST.
	purged []string
}

// ancestorOf returns the position at which the backup of an epoch was saved. It returns nil if the epoch is
// not one of the ancestors.
func ancestorOf(ancestors []*catalogv1.Ancestor, epoch string) *catalogv1.Position {
	for _, a := range ancestors {
		if a.GetPosition().GetEpoch() == epoch {
			return a.GetPosition()
		}
	}
	return nil
}

// remind sends this group's lost changes to a parent whose catalog was restored. It sends nothing if
// remindRequests returns no request.
//
// After an error, the caller must not read the stream. The error is errAttachAgain if the calls have changed
// the parent's catalog after its restore was finished.
func (a *attachClient) remind(stream *liveStream, conn grpc.ClientConnInterface, welcome *treev1.Welcome) error {
	n := a.leader.node

	// The stream is not read during the calls, so its silence must not end it.
	stream.busy.Store(true)
	defer stream.busy.Store(false)
	defer stream.touch()

	changed := false
	for _, req := range n.remindRequests(welcome) {
		req.Group = n.cfg.Group
		req.Site = n.cfg.Site
		req.Keys = n.trust.current().GetDocument()

		ctx, cancel := context.WithTimeout(stream.ctx, n.cfg.Timeouts.Silence)
		resp, err := treev1.NewTreeServiceClient(conn).Remind(ctx, req)
		cancel()
		// The parent has an older agent without Remind, so the stream continues without these calls.
		if status.Code(err) == codes.Unimplemented {
			return nil
		}
		if err != nil {
			// Without a pause, the next stream would follow at once.
			pause(stream.ctx, n.cfg.Timeouts.Stream)
			return err
		}

		changed = changed || resp.GetChanged()
		a.mu.Lock()
		a.offered.accessVersion = resp.GetAccessVersion()
		a.offered.purged = append(a.offered.purged, resp.GetPurged()...)
		a.mu.Unlock()
	}

	// If the parent's catalog has changed, the earlier responses and the messages that are waiting on the
	// stream are out of date. errAttachAgain is no failure: it makes the caller open a new stream at once.
	if changed && !welcome.GetRecovering() {
		return errAttachAgain
	}
	return nil
}

// remindRequests returns the requests that carry this group's lost changes to the parent: first its access
// table, then its records, and last its final answer if the parent's restore is not finished. The records are
// split into small requests, which suit a slow link.
func (n *Node) remindRequests(welcome *treev1.Welcome) (requests []*treev1.RemindRequest) {
	snap := n.Catalog()
	table := snap.Access()
	wasRestored := len(welcome.GetAncestors()) > 0
	if table != nil && wasRestored && table.GetEpoch() != welcome.GetPosition().GetEpoch() {
		requests = append(requests, &treev1.RemindRequest{Access: table})
	}

	relation, commonRevision := relateEpochs(snap, welcome)
	// The records of a rival are returned only while the parent's restore is not finished.
	if relation == ancestorEpoch || (relation == rivalEpoch && welcome.GetRecovering()) {
		for _, batch := range lost.InOrder(snap, lostRecords(snap, commonRevision, welcome)) {
			requests = append(requests, n.splitIntoRemindRequests(batch)...)
		}
	}

	if welcome.GetRecovering() {
		requests = append(requests, &treev1.RemindRequest{Answer: n.finalRemindAnswer(snap, welcome, relation)})
	}
	return requests
}

// epochRelation says how the epoch of this group relates to that of its parent.
type epochRelation int

const (
	// sameOrUnrelatedEpoch means that the two epochs are equal, or have no common history.
	sameOrUnrelatedEpoch epochRelation = iota
	// ancestorEpoch means that the group's epoch is an ancestor of the parent's.
	ancestorEpoch
	// rivalEpoch means that the group's epoch comes from a rival: another restore of the same headquarters.
	rivalEpoch
)

// relateEpochs compares this group's epoch with the one in the parent's welcome. For an ancestor or a rival, it
// also returns the last revision that the two have in common.
func relateEpochs(snap *catalog.Snapshot, welcome *treev1.Welcome) (_ epochRelation, commonRevision uint64) {
	own := recovery.HistoryOf(snap)
	offered := recovery.History{Epoch: welcome.GetPosition().GetEpoch(), Ancestors: welcome.GetAncestors()}
	commonRevision, haveCommonHistory := offered.CommonRevision(own)
	switch {
	case !haveCommonHistory || own.Epoch == offered.Epoch:
		return sameOrUnrelatedEpoch, 0
	case ancestorOf(offered.Ancestors, own.Epoch) != nil:
		return ancestorEpoch, commonRevision
	default:
		return rivalEpoch, commonRevision
	}
}

// finalRemindAnswer returns the answer with which this group ends its calls to a parent whose restore is not
// finished.
func (n *Node) finalRemindAnswer(
	snap *catalog.Snapshot, welcome *treev1.Welcome, relation epochRelation,
) *treev1.RecoveryAnswer {
	answer := &treev1.RecoveryAnswer{Freeze: freezeOf(snap, welcome.GetGroup()), Budgets: snap.Budgets()}
	switch {
	case relation == rivalEpoch:
		answer.Rival = recovery.HistoryOf(snap).Epoch
	case relation == ancestorEpoch && isRivalTable(snap.Access(), welcome.GetAncestors()):
		// The group has begun to follow a rival, whose access table arrives before its records.
		answer.Rival = snap.Access().GetEpoch()
	}
	// The succession counts the finished restores that have led to the headquarters that this group follows.
	// Without signatures, only the revision shows it.
	if relation != sameOrUnrelatedEpoch {
		answer.Succession = recovery.SuccessionOf(snap.Position().GetRevision())
	}
	if _, newest := n.trust.keysAndNewest(); newest != nil {
		answer.Succession = max(answer.Succession, newest.Succession)
	}
	return answer
}

// isRivalTable reports whether an access table comes from a restore that is not among the parent's ancestors.
func isRivalTable(table *catalogv1.Access, ancestors []*catalogv1.Ancestor) bool {
	wasRestored := len(table.GetOrigins()) > 0
	return wasRestored && ancestorOf(ancestors, table.GetEpoch()) == nil
}

// splitIntoRemindRequests distributes records over small requests, and keeps their order.
func (n *Node) splitIntoRemindRequests(records []*catalogv1.Record) (requests []*treev1.RemindRequest) {
	for len(records) > 0 {
		count := 0
		// tryAdd counts a record towards the size of this request, if it still fits. The first one always does.
		tryAdd := n.newMessageSizeCheck(initialSizeDivisor)
		for count < len(records) && tryAdd(records[count]) {
			count++
		}
		requests = append(requests, &treev1.RemindRequest{Records: records[:count]})
		records = records[count:]
	}
	return requests
}

// lostRecords returns the records that this group sends to the parent with Remind. commonRevision is the last
// revision that the two have in common. The result has the purges after it, and the other records after it, or only
// those of them that may prove a purge.
func lostRecords(snap *catalog.Snapshot, commonRevision uint64, welcome *treev1.Welcome) (records []*catalogv1.Record) {
	hasPurge := repositoriesWithPurges(snap)
	needsAll := needsAllLostRecords(snap, welcome)
	for rec := range snap.Since(commonRevision) {
		// A tag that was deleted or has moved may still have a purged image in the backup.
		hadOtherImage := rec.GetDeleted() || len(rec.GetHistory()) > 0
		mayProvePurge := hasPurge[rec.GetRepository()] && hadOtherImage
		if needsAll || catalog.IsPurge(rec) || mayProvePurge {
			records = append(records, rec)
		}
	}

	// An adopted catalog lacks the names of the other groups in its staged images.
	if isRestoringAdoptedCatalog(welcome) {
		for rec := range snap.Records() {
			if rec.GetRevision() <= commonRevision && lost.NamesGroups(rec) {
				records = append(records, rec)
			}
		}
	}
	return records
}

// needsAllLostRecords reports whether the parent gets all lost records. That is so while its restore is not
// finished. A restored headquarters also gets them until this group has accepted its epoch.
func needsAllLostRecords(snap *catalog.Snapshot, welcome *treev1.Welcome) bool {
	if welcome.GetRecovering() {
		return true
	}
	isRestoredHeadquarters := welcome.GetTrust() != nil // no other parent sets Trust
	return isRestoredHeadquarters && snap.Accepted() != welcome.GetPosition().GetEpoch()
}

// isRestoringAdoptedCatalog reports whether the parent has an unfinished restore that started from an adopted
// catalog, which was copied from a group below and not from a backup.
func isRestoringAdoptedCatalog(welcome *treev1.Welcome) bool {
	if !welcome.GetRecovering() {
		return false
	}
	// A parent that sets Recovering was restored, so it is expected to send at least one ancestor.
	ancestors := welcome.GetAncestors()
	return ancestors[len(ancestors)-1].GetAdopted()
}

func repositoriesWithPurges(snap *catalog.Snapshot) map[string]bool {
	repositories := map[string]bool{}
	// Marked skips the ordinary records, which can't be purges.
	for rec := range snap.Marked() {
		if catalog.IsPurge(rec) {
			repositories[rec.GetRepository()] = true
		}
	}
	return repositories
}

// Remind implements the tree service. It handles the lost changes that a child returns after a restore.
// Headquarters repeats the settings, revocations and purges at once. It collects the other records until the
// restore is finished, and decides on later ones immediately. A member that is not the leader relays the call.
func (s *service) Remind(ctx context.Context, req *treev1.RemindRequest) (*treev1.RemindResponse, error) {
	n := s.node
	validText := message.ValidText(
		req.GetGroup(), req.GetSite(), req.GetSuccessorAddress(), req.GetAnswer().GetRival(),
	)
	if len(req.GetRecords()) > maxSendRecords || !validText {
		return nil, toStatus(message.Errorf("a malformed reminder of %d records", len(req.GetRecords())))
	}

	l := n.leadership.Load()
	if l == nil {
		ctx, leader, err := n.relayToLeader(ctx, n.cfg.Dial, req.GetGroup(), req.GetSite())
		if err != nil {
			return nil, toStatus(err)
		}
		return leader.Remind(ctx, req)
	}
	if err := n.authorizeChild(ctx, req.GetGroup(), req.GetSite()); err != nil {
		return nil, toStatus(err)
	}

	// While a restore is being written, its saved revocations would replace the newer ones from the child. So
	// make the child attach again, and repeat the call then.
	if l.activeRestores.Load() > 0 {
		return nil, toStatus(errAttachAgain)
	}

	// A child also uses this call to prove to a former headquarters that it has been replaced.
	if req.GetSuccessor() != nil {
		if err := l.noteSuccessor(ctx, req.GetSuccessor(), req.GetSuccessorAddress()); err != nil {
			return nil, toStatus(err)
		}
		return &treev1.RemindResponse{}, nil
	}

	// Bring the signing keys up to date. The child may have a newer list of them than the backup.
	n.trust.renew(n.Catalog())
	call := &remindCall{
		leader: l,
		req:    req,
		resp:   &treev1.RemindResponse{},
		keys:   n.trust.newerKeys(req.GetKeys()),
	}
	if err := call.takeLostChanges(ctx); err != nil {
		return nil, toStatus(err)
	}

	// Only headquarters reports the version of its access table. Another parent may still have the table of the
	// old epoch.
	if n.cfg.isHeadquarters() {
		call.resp.AccessVersion = n.Catalog().Access().GetVersion()
	}
	return call.resp, nil
}

// remindCall is the state of one call of Remind at the leader.
type remindCall struct {
	leader *leadership
	req    *treev1.RemindRequest
	resp   *treev1.RemindResponse
	// keys are the signing keys with which the request is verified.
	keys *trust.Document
}

// takeLostChanges handles each kind of lost change in the request.
func (r *remindCall) takeLostChanges(ctx context.Context) error {
	if err := r.takeSettings(ctx); err != nil {
		return err
	}
	if err := r.takeRevocations(ctx); err != nil {
		return err
	}

	verified := r.verifiedRecords()
	if err := r.takePurges(ctx, verified); err != nil {
		return err
	}
	if err := r.holdRepositories(ctx); err != nil {
		return err
	}

	snap := r.leader.node.Catalog()
	if recovery.IsPending(snap.Recovery()) {
		// Collect the records until the restore is finished.
		r.leader.answersFor(snap).add(snap, r.req, verified)
		return nil
	}
	return r.takeLateRecords(ctx, verified)
}

// verifiedRecords returns the records of the request whose signature is valid for the child.
func (r *remindCall) verifiedRecords() (verified []*catalogv1.Record) {
	var lastErr error
	for _, rec := range r.req.GetRecords() {
		if err := r.verifyRecord(rec); err != nil {
			lastErr = err
			continue
		}
		verified = append(verified, rec)
	}

	if lastErr != nil {
		r.logSkipped("records and purges", lastErr)
	}
	return verified
}

// verifyRecord returns an error if the signature of a record is not valid for the child.
func (r *remindCall) verifyRecord(rec *catalogv1.Record) error {
	n := r.leader.node
	child := r.req.GetGroup()
	if err := r.keys.VerifyRecord(rec, child, n.cfg.Env.Now()); err != nil {
		return err
	}
	if !lost.NamesGroups(rec) {
		return nil
	}

	// A signature is checked for one group at a time. So a record that gives staged images to named groups must
	// also be valid for each group below the child.
	var firstErr error
	for g := range n.Catalog().Groups() {
		if !grouppath.Below(g.GetPath(), child) {
			continue
		}
		if err := r.keys.VerifyRecord(rec, g.GetPath(), n.cfg.Env.Now()); firstErr == nil {
			firstErr = err
		}
	}
	return firstErr
}

// takeLateRecords takes back the records of a child that answers after the restore was finished. It does
// nothing unless a finished restore has led to this catalog.
func (r *remindCall) takeLateRecords(ctx context.Context, verified []*catalogv1.Record) error {
	n := r.leader.node
	if len(verified) == 0 {
		return nil
	}
	if finishedRestores := successionOf(n.Catalog()); finishedRestores == 0 {
		return nil
	}

	// The answers of two children may concern the same tag, so they are handled one at a time.
	if err := r.leader.restoreLock.Lock(ctx); err != nil {
		return err
	}
	defer r.leader.restoreLock.Unlock()

	snap := n.Catalog()
	takenBack := r.leader.answersFor(snap).decideLate(snap, r.req.GetGroup(), verified, r.knownTree(snap))
	return r.leader.takeBack(ctx, leaderActor, takeBackChanges(takenBack))
}

// knownTree returns what headquarters knows about its groups when a child answers late.
func (r *remindCall) knownTree(snap *catalog.Snapshot) lost.Tree {
	n := r.leader.node
	tree := lost.Tree{Headquarters: n.cfg.Group, Groups: n.expectedGroups(snap)}

	// A child that has given its answer to an earlier leader has followed since, and reports the new epoch.
	healthView := n.Health()
	for _, child := range r.leader.answersFor(snap).missingGroups(tree.Groups, n.cfg.Group) {
		hasFollowed := healthView.Group(child).GetPosition().GetEpoch() == snap.Position().GetEpoch()
		if child != r.req.GetGroup() && !hasFollowed {
			tree.Absent = append(tree.Absent, child)
		}
	}
	return tree
}

// holdRepositories makes pushes wait in the repositories whose policy may have been lost in the restore.
// Otherwise a push that the policy would have staged would be published at once. It does nothing unless this
// group is a restored headquarters.
func (r *remindCall) holdRepositories(ctx context.Context) error {
	snap := r.leader.node.Catalog()
	// Only the catalog of headquarters counts as founded.
	if !snap.Founded() || snap.Recovery() == nil {
		return nil
	}

	// Records that could not be verified count too, because at worst pushes wait for a person.
	return r.leader.changeRecovery(ctx, leaderActor, func(state *catalogv1.Recovery) {
		for _, rec := range r.req.GetRecords() {
			if catalog.RefOf(rec).Validate() != nil {
				continue
			}
			if catalog.MayHave(snap.Access(), r.req.GetGroup(), rec.GetRepository()) {
				holdRepository(state, snap, rec)
			}
		}
	})
}

// takePurges repeats the purges that the verified records prove and the catalog lacks. It then lists in the
// response which of the child's purged images are purged here too.
func (r *remindCall) takePurges(ctx context.Context, verified []*catalogv1.Record) error {
	n := r.leader.node
	for _, rec := range verified {
		purge, actor := r.leader.answersFor(n.Catalog()).purgeFor(n.Catalog(), rec)
		if purge == nil {
			continue
		}
		change := &catalogv1.Change{Kind: &catalogv1.Change_Unpublish{Unpublish: purge}}
		if err := r.repeatDecision(ctx, "the purge of "+catalog.RefOf(rec).String(), actor, change); err != nil {
			return err
		}
	}

	for _, rec := range verified {
		if image := purgedImage(n.Catalog(), rec); image != "" {
			r.resp.Purged = append(r.resp.Purged, image)
		}
	}
	return nil
}

// repeatDecision proposes a lost change again, in the name of actor. what describes the change for the log. It
// does nothing below headquarters. A refusal is only logged, because it must not keep the child from
// attaching.
func (r *remindCall) repeatDecision(ctx context.Context, what, actor string, change *catalogv1.Change) error {
	if !r.leader.node.cfg.isHeadquarters() {
		return nil
	}

	results, err := r.leader.propose(ctx, actor, []*catalogv1.Change{change})
	switch {
	case isRefusal(err):
		r.logSkipped(what, err)
	case err != nil:
		return err
	case errors.Is(results[0].Err, catalog.ErrConflict):
		// Another child has returned the same change at the same time. Make this child attach again, so that its
		// changes are compared with the new catalog.
		return errAttachAgain
	case results[0].Err != nil:
		r.logSkipped(what, results[0].Err)
	default:
		r.resp.Changed = true
		r.leader.node.log.Info("took over a decision that the restored catalog lacked",
			"child", r.req.GetGroup(), "reason", what)
	}
	return nil
}

// logSkipped warns that some lost changes are not taken back. what describes them.
func (r *remindCall) logSkipped(what string, err error) {
	r.leader.node.log.Warn("decisions since the backup are not taken over; repeat them at headquarters",
		"child", r.req.GetGroup(), "reason", what, "error", err)
}

// purgedImage returns the image of a record as REPOSITORY@DIGEST, if the record is the purge of a pin and the
// image is also purged in snap. Otherwise it returns "".
func purgedImage(snap *catalog.Snapshot, rec *catalogv1.Record) string {
	digest := catalog.PinnedDigest(rec.GetTag())
	if catalog.Purges(rec, digest) && snap.Purged(rec.GetRepository(), digest) {
		return rec.GetRepository() + "@" + digest
	}
	return ""
}
