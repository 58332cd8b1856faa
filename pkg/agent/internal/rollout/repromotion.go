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
// The advice is to repeat the rollout that made the release, unless one of its other images was rolled back.
//
// fullRecord is the record with all its releases, and must have at least one. hq is the path of headquarters.
func AdviseRepromotion(snap *catalog.Snapshot, fullRecord *catalogv1.Record, hq string) causes.Advice {
	releases := fullRecord.GetReleases()
	newest := releases[len(releases)-1]
	ownArgument, _ := promotionArgument(fullRecord, newest.GetRollout(), hq)

	r, err := snap.FindRollout(newest.GetRollout())
	if err != nil || r == nil {
		// The catalog no longer has the rollout, so only this record can be promoted again.
		return causes.Advice{Fix: causes.Promote(ownArgument), Promotes: true}
	}

	// The record's own image is not checked here, because causes.HeldFor does that.
	if isOtherImageRolledBack(snap, r, newest.GetTarget().GetDigest()) {
		return causes.Advice{Fix: causes.PromoteAFix()}
	}
	return causes.Advice{Fix: howToRepeat(snap, r, newest.GetRollout(), ownArgument, hq), Promotes: true}
}

// isOtherImageRolledBack reports whether any image of a rollout, other than ownDigest, was rolled back.
func isOtherImageRolledBack(snap *catalog.Snapshot, r *catalogv1.Rollout, ownDigest string) bool {
	for _, item := range r.GetItems() {
		digest := item.GetTarget().GetDigest()
		if digest != ownDigest && snap.RolledBack(digest) != nil {
			return true
		}
	}
	return false
}

// howToRepeat says how to repeat a rollout with its plan and its refs. If it can't spell out the command, it
// names only ownArgument, and says where to look up the rest.
func howToRepeat(snap *catalog.Snapshot, r *catalogv1.Rollout, rolloutID, ownArgument, hq string) *sentence.Sentence {
	arguments, anyChanged := repeatableRefs(snap, r, rolloutID, hq)

	// A release file applies all its refs, so it can be used only if none of them has changed.
	releaseFile := r.GetRelease()
	if releaseFile != nil && !anyChanged {
		return sentence.New("fix-release-again", "run fanoutctl release apply -f FILE --again, with the file of %s %s",
			releaseFile.GetName(), releaseFile.GetVersion())
	}

	// A named plan that the catalog does not store came from a file: the release file, or else one of its own.
	planName := r.GetPlan().GetName()
	isPlanStored := snap.Plan(planName) != nil
	isPlanFromFile := planName != "" && !isPlanStored
	isPlanInReleaseFile := isPlanFromFile && releaseFile != nil
	switch {
	case len(arguments) > maxRefsInCommand, isPlanInReleaseFile:
		return sentence.New("fix-promote-again",
			"promote %s again, with the plan and the other refs that fanoutctl rollout show %s lists", ownArgument, rolloutID)
	case isPlanFromFile:
		return sentence.New("fix-promote-with-plan", "run fanoutctl promote %s --plan FILE, with the file of plan %s",
			strings.Join(arguments, " "), planName)
	case isPlanStored:
		arguments = append(arguments, "--plan", planName)
	}
	return causes.Promote(strings.Join(arguments, " "))
}

// repeatableRefs returns the arguments for "fanoutctl promote" that name those refs of a rollout whose last
// promotion is still that rollout's. anyChanged is true if some ref has changed since the rollout.
func repeatableRefs(
	snap *catalog.Snapshot, r *catalogv1.Rollout, rolloutID, hq string,
) (arguments []string, anyChanged bool) {
	for _, item := range r.GetItems() {
		rec, _ := snap.Get(catalog.Ref{Repository: item.GetRepository(), Tag: item.GetTag()})
		argument, isByRollout := promotionArgument(rec, rolloutID, hq)
		switch {
		case isByRollout:
			arguments = append(arguments, argument)
		case len(rec.GetReleases()) == 0 && catalog.TagDigest(rec) == item.GetTarget().GetDigest():
			// The rollout's image has become the base of the record, for all groups. That is no change.
		default:
			anyChanged = true
		}
	}
	return arguments, anyChanged
}

// promotionArgument returns the argument for "fanoutctl promote" that names the last promoted image of a
// record. isByRollout is true if the rollout with the given ID made that promotion.
//
// The tag alone names the image that headquarters serves. If the promoted image is another one, the argument
// includes its digest. That happens after a push, or if the image was promoted from another tag.
func promotionArgument(rec *catalogv1.Record, rolloutID, hq string) (argument string, isByRollout bool) {
	for _, rel := range slices.Backward(rec.GetReleases()) {
		if rel.GetRollout() == "" {
			continue // This is a push that waits for a promotion.
		}

		argument = catalog.RefOf(rec).String()
		if digest := rel.GetTarget().GetDigest(); digest != "" && digest != catalog.ShownBy(rec, hq) {
			argument += "@" + digest
		}
		return argument, rel.GetRollout() == rolloutID
	}
	return "", false
}
