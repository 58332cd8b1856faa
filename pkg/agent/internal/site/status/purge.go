package status

import (
	"cmp"
	"slices"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// withPurge is for a record that purges images. It turns the verdict about the record's tag at a site into a
// verdict about the purge there. The site's report lists each purge, by the revision of its record, as done or
// as still open.
//
// A site counts as purged only if it reports the purge as done. That its tag is deleted is not enough, since
// an older agent treats a purge as a plain deletion.
func (v Verdict) withPurge() Verdict {
	if v.State.Is(states.Unknown, states.NoRegistry) {
		return v
	}
	if v.State == states.Unsubscribed {
		return v.withUnreachedPurge()
	}

	site := v.site
	report := v.site.GetPurges()
	revision := v.record.GetRevision()
	// The record deletes the tag, so Delivered means that the tag is gone.
	isTagDeleted := v.State == states.Delivered

	var open *treev1.OpenPurge
	isThisPurge := func(p *treev1.OpenPurge) bool { return p.GetRevision() == revision }
	if i := slices.IndexFunc(report.GetOpen(), isThisPurge); i >= 0 {
		open = report.GetOpen()[i]
	}
	purgeState := open.GetState()
	problem := open.GetTrouble()

	// An agent is too old for this purge if it has processed the record, but does not report the purge. It
	// either reports no purges at all, or omits this one. A purge that is done is not listed as open either, so
	// the switch checks for that first.
	reportsNoPurges := report == nil && site.GetRevision() >= revision
	omitsThisPurge := isTagDeleted && purgeState == "" && report.GetRevision() >= revision

	v.Purge = states.PurgeWaits
	switch {
	case slices.Contains(report.GetDone(), revision) && isTagDeleted:
		v.Purge = states.Purged
	case purgeState == states.PurgeAwaitsGC && isTagDeleted:
		return v.withPurgeState(states.Delivered, purgeState,
			sentence.New("purge-awaits-gc", "the image is deleted; its layers stay until the registry's garbage collection"),
			nil /* problem */)
	case purgeState == states.PurgeKept:
		kept := sentence.New("purge-kept", "the image stays, since another tag or a pin has it")
		return v.withPurgeState(states.Accepted, purgeState, cmp.Or(causes.Summary(problem), kept), problem)
	case states.OfSite(site).IsSilent() && !isTagDeleted:
		// The site does not answer. The verdict about the tag already has that reason.
	case purgeState == states.PurgeRefused:
		return v.withPurgeState(states.Failed, purgeState, causes.Summary(problem), problem)
	case reportsNoPurges, omitsThisPurge:
		problem = causes.PurgeUnknown(site.GetSite())
		return v.withPurgeState(states.Accepted, states.PurgeTooOld, causes.Summary(problem), problem)
	case problem != nil:
		return v.withPurgeState(states.Waiting, states.PurgeWaits, causes.Summary(problem), problem)
	case isTagDeleted:
		return v.withPurgeState(states.Waiting, states.PurgeWaits,
			sentence.New("purge-waits", "the tag is deleted, and the image is not removed yet"), nil /* problem */)
	}
	return v
}

// withUnreachedPurge is like withPurge, for a site that gets no records of the repository, so that the purge
// does not reach it. Such a site matters for the purge only if it may still serve a purged image under a
// leftover tag, which is a tag that its group no longer wants.
func (v Verdict) withUnreachedPurge() Verdict {
	if v.Leftover == LeftoverUnreported {
		return v.withPurgeState(states.Waiting, states.PurgeWaits, sentence.New("leftover-unreported",
			"the site does not get the repository, but has not reported yet whether it still has tags of it"), nil /* problem */)
	}

	isPurged := func(t *treev1.LeftoverTag) bool { return catalog.Purges(v.record, t.GetDigest()) }
	state, tag := searchLeftovers(v.site.GetLeftovers(), v.record.GetRepository(), isPurged)
	if state == NoLeftover {
		return v
	}

	// tag is nil if the site has more leftovers than it lists. The digest and the tag's name are then empty.
	v.Digest = tag.GetDigest()
	problem := droppedProblem(v.site.GetGroup(), v.record, tag.GetTag(), v.Digest)
	return v.withPurgeState(states.Failed, states.PurgeRefused, nil /* reason */, problem)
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
