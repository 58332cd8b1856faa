package health

import (
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A site lists a bounded number of its pending refs. Its index has the state of all: see index.go.

const (
	// maxDetailed is the number of refs in each state that a site lists with all details.
	maxDetailed = 200
	// maxOldest is the number of open refs with the lowest revisions that a site lists at least in brief. Roots
	// of earlier releases read no index, and know only these.
	maxOldest = 1000

	// briefReason is the reason of a ref whose details are not reported. It has no sentence, to keep long lists small.
	briefReason = "one of many, see 'fanoutctl why'"
)

// Report is ReportLedger for a caller that has all pending refs by name. records must not be older than they are.
func (t *Table) Report(s *Source, h *treev1.SiteHealth, pending map[string]*treev1.PendingRef, records Catalog) {
	l := NewLedger(h.GetGroup())
	for id, p := range pending {
		named := &treev1.PendingRef{}
		proto.Merge(named, p)
		named.Repository, named.Tag = splitRef(id)
		l.replace(nil, named, records)
	}
	t.ReportLedger(s, h, l)
}

// ReportLedger stores this site's own report.
func (t *Table) ReportLedger(s *Source, h *treev1.SiteHealth, l *Ledger) {
	h = proto.CloneOf(h)
	h.Reason = message.Shorten(strings.ToValidUTF8(h.Reason, "?"))
	h.State = message.Sanitize(h.State)
	h.Registry = message.Sanitize(h.Registry)
	h.WebhookRefusal = message.Shorten(h.WebhookRefusal)
	dropLong(&h.ReasonSentence)
	shortenCondition(h.Trouble)
	shortenConditions(&h.OtherTroubles)
	shortenFaults(h)
	entries := l.list(h, t.Env)
	maps.Copy(entries, l.makeIndex(h, t.Env))

	t.mu.Lock()
	defer t.mu.Unlock()
	before := t.seq
	for id, e := range t.pending[s.site] {
		if entries[id] == nil {
			t.remove(e)
		}
	}
	for id, p := range entries {
		if p.Site != s.site { // an entry that is stored already must not be written to
			p.Site = s.site
		}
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
// gaps.
func (l *Ledger) list(h *treev1.SiteHealth, e *env.Env) map[string]*treev1.PendingRef {
	refs := l.ends()
	byState := map[string][]*ownRef{}
	for _, r := range refs {
		byState[r.GetState()] = append(byState[r.GetState()], r)
	}
	h.PendingTotal = uint64(l.byName.Len())
	h.PendingFrom = 0
	h.UnlistedBelow = 0
	h.PendingAccepted, h.PendingHeld = l.count(string(states.Accepted)), l.count(string(states.Held))
	listed := map[string]*treev1.PendingRef{}
	before := l.entries
	l.entries = make(map[listing]*treev1.PendingRef, len(before))
	add := func(as listing) {
		p := before[as]
		if p == nil {
			p = as.entry()
		}
		l.entries[as], listed[as.ref.id()] = p, p
	}
	for _, same := range byState {
		for _, r := range inTurns(same)[:min(len(same), env.Bound(e, maxDetailed))] {
			add(listing{ref: r, detailed: true})
		}
	}
	oldest := 0
	for _, r := range slices.Backward(refs) {
		state := r.GetState()
		open := isOpen(state)
		if open {
			oldest++
		}
		switch {
		case listed[r.id()] != nil, states.Of(r) == states.Unpublished: // the site's report counts unpublished pushes
		case !open:
			h.UnlistedBelow = r.GetRevision() + 1
		case oldest <= env.Bound(e, maxOldest):
			add(listing{ref: r})
		case h.PendingFrom == 0:
			h.PendingFrom = max(r.GetRevision(), 1)
		}
	}
	return listed
}

// listing is a ref, and the form in which a report has it.
type listing struct {
	ref      *ownRef
	detailed bool
}

func (l listing) entry() *treev1.PendingRef {
	r := l.ref
	if l.detailed {
		return sanitized(r.PendingRef)
	}
	p := r.kind.Value().ref()
	p.Repository = r.GetRepository()
	p.Tag = r.GetTag()
	p.Revision = r.GetRevision()
	p.Digest = message.Sanitize(r.GetDigest())
	p.Since = r.GetSince()
	return p
}

func isOpen(state string) bool {
	return !states.Ref(state).Is(states.Accepted, states.Held, states.Unpublished)
}

// inTurns orders refs so that each rollout, and the refs that no rollout changes, take turns. So each rollout
// gets the details of its refs, however many newer ones there are.
func inTurns(refs []*ownRef) []*ownRef {
	if len(refs) <= maxDetailed {
		return refs
	}
	var turns [][]*ownRef
	taken := map[string]int{}
	for _, r := range refs {
		rollout := r.lane.Value().rollout
		turn := taken[rollout]
		if turn == maxDetailed {
			continue
		}
		if turn == len(turns) {
			turns = append(turns, nil)
		}
		turns[turn] = append(turns[turn], r)
		taken[rollout] = turn + 1
	}
	return slices.Concat(turns...)
}

// sanitized returns a copy of a ref that other agents accept.
func sanitized(p *treev1.PendingRef) *treev1.PendingRef {
	p = proto.CloneOf(p)
	p.Reason = message.Shorten(strings.ToValidUTF8(p.Reason, "?"))
	dropLong(&p.ReasonSentence)
	p.State = message.Sanitize(p.State)
	p.Digest = message.Sanitize(p.Digest)
	if t := p.Trouble; t != nil {
		t.Cause = message.Sanitize(t.Cause)
		t.ExactCause = message.Sanitize(t.ExactCause)
		t.Code = message.Sanitize(t.Code)
		t.Summary = strings.ToValidUTF8(t.Summary, "?")
		t.Mend = strings.ToValidUTF8(t.Mend, "?")
		t.Message = strings.ToValidUTF8(t.Message, "?")
		shortenCondition(t)
	}
	return p
}
