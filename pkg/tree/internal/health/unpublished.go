package health

import (
	"cmp"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// IsUnpublished reports whether a pending ref at a site of headquarters is, or may be, a push or a deletion
// that is not published yet.
func IsUnpublished(p *treev1.PendingRef) bool {
	state := states.Of(p)
	// A held ref counts in two cases: its tag was pushed or deleted during a rollout (Pushed), or its deletion
	// has to wait.
	if state == states.Held {
		return p.GetPushed() || p.GetTrouble().GetCause() == cause.DeletionWaits
	}
	return state == states.Unpublished
}

// isDrifted reports whether the registry differs from the catalog for a ref, and the settings leave it that
// way. Most deletions in a registry end in this state.
func isDrifted(p *treev1.PendingRef) bool { return states.Of(p) == states.Drifted }

func countUnpublished(refs []*treev1.PendingRef) (n uint64) {
	for _, p := range refs {
		if IsUnpublished(p) {
			n++
		}
	}
	return n
}

// Unpublished returns what the registries of a group's own sites may have that the catalog lacks. It is called
// at headquarters. The result has two limited lists. Refs has the refs that are unpublished or have drifted.
// Unread has the registries that may have pushes which nobody has seen yet, for one of three reasons:
//
//   - The site's agent is unreachable (Silent).
//   - The agent can't read its registry.
//   - The registry sends no notifications (Polled), so pushes since the last sweep (Compared) are not known.
func (t *Table) Unpublished(group string) *treev1.Unpublished {
	t.mu.Lock()
	defer t.mu.Unlock()

	out := &treev1.Unpublished{}
	// coveredSites has the sites whose pushes another member sees, because the two share a registry.
	var coveredSites []string
	for name, e := range t.sites {
		if e.removed || e.msg.(*treev1.SiteHealth).GetGroup() != group {
			continue
		}

		h := e.msg.(*treev1.SiteHealth)
		switch {
		case h.GetRegistryType() == Witness:
			continue
		case h.GetState() == Unreachable:
			out.Unread = append(out.Unread, &treev1.UnreadRegistry{
				Site:   name,
				Since:  h.GetLastContact(),
				Silent: true,
			})
		case h.GetRegistryFailingSince() != nil:
			out.Unread = append(out.Unread, &treev1.UnreadRegistry{
				Site:  name,
				Since: h.GetRegistryFailingSince(),
			})
		case h.GetCompared() != nil:
			out.Unread = append(out.Unread, &treev1.UnreadRegistry{
				Site:   name,
				Since:  h.GetCompared(),
				Polled: true,
			})
		default: // the site sees every push to its registry
			coveredSites = append(coveredSites, h.GetSharesRegistryWith()...)
		}

		for _, e := range t.pending[name] {
			if e.removed {
				continue
			}
			if p := e.msg.(*treev1.PendingRef); IsUnpublished(p) || isDrifted(p) {
				out.Refs = append(out.Refs, p)
			}
		}
	}

	// A covered site does not count as unread. If it is silent or can't read the shared registry, also drop
	// its refs, because the other member's report is more accurate.
	isCovered := func(r *treev1.UnreadRegistry) bool { return slices.Contains(coveredSites, r.GetSite()) }
	for _, r := range out.Unread {
		if isCovered(r) && !r.GetPolled() {
			isOfSite := func(p *treev1.PendingRef) bool { return p.GetSite() == r.GetSite() }
			out.Refs = slices.DeleteFunc(out.Refs, isOfSite)
		}
	}
	out.Unread = slices.DeleteFunc(out.Unread, isCovered)

	slices.SortFunc(out.Unread, func(x, y *treev1.UnreadRegistry) int {
		return strings.Compare(x.GetSite(), y.GetSite())
	})
	out.Unread = out.Unread[:min(len(out.Unread), maxUnread)]

	out.Total = countUnpublished(out.Refs)
	slices.SortFunc(out.Refs, compareUnpublished)
	out.Refs = out.Refs[:min(len(out.Refs), maxUnpublished)]
	for i, p := range out.Refs {
		out.Refs[i] = summarize(p)
	}
	return out
}

// compareUnpublished orders the refs that will be published before the refs that have drifted. Within each
// part, newer refs come first.
func compareUnpublished(x, y *treev1.PendingRef) int {
	rank := func(p *treev1.PendingRef) int {
		if isDrifted(p) {
			return 1
		}
		return 0
	}
	name := func(p *treev1.PendingRef) string { return p.GetRepository() + ":" + p.GetTag() + " " + p.GetSite() }

	return cmp.Or(
		rank(x)-rank(y),
		y.GetSince().AsTime().Compare(x.GetSince().AsTime()),
		strings.Compare(name(x), name(y)),
	)
}

// summarize returns a copy of a ref with short texts, and without the fields that change with each attempt.
func summarize(p *treev1.PendingRef) *treev1.PendingRef {
	out := &treev1.PendingRef{
		Site:           p.GetSite(),
		Repository:     p.GetRepository(),
		Tag:            p.GetTag(),
		Revision:       p.GetRevision(),
		State:          p.GetState(),
		Digest:         p.GetDigest(),
		Reason:         message.ShortenTo(p.GetReason(), maxReportedText),
		Since:          p.GetSince(),
		Pushed:         p.GetPushed(),
		Referrers:      p.GetReferrers(),
		Unread:         p.GetUnread(),
		ReasonSentence: ifShort(p.GetReasonSentence()),
	}

	if t := p.GetTrouble(); t != nil {
		out.Trouble = &treev1.Trouble{
			Cause:           t.GetCause(),
			ExactCause:      t.GetExactCause(),
			Summary:         message.ShortenTo(t.GetSummary(), maxReportedText),
			Mend:            message.ShortenTo(t.GetMend(), maxReportedText),
			SummarySentence: ifShort(t.GetSummarySentence()),
			MendSentence:    ifShort(t.GetMendSentence()),
		}
	}
	return out
}

// ifShort returns s, or nil if its text is so long that summarize shortens it. The sentence would then no
// longer match the text beside it.
func ifShort(s *treev1.Sentence) *treev1.Sentence {
	if len(s.GetText()) > maxReportedText {
		return nil
	}
	return s
}

// Limits of a treev1.Unpublished message.
const (
	maxUnpublished      = 100 // refs that the leader of headquarters reports to its members
	maxUnpublishedBelow = 20  // refs that a child group receives; fewer, since its link may be slow
	maxUnread           = 10  // registries that may have unseen pushes
	maxReportedText     = 300 // bytes of one text
)

// InScope returns the part of u that concerns a child group: the refs in the repositories of its demand, and
// all unread registries. The demand has the patterns to which the child and the groups below it subscribe.
func InScope(u *treev1.Unpublished, demand *catalogv1.Scope) *treev1.Unpublished {
	out := &treev1.Unpublished{Unread: u.GetUnread()}
	for _, p := range u.GetRefs() {
		if catalog.MatchScope(demand, p.GetRepository()) {
			out.Refs = append(out.Refs, p)
		}
	}

	out.Total = countUnpublished(out.Refs)
	// Add the refs that u counts but does not list, because they may be in the child's demand too.
	if listed := countUnpublished(u.GetRefs()); u.GetTotal() > listed {
		out.Total += u.GetTotal() - listed
	}

	out.Refs = out.Refs[:min(len(out.Refs), maxUnpublishedBelow)]
	return out
}

// CheckUnpublished validates a message from another agent, and shortens its texts in place.
func CheckUnpublished(u *treev1.Unpublished) error {
	if len(u.GetRefs()) > maxUnpublished || len(u.GetUnread()) > maxUnread {
		return message.Errorf("%d unpublished pushes and %d unreadable registries", len(u.GetRefs()),
			len(u.GetUnread()))
	}

	for _, r := range u.GetUnread() {
		hasInvalidTime := r.GetSince() != nil && r.GetSince().CheckValid() != nil
		if r == nil || !message.ValidText(r.GetSite()) || hasInvalidTime {
			return message.Errorf("an unreadable registry of site %.80q", r.GetSite())
		}
	}

	return checkUpdate(&treev1.HealthUpdate{Pending: u.GetRefs()})
}
