package rollout

import (
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// maxRefsInCommand is the maximum number of refs in a suggested command.
const maxRefsInCommand = 8

// AdviseRepromotion returns advice on how to bring the newest release of a record to groups that did not get
// it. A record has a base image, and its releases are entries that give some groups another image.
//
// The advice is to repeat the rollout, with its plan and its other refs. It leaves out the refs that other rollouts
// have changed since. It takes the first of these forms that is possible:
//
//   - Apply the release file again, if the rollout came from one and no ref has changed.
//   - Run a "fanoutctl promote" command that is spelled out.
//   - Look up the plan and the refs, if the command would be too long or the plan is in the release file.
//
// fullRecord is the record with all its releases, and must have at least one. hq is the path of headquarters.
func AdviseRepromotion(snap *catalog.Snapshot, fullRecord *catalogv1.Record, hq string) causes.Advice {
	promote := func(fix *sentence.Sentence) causes.Advice { return causes.Advice{Fix: fix, Promotes: true} }
	newestRelease := fullRecord.GetReleases()[len(fullRecord.GetReleases())-1]
	id := newestRelease.GetRollout()
	ownRef, _ := promotionArgument(fullRecord, id, hq)
	r, err := snap.FindRollout(id)
	if err != nil || r == nil {
		// The catalog no longer has the rollout.
		return promote(causes.Promote(ownRef))
	}

	// If another image of the rollout was rolled back, advise a fix instead of a repetition. For the record's
	// own image, causes.HeldFor does the same check.
	newest := newestRelease.GetTarget().GetDigest()
	isOtherRolledBack := func(it *catalogv1.RolloutItem) bool {
		digest := it.GetTarget().GetDigest()
		return digest != newest && snap.RolledBack(digest) != nil
	}
	if slices.ContainsFunc(r.GetItems(), isOtherRolledBack) {
		return causes.Advice{Fix: causes.PromoteAFix()}
	}

	var refs []string
	allUnchanged := true
	for _, it := range r.GetItems() {
		rec, _ := snap.Get(catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()})
		ref, isLatest := promotionArgument(rec, id, hq)
		if isLatest {
			refs = append(refs, ref)
		}
		// Once the result of a rollout is final, its image may have become the base, and the record has no
		// releases. Such a ref counts as unchanged, too.
		isBase := len(rec.GetReleases()) == 0 && catalog.TagDigest(rec) == it.GetTarget().GetDigest()
		if !isLatest && !isBase {
			allUnchanged = false
		}
	}

	planName := r.GetPlan().GetName()
	file := r.GetRelease()
	if file != nil && allUnchanged {
		return promote(sentence.New("fix-release-again", "run fanoutctl release apply -f FILE --again, with the file of %s %s",
			file.GetName(), file.GetVersion()))
	}

	isPlanStored := snap.Plan(planName) != nil
	isPlanInFile := planName != "" && !isPlanStored
	isPlanInReleaseFile := isPlanInFile && file != nil
	if len(refs) > maxRefsInCommand || isPlanInReleaseFile {
		return promote(sentence.New("fix-promote-again",
			"promote %s again, with the plan and the other refs that fanoutctl rollout show %s lists", ownRef, id))
	}
	if isPlanInFile {
		return promote(sentence.New("fix-promote-with-plan", "run fanoutctl promote %s --plan FILE, with the file of plan %s",
			strings.Join(refs, " "), planName))
	}

	if isPlanStored {
		refs = append(refs, "--plan", planName)
	}
	return promote(causes.Promote(strings.Join(refs, " ")))
}

// promotionArgument returns the argument for "fanoutctl promote" that names the last promoted image of a
// record. isLatest is true if the rollout with the given ID made that promotion.
//
// The tag alone names the image that headquarters serves. If the promoted image is another one, the argument
// includes its digest. That happens after a push, or if the image was promoted from another tag.
func promotionArgument(rec *catalogv1.Record, rolloutID, hq string) (ref string, isLatest bool) {
	for _, rel := range slices.Backward(rec.GetReleases()) {
		if rel.GetRollout() == "" {
			continue // This is a push that waits for a promotion.
		}

		ref = catalog.RefOf(rec).String()
		if digest := rel.GetTarget().GetDigest(); digest != "" && digest != catalog.ShownBy(rec, hq) {
			ref += "@" + digest
		}
		return ref, rel.GetRollout() == rolloutID
	}
	return "", false
}
