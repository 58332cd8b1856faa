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

// A registry of headquarters may have changes that the catalog lacks. This file sums them up in a
// treev1.Unpublished message, which the leader sends to its members and to the groups below. The message has:
//
//   - Refs: the unpublished refs, followed by the drifted refs.
//   - Total: the number of unpublished refs, including those that did not fit. Drifted refs do not count.
//   - Unread: the registries that may have pushes which nobody has seen yet.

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
// at headquarters.
func (t *Table) Unpublished(group string) *treev1.Unpublished {
	t.mu.Lock()
	defer t.mu.Unlock()

	sites := t.sitesWithRegistry(group)
	covered := coveredSites(sites)
	var unread []*treev1.UnreadRegistry
	var refs []*treev1.PendingRef
	for name, h := range sites {
		registry := asUnreadRegistry(name, h)
		if registry != nil && !covered[name] {
			unread = append(unread, registry)
		}

		// If the site can't read its registry at all, the site that covers it has more accurate refs.
		cannotRead := registry != nil && !registry.Polled
		if cannotRead && covered[name] {
			continue
		}
		refs = append(refs, t.unpublishedAndDriftedRefs(name)...)
	}

	return &treev1.Unpublished{
		Total:  countUnpublished(refs),
		Refs:   limitAndSummarize(refs),
		Unread: limitUnread(unread),
	}
}

// sitesWithRegistry returns the health of a group's own sites, by name. It leaves out the witnesses.
func (t *Table) sitesWithRegistry(group string) map[string]*treev1.SiteHealth {
	sites := map[string]*treev1.SiteHealth{}
	for name, e := range t.sites {
		if e.removed {
			continue
		}
		h := e.msg.(*treev1.SiteHealth)
		if h.GetGroup() == group && h.GetRegistryType() != Witness {
			sites[name] = h
		}
	}
	return sites
}

// coveredSites returns the sites that share their registry with another site that sees every push to it.
func coveredSites(sites map[string]*treev1.SiteHealth) map[string]bool {
	covered := map[string]bool{}
	for name, h := range sites {
		seesEveryPush := asUnreadRegistry(name, h) == nil
		if !seesEveryPush {
			continue
		}
		for _, other := range h.GetSharesRegistryWith() {
			covered[other] = true
		}
	}
	return covered
}

// asUnreadRegistry describes why a site may have missed pushes to its registry, and since when. It returns nil if
// the site sees every push.
func asUnreadRegistry(site string, h *treev1.SiteHealth) *treev1.UnreadRegistry {
	if h.GetState() == Unreachable {
		return &treev1.UnreadRegistry{Site: site, Since: h.GetLastContact(), Silent: true}
	}
	if failingSince := h.GetRegistryFailingSince(); failingSince != nil {
		return &treev1.UnreadRegistry{Site: site, Since: failingSince}
	}
	// A site reports the time of its last sweep (Compared) only if its registry sends no notifications. The pushes
	// since that sweep are then not known.
	if lastSweep := h.GetCompared(); lastSweep != nil {
		return &treev1.UnreadRegistry{Site: site, Since: lastSweep, Polled: true}
	}
	return nil
}

// unpublishedAndDriftedRefs returns the pending refs of a site that are unpublished or have drifted.
func (t *Table) unpublishedAndDriftedRefs(site string) (refs []*treev1.PendingRef) {
	for _, e := range t.pending[site] {
		if e.removed {
			continue
		}
		if p := e.msg.(*treev1.PendingRef); IsUnpublished(p) || isDrifted(p) {
			refs = append(refs, p)
		}
	}
	return refs
}

// limitUnread sorts registries by site, and returns the first maxUnread.
func limitUnread(unread []*treev1.UnreadRegistry) []*treev1.UnreadRegistry {
	slices.SortFunc(unread, func(x, y *treev1.UnreadRegistry) int { return strings.Compare(x.GetSite(), y.GetSite()) })
	return unread[:min(len(unread), maxUnread)]
}

// limitAndSummarize sorts refs, and returns summaries of the first maxUnpublished.
func limitAndSummarize(refs []*treev1.PendingRef) (summaries []*treev1.PendingRef) {
	slices.SortFunc(refs, compareUnpublished)
	for _, p := range refs[:min(len(refs), maxUnpublished)] {
		summaries = append(summaries, summarize(p))
	}
	return summaries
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
