package overview

import (
	"fmt"
	"slices"
	"strings"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/remote"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
	"github.com/fanout-io/fanout/pkg/view"
)

const (
	// maxUnpublished limits the number of unpublished pushes in the result of Tree.
	maxUnpublished = 20
	// MaxPushesNamed limits the number of unpublished pushes that "fanoutctl doctor" names.
	MaxPushesNamed = 5
)

// UnpublishedPushes returns the pushes to the registries of headquarters that are not published yet, oldest
// first. total is their number, which may be larger than the list. Below headquarters, it returns the pushes
// that the groups above have announced to this group.
func (o *Overview) UnpublishedPushes(health tree.HealthView) (list []*treev1.PendingRef, total uint64) {
	if o.Config.Headquarters() {
		for _, h := range health.Sites {
			if h.GetUnpublished() == 0 || h.GetGroup() != o.Config.Group || !reportsOwnRegistry(health, h) {
				continue
			}
			total += h.GetUnpublished()
			list = append(list, o.Node.PendingAt(h.GetSite())...)
		}
	} else {
		received := o.Node.Roster().Unpublished
		list = slices.Clone(received.GetRefs())
		total = received.GetTotal()
	}

	// So far, the list also has refs that are pending for other reasons.
	list = slices.DeleteFunc(list, func(p *treev1.PendingRef) bool { return !tree.Unpublished(p) })
	slices.SortStableFunc(list, func(x, y *treev1.PendingRef) int {
		return x.GetSince().AsTime().Compare(y.GetSince().AsTime())
	})
	return list, max(total, uint64(len(list)))
}

// reportsOwnRegistry reports whether a site's own report counts for its registry. If the site does not answer or
// can't use its registry, the report of a working member with the same registry counts instead.
func reportsOwnRegistry(health tree.HealthView, h *treev1.SiteHealth) bool {
	return status.ReportFor(health, h) == h
}

// UnpublishedPushesOf returns the unpublished pushes of one ref, newest first. health must have been requested
// for that ref.
//
// Below headquarters, the result also has the pushes that stay unpublished because of the settings. A response
// there lists no site of headquarters, so nothing else in it would show these pushes.
func (o *Overview) UnpublishedPushesOf(health tree.HealthView, ref catalog.Ref) (list []*treev1.PendingRef) {
	if o.Config.Headquarters() {
		for _, h := range health.Sites {
			if p := health.Pending(h.GetSite(), ref); tree.Unpublished(p) && reportsOwnRegistry(health, h) {
				list = append(list, p)
			}
		}
	} else {
		for _, p := range o.Node.Roster().Unpublished.GetRefs() {
			if p.GetRepository() == ref.Repository && p.GetTag() == ref.Tag {
				list = append(list, p)
			}
		}
	}

	slices.SortStableFunc(list, func(x, y *treev1.PendingRef) int {
		return y.GetSince().AsTime().Compare(x.GetSince().AsTime())
	})
	return list
}

// UnlistedPushes returns a note if headquarters has more unpublished pushes than are listed by their refs. Any
// ref may be among them. It returns nil if all pushes are listed.
func (o *Overview) UnlistedPushes(health tree.HealthView) []string {
	list, total := o.UnpublishedPushes(health)
	if more := total - uint64(len(list)); more > 0 {
		return []string{fmt.Sprintf("headquarters has %s, of refs that are not known here",
			phrase.Count(more, "more unpublished push", "more unpublished pushes"))}
	}
	return nil
}

// UnreadRegistries returns the registries of headquarters that may have pushes which no agent has seen yet. Such
// a registry can't be read now, or sends no notifications and is read only by sweeps.
func (o *Overview) UnreadRegistries() []*treev1.UnreadRegistry {
	return remote.Unread(o.Router)
}

// DescribeUnread returns one sentence for each registry that can't be read.
func DescribeUnread(list []*treev1.UnreadRegistry) (texts []string) {
	for _, r := range view.UnreadOf(list) {
		texts = append(texts, r.Text(nil /* now */))
	}
	return texts
}

// DescribePush returns a sentence that describes an unpublished change in a registry of headquarters, and the
// reason why it is not published.
func DescribePush(p *treev1.PendingRef) *sentence.Sentence {
	var what *sentence.Sentence
	since := FormatTime(p.GetSince())
	switch {
	case p.GetUnread():
		what = sentence.New("push-unread", "%s can't read it since %s, so newer pushes are not known", p.GetSite(), since)
	case p.GetReferrers():
		what = sentence.New("push-of-referrers", "%s has referrers of it, such as a signature, that are not published since %s",
			p.GetSite(), since)
	case p.GetDigestUnknown():
		what = sentence.New("push-unnamed", "%s shows an image that is not published", p.GetSite())
	case p.GetDigest() == "":
		what = sentence.New("push-of-deletion", "it was deleted at %s by %s, and the deletion is not published", p.GetSite(), since)
	default:
		what = sentence.New("push", "%s shows %s since %s, which is not published",
			p.GetSite(), digests.Short(p.GetDigest()), since)
	}

	return sentence.Colon(what, causes.Reason(p))
}

// LostPushes returns a note if a push of a ref has lost a conflict that is not resolved yet, and nil
// otherwise. The note is for the author of that push, who wonders why it is not published.
func (o *Overview) LostPushes(ref catalog.Ref) []string {
	var sites []string
	for c := range o.Node.Catalog().Conflicts(ref) {
		sites = append(sites, c.GetSite())
	}
	if len(sites) == 0 {
		return nil
	}

	slices.Sort(sites)
	return []string{fmt.Sprintf("another push of it, at %s, lost a conflict that is not resolved: "+
		"'fanoutctl conflicts' shows both, and 'fanoutctl conflicts settle %s --keep DIGEST' resolves it",
		strings.Join(slices.Compact(sites), ", "), ref)}
}

// whyNotInCatalog returns why a push of a ref is not published, or "" if no reason is known.
func (o *Overview) whyNotInCatalog(ref catalog.Ref) string {
	if list := o.UnpublishedPushesOf(o.Node.Health(ref), ref); len(list) > 0 {
		p := list[0]
		text := DescribePush(p).GetText()
		if p.GetNextAttempt() != nil {
			text += "; next attempt at " + FormatTime(p.GetNextAttempt())
		}
		if fix := p.GetTrouble().GetMend(); fix != "" {
			text += "; what to do: " + fix
		}
		return text
	}

	settings := o.Node.Catalog().Settings()
	canCheckSettings := o.Config.Headquarters() && settings != nil
	if canCheckSettings && !desired.IsPublishable(settings.GetPublish(), ref) {
		return ref.Repository + " is not published: see publish.repositories and publish.exclude in the " +
			"configuration of " + o.Config.Group
	}

	// A tag that was in the registry before fanout was installed does not count as a push.
	return o.History.DescribeExisting(ref)
}
