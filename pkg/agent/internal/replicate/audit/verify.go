package audit

import (
	"cmp"
	"context"
	"maps"
	"time"

	"golang.org/x/time/rate"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// repairPollInterval is the time between two checks of the progress of a repair.
const repairPollInterval = 250 * time.Millisecond

const (
	// verifyRate is the maximum number of bytes per second that a deep verification reads from the registry.
	verifyRate = 128 << 20
	// progressInterval is how often a verification reports its progress. It is much shorter than the silence
	// after which fanoutctl gives up.
	progressInterval = 2 * time.Second
	// repairAttempts is how often the repair of a ref may fail before the verification reports it. The agent
	// keeps trying after that.
	repairAttempts = 2
	// maxRepairRounds limits how often a verification repairs the defects that it has found, and checks again.
	maxRepairRounds = 3
	// maxUnreadable is how many refs in a row may be unreadable before the verification stops.
	maxUnreadable = 20
)

// verification is the state of one call of Auditor.Verify. It has three steps:
//
//  1. checkAll finds the defects.
//  2. If the request asks for a repair, repairInRounds has their refs delivered again, and checks them once more.
//  3. report sends what still differs.
//
// A defect is one thing that is wrong with a ref, such as a missing tag or a damaged blob. The client gets it
// as a difference.
type verification struct {
	auditor *Auditor
	req     *adminv1.VerifyRequest
	// actor is the name of the user who requested the verification.
	actor string
	send  func(*adminv1.VerifyResponse) error
	snap  *catalog.Snapshot

	checker    *checker
	totalRefs  uint64    // the number of refs to check
	progressAt time.Time // when the progress was last sent

	// mismatches contains the results of the refs that have defects, or whose tag differs on purpose.
	mismatches map[catalog.Ref]refResult
	// heldDefects contains the defects of held content, which are images that only a hold tag protects.
	heldDefects map[catalog.Ref][]local.Defect
	// siteDefects are the defects that concern the whole site, such as a registry that does not answer.
	siteDefects []local.Defect

	// repaired is the number of refs that were repaired.
	repaired uint64
	// blockers explains, by digest, why content can't be repaired automatically.
	blockers map[string]string
}

// defectKey identifies a defect across the rounds of a repair.
type defectKey struct {
	ref, kind, digest string
}

// Verify compares this site's registry with its catalog on behalf of the user actor, and repairs the
// differences if req asks for that. It calls send with the progress and with each difference. The last message
// is a VerifyDone.
func (x *Auditor) Verify(
	ctx context.Context, req *adminv1.VerifyRequest, actor string, send func(*adminv1.VerifyResponse) error,
) error {
	v := &verification{
		auditor:     x,
		req:         req,
		actor:       actor,
		snap:        x.Desired.Catalog(),
		mismatches:  map[catalog.Ref]refResult{},
		heldDefects: map[catalog.Ref][]local.Defect{},
		blockers:    map[string]string{},
	}
	v.send = func(m *adminv1.VerifyResponse) error {
		m.Site = x.Config.Site
		m.Group = x.Config.Group
		return send(m)
	}
	v.checker = x.newChecker(req.GetDeep(), rate.NewLimiter(verifyRate, MinBurst))

	for range v.desiredRecords() {
		v.totalRefs++
	}
	if x.Registry == nil {
		return v.report() // A witness has only a catalog.
	}

	if err := v.checkAll(ctx); err != nil {
		return err
	}

	if !req.GetRepair() {
		// The refs that have lost content are only marked as failed.
		if err := x.recordLosses(v.defects()); err != nil {
			x.Logger.Warn("storing what verify has found failed", "error", err)
		}
		return v.report()
	}

	if err := v.repairInRounds(ctx); err != nil {
		return err
	}
	return v.report()
}

// repairInRounds repeats the repair as long as new defects appear. A damaged tag or manifest can hide more damage
// under it, which appears only after its repair.
func (v *verification) repairInRounds(ctx context.Context) error {
	// Give each blob that was found damaged earlier one more attempt.
	v.auditor.Registry.RetrySuspects()

	attempted := map[defectKey]bool{}
	for range maxRepairRounds {
		if anyNew := v.recordNewDefects(attempted); !anyNew {
			break
		}
		if err := v.repair(ctx); err != nil {
			return err
		}
	}
	return nil
}

// desiredRecords yields the records that this site's registry should have. It leaves out the tags that the
// group does not keep, and the repositories that the patterns in req.Within exclude.
func (v *verification) desiredRecords() func(func(*catalogv1.Record) bool) {
	return func(yield func(*catalogv1.Record) bool) {
		// kept is the set of tags that this group fetches under subscribe.keep and subscribe.tags.
		newest := v.snap.Newest(v.snap.Keep())
		kept := newest.For(v.auditor.Config.Group).Under(v.snap.KeepRule())
		for rec := range recordsInView(v.snap, WholeCatalog(), v.req.GetWithin()) {
			ref := catalog.RefOf(rec)
			isDesired := kept.Has(ref) && !desired.IsBuildBelowHeadquarters(v.auditor.Config.Group, ref)
			if isDesired && !yield(rec) {
				return
			}
		}
	}
}

// recordNewDefects adds the current defects to seen, and reports whether at least one of them is new.
func (v *verification) recordNewDefects(seen map[defectKey]bool) (anyNew bool) {
	before := len(seen)
	for _, d := range v.defects() {
		seen[defectKey{ref: d.Ref.String(), kind: d.Kind, digest: d.Digest}] = true
	}
	return len(seen) > before
}

// defects returns the defects of all refs and of held content.
func (v *verification) defects() (all []local.Defect) {
	for _, result := range v.mismatches {
		all = append(all, result.defects...)
	}
	for _, defects := range v.heldDefects {
		all = append(all, defects...)
	}
	return all
}

// checkAll checks every ref, and then the held content. It stops early if the registry seems to be down.
func (v *verification) checkAll(ctx context.Context) error {
	if err := v.auditor.Registry.Ping(ctx); err != nil {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		wholeSite := catalog.Ref{}
		v.siteDefects = append(v.siteDefects,
			defectOf(wholeSite, false /* isManifest */, "" /* digest */, v.auditor.unreadableDamage(err), "" /* note */))
		return nil
	}

	unreadableInARow := 0
	for rec := range v.desiredRecords() {
		result, err := v.checkRef(ctx, rec)
		if err != nil {
			return err
		}

		if result.isUnreadable() {
			unreadableInARow++
		} else {
			unreadableInARow = 0
		}
		if len(result.defects) > 0 || result.differsOnPurpose {
			v.mismatches[catalog.RefOf(rec)] = result
		}

		// Stop if the registry seems to be down. The embedded registry can't be down: its unreadable refs are
		// damaged files, so the check continues.
		if unreadableInARow == maxUnreadable && v.auditor.Registry.Embedded == nil {
			v.siteDefects = append(v.siteDefects, local.Defect{
				Kind:   local.KindUnreadable,
				Reason: "stopped, because the registry answers no requests",
			})
			return nil
		}

		if err := v.sendProgress(false /* repairing */, uint64(v.checker.counts.refs.Load()), v.totalRefs); err != nil {
			return err
		}
	}
	return v.checkHeld(ctx)
}

// isUnreadable reports whether the only defect of a ref is that the registry failed to return it, for a reason
// other than a rule that forbids its pull.
func (r refResult) isUnreadable() bool {
	return len(r.defects) == 1 && r.defects[0].Kind == local.KindUnreadable && !r.defects[0].Forbidden
}

// checkHeld checks the held content of the repositories that the request selects, and adds its defects to
// v.heldDefects. It does nothing if the request is for tags only.
func (v *verification) checkHeld(ctx context.Context) error {
	if v.req.GetTagsOnly() {
		return nil
	}

	all, err := v.auditor.listHeld(v.snap)
	if err != nil {
		return err
	}

	for _, held := range all {
		if !isWithinAll(v.req.GetWithin(), held.rec.GetRepository()) {
			continue
		}
		defects, err := v.checker.checkHeld(ctx, held)
		if err != nil {
			return err
		}
		if ref := catalog.RefOf(held.rec); len(defects) > 0 {
			v.heldDefects[ref] = append(v.heldDefects[ref], defects...)
		}
	}
	return nil
}

// checkRef checks the tag of a record, and the other images that this site should have for it, such as a
// staged image.
func (v *verification) checkRef(ctx context.Context, record *catalogv1.Record) (refResult, error) {
	projected := v.auditor.Desired.Project(record)
	result, err := v.checkProjected(ctx, projected)
	if err != nil {
		return result, err
	}

	hasOtherImages := len(record.GetReleases()) > 0
	hasExpired := catalog.Optional(record)
	if v.req.GetTagsOnly() || !hasOtherImages || hasExpired {
		return result, nil
	}
	aheadDefects, err := v.checker.checkAhead(ctx, record, projected)
	result.defects = append(result.defects, aheadDefects...)
	return result, err
}

// checkProjected checks a tag and its image. projected is the record as it applies to this site's group.
func (v *verification) checkProjected(ctx context.Context, projected *catalogv1.Record) (refResult, error) {
	if projected.GetDeleted() {
		// This group should not have the tag, so the ref is only counted.
		v.checker.enterRepository(projected.GetRepository())
		v.checker.counts.refs.Add(1)
		return refResult{}, nil
	}

	result, err := v.checker.checkRecord(ctx, projected, v.req.GetTagsOnly())
	if err != nil {
		return result, err
	}

	// Accept the defects of an image that this site may lack. Do not do so for "fanoutctl diff", which asks for
	// tags only and must list every tag that differs.
	if !v.req.GetTagsOnly() && v.auditor.Desired.MayLack(v.auditor.Config.Site, projected) {
		result.defects = acceptExpired(result.defects)
	}
	if len(result.defects) == 1 && isTagDefect(result.defects[0]) {
		v.explainTagDefect(catalog.RefOf(projected), &result)
	}
	return result, nil
}

// isTagDefect reports whether a defect is a tag that is missing, or that points to another digest.
func isTagDefect(d local.Defect) bool {
	return d.Kind == local.KindOtherDigest || d.Kind == local.KindMissingTag
}

// explainTagDefect adjusts a result whose only defect is its tag, if the agent has a reason to leave the tag
// as it is:
//   - The tag is held, for example by a freeze. The defect is removed.
//   - Somebody has changed the tag at this site, and the settings allow that. The defect is marked as accepted.
//   - A rule of a registry forbids the pull. The defect stays, and gets that explanation.
func (v *verification) explainTagDefect(ref catalog.Ref, result *refResult) {
	pending := v.auditor.Refs.Pending(ref)
	if pending.GetDigest() != result.served {
		return // The pending state is not about the digest that the registry serves now.
	}

	switch {
	case states.Of(pending) == states.Held:
		result.defects = nil
		result.differsOnPurpose = true
	case states.Of(pending) == states.Accepted:
		result.defects[0].Accepted = true
		result.defects[0].Reason += "; " + pending.GetTrouble().GetSummary()
	case causes.IsPullRule(pending.GetTrouble()):
		result.defects[0].Reason += "; " + pending.GetTrouble().GetSummary()
	}
}

// acceptExpired returns the defects of an image that the registry need not have, marked as accepted. It
// returns nil if the tag is missing or points to another digest, because that is no difference for such an
// image.
func acceptExpired(defects []local.Defect) (out []local.Defect) {
	for _, d := range defects {
		if isTagDefect(d) {
			return nil
		}
		d.Accepted = true
		d.Reason += "; it has expired, so it is not repaired"
		out = append(out, d)
	}
	return out
}

// sendProgress reports that done of total refs have been checked or repaired. It sends at most one message in
// each progressInterval.
func (v *verification) sendProgress(repairing bool, done, total uint64) error {
	if time.Since(v.progressAt) < progressInterval {
		return nil
	}
	v.progressAt = time.Now()

	progress := &adminv1.VerifyProgress{
		Refs:      done,
		RefsTotal: total,
		Bytes:     v.checker.counts.bytes.Load(),
		Repairing: repairing,
	}
	return v.send(&adminv1.VerifyResponse{What: &adminv1.VerifyResponse_Progress{Progress: progress}})
}

// repair queues the refs with defects, so that they are delivered again. It waits for these deliveries, and then
// checks the refs again.
func (v *verification) repair(ctx context.Context) error {
	all := v.defects()
	refs := map[catalog.Ref]bool{}
	for _, d := range all {
		refs[d.Ref] = true
	}

	blockers, err := v.auditor.repair(ctx, all)
	if err != nil {
		return err
	}
	maps.Copy(v.blockers, blockers)

	if err := v.awaitRepairs(ctx, refs); err != nil {
		return err
	}
	return v.recheck(ctx)
}

// awaitRepairs waits until the repair of each ref has succeeded, or has failed repairAttempts times.
func (v *verification) awaitRepairs(ctx context.Context, refs map[catalog.Ref]bool) error {
	for {
		openRepairs := uint64(0)
		for ref := range refs {
			failures := v.auditor.Failures(queue.KeyOf(ref))
			// RepairNumber is 0 once the repair has ended.
			isOpen := v.auditor.Refs.RepairNumber(ref) > 0
			if isOpen && failures < repairAttempts {
				openRepairs++
			}
		}
		if openRepairs == 0 {
			return nil
		}

		if err := v.sendProgress(true /* repairing */, uint64(len(refs))-openRepairs, uint64(len(refs))); err != nil {
			return err
		}
		if !wait.Sleep(ctx, repairPollInterval) {
			return ctx.Err()
		}
	}
}

// recheck checks the mismatched refs and the held content again after a repair, against the current catalog.
// It counts the repaired refs, and adds to each remaining defect why its repair fails.
func (v *verification) recheck(ctx context.Context) error {
	failures := v.deliveryFailures()

	// Use a new checker, because the old one has cached the results from before the repair.
	oldChecker := v.checker
	v.checker = v.auditor.newChecker(oldChecker.deep, oldChecker.limiter)
	v.snap = v.auditor.Desired.Catalog()

	if err := v.recheckMismatches(ctx, failures); err != nil {
		return err
	}
	if err := v.recheckHeld(ctx, failures); err != nil {
		return err
	}
	v.checker.counts.mergeFirstPass(&oldChecker.counts)
	return nil
}

// deliveryFailure says why the delivery of a ref fails, and how a person can fix that. Both may be empty.
type deliveryFailure struct{ reason, fix string }

// deliveryFailures returns the failure of each pending ref, keyed by the ref as a string.
func (v *verification) deliveryFailures() map[string]deliveryFailure {
	failures := map[string]deliveryFailure{}
	allPending, _ := v.auditor.Refs.AllPending()
	for ref, pending := range allPending {
		if trouble := pending.GetTrouble(); causes.Exact(trouble) == cause.BlobDamaged {
			failures[ref] = deliveryFailure{reason: trouble.GetSummary(), fix: trouble.GetMend()}
		} else {
			failures[ref] = deliveryFailure{reason: pending.GetReason()}
		}
	}
	return failures
}

// recheckMismatches checks the refs in v.mismatches again, and keeps only those that still differ.
func (v *verification) recheckMismatches(ctx context.Context, failures map[string]deliveryFailure) error {
	oldMismatches := v.mismatches
	v.mismatches = map[catalog.Ref]refResult{}
	for rec := range v.desiredRecords() {
		ref := catalog.RefOf(rec)
		old, wasMismatch := oldMismatches[ref]
		if !wasMismatch {
			continue
		}

		result, err := v.checkRef(ctx, rec)
		if err != nil {
			return err
		}
		if len(old.defects) > 0 && len(result.defects) == 0 {
			v.repaired++
		}
		failure := failures[ref.String()]
		for i, d := range result.defects {
			result.defects[i].Reason += repairNote(failure.reason, cmp.Or(v.blockers[d.Digest], failure.fix))
		}
		if len(result.defects) > 0 || result.differsOnPurpose {
			v.mismatches[ref] = result
		}
	}
	return nil
}

// recheckHeld checks the held content again, and replaces v.heldDefects.
func (v *verification) recheckHeld(ctx context.Context, failures map[string]deliveryFailure) error {
	oldHeldDefects := v.heldDefects
	v.heldDefects = map[catalog.Ref][]local.Defect{}
	if err := v.checkHeld(ctx); err != nil {
		return err
	}

	for ref := range oldHeldDefects {
		remaining := v.heldDefects[ref]
		if len(remaining) == 0 {
			v.repaired++
		}
		failure := failures[ref.String()]
		for i := range remaining {
			remaining[i].Reason += repairNote(failure.reason, failure.fix)
		}
	}
	return nil
}

// repairNote returns the text to append to the reason of a defect that remains after a repair. It says why the
// repair fails, and how a person can fix that. Both may be empty.
func repairNote(failure, fix string) (note string) {
	if failure != "" {
		note += "; repairing it fails: " + failure
	}
	if fix != "" {
		note += "; " + fix
	}
	return note
}
