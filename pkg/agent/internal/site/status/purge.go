package status

import (
	"cmp"
	"slices"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/trust"
)

// ImageAnswer returns what a site has just answered when it was asked whether its registry has the image with a
// digest. It returns nil if the site has not answered, and an empty receipt if its agent is too old for the question.
type ImageAnswer func(digest string) *trust.Receipt

// withPurge is for a record that purges images, so that every site must remove them for good. It turns the verdict
// about the record's tag at a site into a verdict about the purge there. The site's report lists each purge, by
// the revision of its record, as done or as still open.
//
// A site counts as purged only if it reports the purge as done. That its tag is deleted is not enough, since
// an older agent treats a purge as a plain deletion.
func (v Verdict) withPurge(imageAnswer ImageAnswer) Verdict {
	if v.State.Is(states.Unknown, states.NoRegistry) {
		return v
	}
	if v.State == states.Unsubscribed {
		return v.withUnreachedPurge(imageAnswer)
	}

	if v.isTagDeleted() && slices.Contains(v.site.GetPurges().GetDone(), v.record.GetRevision()) {
		v.Purge = states.Purged
		return v
	}
	return v.withUnfinishedPurge()
}

// isTagDeleted reports whether the site has deleted the tag of a purge. The record of a purge deletes its tag, so
// that is what Delivered means here.
func (v Verdict) isTagDeleted() bool { return v.State == states.Delivered }

// withUnfinishedPurge is withPurge for a site that has not completed the purge. It explains why.
func (v Verdict) withUnfinishedPurge() Verdict {
	open := v.openPurge()
	purgeState := open.GetState()
	problem := open.GetTrouble()

	v.Purge = states.PurgeWaits
	switch {
	case purgeState == states.PurgeAwaitsGC && v.isTagDeleted():
		return v.withPurgeState(states.Delivered, purgeState,
			sentence.New("purge-awaits-gc", "the image is deleted; its layers stay until the registry's garbage collection"),
			nil /* problem */)
	case purgeState == states.PurgeKept:
		kept := sentence.New("purge-kept", "the image stays, since another tag or a pin has it")
		return v.withPurgeState(states.Accepted, purgeState, cmp.Or(causes.Summary(problem), kept), problem)
	case states.OfSite(v.site).IsSilent() && !v.isTagDeleted():
		return v // the site does not answer, and the verdict about the tag already says so
	case purgeState == states.PurgeRefused:
		return v.withPurgeState(states.Failed, purgeState, causes.Summary(problem), problem)
	case v.isAgentTooOld(open):
		tooOld := causes.PurgeUnknown(v.site.GetSite())
		return v.withPurgeState(states.Accepted, states.PurgeTooOld, causes.Summary(tooOld), tooOld)
	case problem != nil:
		return v.withPurgeState(states.Waiting, states.PurgeWaits, causes.Summary(problem), problem)
	case v.isTagDeleted():
		return v.withPurgeState(states.Waiting, states.PurgeWaits,
			sentence.New("purge-waits", "the tag is deleted, and the image is not removed yet"), nil /* problem */)
	}
	return v // the site has not even deleted the tag, and the verdict about the tag says why
}

// openPurge returns the entry for the record among the open purges of the site's report, or nil.
func (v Verdict) openPurge() *treev1.OpenPurge {
	for _, open := range v.site.GetPurges().GetOpen() {
		if open.GetRevision() == v.record.GetRevision() {
			return open
		}
	}
	return nil
}

// isAgentTooOld reports whether the site has processed the record of an unfinished purge without recognizing it
// as a purge. open is the result of openPurge.
func (v Verdict) isAgentTooOld(open *treev1.OpenPurge) bool {
	report := v.site.GetPurges()
	revision := v.record.GetRevision()
	if report == nil && v.site.GetRevision() >= revision {
		return true // the agent reports no purges at all
	}

	// The agent reports other purges, but has treated this one as a plain deletion.
	isListed := open.GetState() != ""
	return v.isTagDeleted() && !isListed && report.GetRevision() >= revision
}

// withUnreachedPurge is like withPurge, for a site that gets no records of the repository, so that the purge
// does not reach it. Such a site matters for the purge only if it may still have a purged image from earlier. Its
// report shows the leftover tags, which are tags that its group no longer wants. Its registry must rule out the rest.
func (v Verdict) withUnreachedPurge(imageAnswer ImageAnswer) Verdict {
	if v.Leftover == LeftoverUnreported {
		return v.withPurgeState(states.Waiting, states.PurgeWaits, sentence.New("leftover-unreported",
			"the site does not get the repository, but has not reported yet whether it still has tags of it"), nil /* problem */)
	}

	isPurged := func(t *treev1.LeftoverTag) bool { return catalog.Purges(v.record, t.GetDigest()) }
	state, tag := searchLeftovers(v.site.GetLeftovers(), v.record.GetRepository(), isPurged)
	if state == NoLeftover {
		return v.withImageAnswers(imageAnswer)
	}

	// tag is nil if the site has more leftovers than it lists. The digest and the tag's name are then empty.
	v.Digest = tag.GetDigest()
	problem := droppedProblem(v.site.GetGroup(), v.record, tag.GetTag(), v.Digest)
	return v.withPurgeState(states.Failed, states.PurgeRefused, nil /* reason */, problem)
}

// ImagesToAskFor returns the digests of the purged images that the site's registry may have without reporting them.
// The verdict must be made without Report.ImageAnswer.
func (v Verdict) ImagesToAskFor() []string {
	if v.State != states.Unsubscribed || !v.MayHaveUnreported {
		return nil
	}
	return v.record.GetLifecycle().GetPurged()
}

// withImageAnswers is withUnreachedPurge for a site that reports no purged image. The verdict stays as it is only if
// the registry has denied each image that it may have.
func (v Verdict) withImageAnswers(imageAnswer ImageAnswer) Verdict {
	if imageAnswer == nil {
		return v
	}

	site := v.site.GetSite()
	result := v
	for _, digest := range v.ImagesToAskFor() {
		answer := imageAnswer(digest)
		switch {
		case answer != nil && *answer == trust.Receipt{}:
			tooOld := causes.New(cause.OlderVersion,
				sentence.New("image-unasked", "the site has had the repository, and its agent is too old to look for the image"),
				causes.Upgrade(site))
			return v.withPurgeState(states.Accepted, states.PurgeTooOld, nil /* reason */, tooOld)
		case answer == nil || !answer.Asked:
			unanswered := sentence.New("image-unanswered",
				"the site has had the repository, and has not answered whether its registry still has the image")
			result = v.withPurgeState(states.Waiting, states.PurgeWaits, unanswered, nil /* problem */)
		case answer.Shown != "":
			v.Digest = digest
			return v.withPurgeState(states.Failed, states.PurgeRefused, nil /* reason */, v.leftImageProblem())
		}
	}
	return result
}

// leftImageProblem describes the purged image v.Digest, which the registry of a site has from earlier.
func (v Verdict) leftImageProblem() *treev1.Trouble {
	summary := sentence.Join(
		sentence.New("leftover-image", "the site's registry still has %s", digests.Short(v.Digest)),
		sentence.New("leftover-dropped", "%s no longer gets %s", v.site.GetGroup(), v.record.GetRepository()))
	return causes.New(cause.Unsubscribed, summary, fixUnreachedPurge())
}

// withPurgeState returns the verdict with the cause Purging, the given states of the ref and of the purge, and
// an explanation. reason and problem may be nil.
func (v Verdict) withPurgeState(
	state states.Ref, purge string, reason *sentence.Sentence, problem *treev1.Trouble,
) Verdict {
	v.State = state
	v.Cause = Purging
	v.Purge = purge
	v.reason = reason
	v.problem = problem
	return v
}
