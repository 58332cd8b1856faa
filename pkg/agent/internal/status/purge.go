package status

import (
	"cmp"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// AddPurge replaces the state of a tag at a site by that of its purge. A site counts as purged only if it says so: an
// older agent also reports that it has deleted the tag.
func (v Verdict) AddPurge(s *adminv1.SiteRef) {
	h, rec := v.site, v.record
	if !catalog.IsPurge(rec) || states.Of(s) == states.Unknown {
		return
	}
	if states.Of(s) == states.Unsubscribed {
		v.addUnreachedPurge(s)
		return
	}
	report, revision, deleted := h.GetPurges(), rec.GetRevision(), states.Of(s) == states.Delivered
	set := func(state states.Ref, purge string, reason *sentence.Sentence, t *treev1.Trouble) {
		s.State, s.Purge, s.Trouble = string(state), purge, t
		SetReason(s, reason)
	}
	open := new(treev1.OpenPurge)
	if i := slices.IndexFunc(report.GetOpen(), func(p *treev1.OpenPurge) bool { return p.GetRevision() == revision }); i >= 0 {
		open = report.GetOpen()[i]
	}
	switch state, t := open.GetState(), open.GetTrouble(); {
	case slices.Contains(report.GetDone(), revision) && deleted:
		s.Purge = states.Purged
	case state == states.PurgeAwaitsGC && deleted:
		set(states.Delivered, state,
			sentence.New("purge-awaits-gc", "the image is deleted; its layers stay until the registry's garbage collection"), nil)
	case state == states.PurgeKept:
		kept := sentence.New("purge-kept", "the image stays, since another tag or a pin has it")
		set(states.Accepted, state, cmp.Or(causes.Summary(t), kept), t)
	case states.OfSite(h).Silent() && !deleted:
		s.Purge = states.PurgeWaits
	case state == states.PurgeRefused:
		set(states.Failed, state, causes.Summary(t), t)
	case report == nil && h.GetRevision() >= revision, deleted && state == "" && report.GetRevision() >= revision:
		t = causes.PurgeUnknown(h.GetSite())
		set(states.Accepted, states.PurgeTooOld, causes.Summary(t), t)
	case t != nil:
		set(states.Waiting, states.PurgeWaits, causes.Summary(t), t)
	case deleted:
		set(states.Waiting, states.PurgeWaits,
			sentence.New("purge-waits", "the tag is deleted, and the image is not removed yet"), nil)
	default:
		s.Purge = states.PurgeWaits
	}
}

// addUnreachedPurge is AddPurge for a site that gets no records of the repository. It counts only if it may still serve
// a purged image by a tag.
func (v Verdict) addUnreachedPurge(s *adminv1.SiteRef) {
	if v.Leftover == LeftoverUnreported {
		s.State, s.Purge = string(states.Waiting), states.PurgeWaits
		SetReason(s, sentence.New("leftover-unreported",
			"the site does not get the repository, but has not reported yet whether it still has tags of it"))
		return
	}
	isPurged := func(t *treev1.LeftoverTag) bool { return catalog.Purges(v.record, t.GetDigest()) }
	state, tag := searchLeftovers(v.site.GetLeftovers(), v.record.GetRepository(), isPurged)
	if state != NoLeftover {
		s.State, s.Purge, s.Digest = string(states.Failed), states.PurgeRefused, tag.GetDigest()
		SetProblem(s, droppedProblem(v.site.GetGroup(), v.record, tag.GetTag(), tag.GetDigest()))
	}
}
