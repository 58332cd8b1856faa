package health

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A site lists a bounded number of its pending refs. Its index has the state of all: see index.go.

const (
	// maxDetailed is the number of refs in each state that a site lists with all details.
	maxDetailed = 200
	// maxOldest is the number of open refs with the lowest revisions that a site lists at least in brief. Roots
	// of earlier releases read no index, and know only these.
	maxOldest = 1000
	// briefReason is the reason of a ref whose details are not reported.
	briefReason = "one of many, see 'fanoutctl why'"
)

// ownRef is a pending ref of this site.
type ownRef struct {
	*treev1.PendingRef
	id  string            // "repository:tag"
	rec *catalogv1.Record // nil: the catalog does not have it
}

// Report stores this site's own report. pending must have everything that is pending, and records must not be
// older than it.
func (t *Table) Report(s *Source, h *treev1.SiteHealth, pending map[string]*treev1.PendingRef, records Catalog) {
	h = proto.CloneOf(h)
	h.Reason = message.Shorten(strings.ToValidUTF8(h.Reason, "?"))
	h.State, h.Registry = message.Sanitize(h.State), message.Sanitize(h.Registry)
	h.WebhookRefusal = message.Shorten(h.WebhookRefusal)
	shortenTrouble(h.Trouble)
	shortenFaults(h)
	refs := make([]ownRef, 0, len(pending))
	for id, p := range pending {
		rec, _ := records.Get(refOf(id))
		refs = append(refs, ownRef{p, id, rec})
	}
	slices.SortFunc(refs, func(x, y ownRef) int {
		return cmp.Or(cmp.Compare(y.GetRevision(), x.GetRevision()), strings.Compare(x.id, y.id))
	})
	entries := list(h, refs)
	maps.Copy(entries, makeIndex(h, refs))

	t.mu.Lock()
	defer t.mu.Unlock()
	before := t.seq
	for id, e := range t.pending[s.site] {
		if entries[id] == nil {
			t.remove(e)
		}
	}
	for id, p := range entries {
		p.Site = s.site
		p.Repository, p.Tag = splitRef(id)
		t.set(t.pendingAt(s.site, id), p, s)
	}
	e := t.siteAt(s.site)
	t.set(e, h, s)
	if t.seq != before {
		t.bump(e)
		t.Changed.Notify()
	}
	t.prune()
}

// list returns copies of the refs that a site lists, and sets in h how many there are and where the list has
// gaps. The newest refs must come first.
func list(h *treev1.SiteHealth, refs []ownRef) map[string]*treev1.PendingRef {
	byState := map[string][]ownRef{}
	for _, r := range refs {
		byState[r.GetState()] = append(byState[r.GetState()], r)
	}
	h.PendingTotal, h.PendingFrom, h.UnlistedBelow = uint64(len(refs)), 0, 0
	h.PendingAccepted, h.PendingHeld = uint64(len(byState["accepted"])), uint64(len(byState["held"]))
	listed := map[string]*treev1.PendingRef{}
	for _, same := range byState {
		for _, r := range inTurns(same)[:min(len(same), maxDetailed)] {
			listed[r.id] = sanitized(r.PendingRef)
		}
	}
	oldest := 0
	for _, r := range slices.Backward(refs) {
		state := r.GetState()
		open := state != "accepted" && state != "held" && state != "unpublished"
		if open {
			oldest++
		}
		switch {
		case listed[r.id] != nil, state == "unpublished": // the site's report counts unpublished pushes
		case !open:
			h.UnlistedBelow = r.GetRevision() + 1
		case oldest <= maxOldest:
			p := kindOf(r, h.GetGroup()).ref()
			p.Revision, p.Digest, p.Since = r.GetRevision(), message.Sanitize(r.GetDigest()), r.GetSince()
			listed[r.id] = p
		case h.PendingFrom == 0:
			h.PendingFrom = max(r.GetRevision(), 1)
		}
	}
	return listed
}

// inTurns orders refs so that each rollout, and the refs that no rollout changes, take turns. So each rollout
// gets the details of its refs, however many newer ones there are.
func inTurns(refs []ownRef) []ownRef {
	if len(refs) <= maxDetailed {
		return refs
	}
	var turns [][]ownRef
	taken := map[string]int{}
	for _, r := range refs {
		rollout := ""
		if releases := r.rec.GetReleases(); len(releases) > 0 {
			rollout = releases[len(releases)-1].GetRollout()
		}
		turn := taken[rollout]
		if turn == maxDetailed {
			continue
		}
		if turn == len(turns) {
			turns = append(turns, nil)
		}
		turns[turn], taken[rollout] = append(turns[turn], r), turn+1
	}
	return slices.Concat(turns...)
}

// sanitized returns a copy of a ref that other agents accept.
func sanitized(p *treev1.PendingRef) *treev1.PendingRef {
	p = proto.CloneOf(p)
	p.Reason = message.Shorten(strings.ToValidUTF8(p.Reason, "?"))
	p.State, p.Digest = message.Sanitize(p.State), message.Sanitize(p.Digest)
	if t := p.Trouble; t != nil {
		t.Cause, t.ExactCause, t.Code = message.Sanitize(t.Cause), message.Sanitize(t.ExactCause),
			message.Sanitize(t.Code)
		t.Summary, t.Mend, t.Message = strings.ToValidUTF8(t.Summary, "?"),
			strings.ToValidUTF8(t.Mend, "?"), strings.ToValidUTF8(t.Message, "?")
		shortenTrouble(t)
	}
	return p
}
