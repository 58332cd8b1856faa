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

// This file makes this site's own report from its Ledger, which has all its pending refs. The report lists a
// limited number of them:
//
//   - The newest ones in each state, with all details.
//   - The oldest open ones, in brief. A ref is "open" if it still needs work (see isOpen).
//
// Where refs are left out, the list has a "gap", and the report says at which revisions. The report also has
// an index, a compact form of the states of all pending refs: see index.go.

const (
	// maxDetailed is the number of refs in each state that a site lists with all details.
	maxDetailed = 200
	// maxOldest is the number of open refs with the lowest revisions that a site lists at least in brief.
	// Leaders that run an older version can't read the index, and have only this list.
	maxOldest = 1000

	// briefReason is the reason of a ref whose details are not reported. It has no translatable sentence, to
	// keep long lists small.
	briefReason = "one of many, see 'fanoutctl why'"
)

// Report is like ReportLedger, for a caller that has no Ledger. pending has all pending refs of the site, by
// "repository:tag". records must not be older than pending.
func (t *Table) Report(
	source *Source, report *treev1.SiteHealth, pending map[string]*treev1.PendingRef, records Catalog,
) {
	ledger := NewLedger(report.GetGroup())
	for id, p := range pending {
		named := &treev1.PendingRef{}
		proto.Merge(named, p)
		named.Repository, named.Tag = splitRef(id)
		ledger.add(named, records)
	}
	t.ReportLedger(source, report, ledger)
}

// ReportLedger stores this site's own report, with the pending refs in ledger. It replaces the previous
// report. source is this site's own source, from Table.Join.
func (t *Table) ReportLedger(source *Source, report *treev1.SiteHealth, ledger *Ledger) {
	report = sanitizedReport(report)
	refs := ledger.listRefs(report, t.Env)
	// The blocks of the index are stored like pending refs.
	maps.Copy(refs, ledger.makeIndex(report, t.Env))

	t.mu.Lock()
	defer t.mu.Unlock()

	seqBefore := t.seq
	t.replaceOwnRefs(source, refs)

	// Readers get the entries in the order of their sequence numbers. If anything has changed, bump gives the
	// site's entry the next number, so that it comes after its refs. Otherwise a reader could see the site's
	// revision without a pending ref, and take that ref as delivered.
	e := t.ensureSite(source.site)
	t.set(e, report, source)
	if t.seq != seqBefore {
		t.bump(e)
		t.Changed.Notify()
	}

	t.pruneRemoved()
}

// replaceOwnRefs replaces the pending refs that the table has for this site. The caller must hold t.mu.
func (t *Table) replaceOwnRefs(source *Source, refs map[string]*treev1.PendingRef) {
	for id, e := range t.pending[source.site] {
		if refs[id] == nil {
			t.remove(e)
		}
	}
	for id, p := range refs {
		// Write the field only if it differs. A message that is reused from the last report already has the right
		// site, and readers may be using that message.
		if p.Site != source.site {
			p.Site = source.site
		}
		t.set(t.ensurePending(source.site, id), p, source)
	}
}

// listRefs returns copies of the pending refs that the site lists, by "repository:tag". It also sets the
// fields of report that count the pending refs, and those that show where the list has gaps.
func (l *Ledger) listRefs(report *treev1.SiteHealth, environment *env.Env) map[string]*treev1.PendingRef {
	report.PendingTotal = uint64(l.byName.Len())
	report.PendingAccepted = l.count(string(states.Accepted))
	report.PendingHeld = l.count(string(states.Held))

	candidates := l.listCandidates()
	list := newRefList(l.lastListed)
	list.addNewestInDetail(candidates, env.Bound(environment, maxDetailed))
	report.PendingFrom, report.UnlistedBelow = list.addOldestInBrief(candidates, env.Bound(environment, maxOldest))

	l.lastListed = list.byListing
	return list.byID
}

// refList collects the messages of the refs that one report lists.
type refList struct {
	// byID has the messages by "repository:tag".
	byID map[string]*treev1.PendingRef
	// byListing has the same messages, for the next report to reuse.
	byListing map[listing]*treev1.PendingRef
	// previous is byListing of the last report.
	previous map[listing]*treev1.PendingRef
}

func newRefList(previous map[listing]*treev1.PendingRef) *refList {
	return &refList{
		byID:      map[string]*treev1.PendingRef{},
		byListing: make(map[listing]*treev1.PendingRef, len(previous)),
		previous:  previous,
	}
}

// add lists a ref. It reuses the message of the last report if the ref has not changed.
func (l *refList) add(key listing) {
	p := l.previous[key]
	if p == nil {
		p = key.toMessage()
	}
	l.byListing[key] = p
	l.byID[key.ref.id()] = p
}

// addNewestInDetail lists up to limit refs of each state with their details. refs has the newest ref first.
func (l *refList) addNewestInDetail(refs []*ownRef, limit int) {
	byState := map[string][]*ownRef{}
	for _, r := range refs {
		byState[r.GetState()] = append(byState[r.GetState()], r)
	}

	for _, refsInState := range byState {
		count := min(len(refsInState), limit)
		for _, r := range interleaveRollouts(refsInState)[:count] {
			l.add(listing{ref: r, detailed: true})
		}
	}
}

// addOldestInBrief makes sure that the limit oldest open refs are listed. refs has the newest ref first.
//
// It returns the gaps that remain. Open refs may be missing from the revision pendingFrom on, and other refs
// below the revision unlistedBelow. The value 0 means that there is no such gap.
func (l *refList) addOldestInBrief(refs []*ownRef, limit int) (pendingFrom, unlistedBelow uint64) {
	openCount := 0
	for _, r := range slices.Backward(refs) {
		open := isOpen(r.GetState())
		if open {
			openCount++
		}
		if l.byID[r.id()] != nil {
			continue // already listed in detail
		}
		if states.Of(r) == states.Unpublished {
			continue // this leaves no gap, because the site's report counts unpublished pushes separately
		}

		switch {
		case !open:
			unlistedBelow = r.GetRevision() + 1
		case openCount <= limit:
			l.add(listing{ref: r, detailed: false})
		case pendingFrom == 0:
			// This is the oldest open ref that is left out, so the gap begins here.
			pendingFrom = max(r.GetRevision(), 1)
		}
	}
	return pendingFrom, unlistedBelow
}

// listing is a pending ref together with the form in which a report lists it: in detail, or in brief.
type listing struct {
	ref      *ownRef
	detailed bool
}

// toMessage returns a new message for the ref in that form.
func (l listing) toMessage() *treev1.PendingRef {
	r := l.ref
	if l.detailed {
		return sanitized(r.PendingRef)
	}

	p := r.kind.Value().briefRef()
	p.Repository = r.GetRepository()
	p.Tag = r.GetTag()
	p.Revision = r.GetRevision()
	p.Digest = message.Sanitize(r.GetDigest())
	p.Since = r.GetSince()
	return p
}

// isOpen reports whether a pending ref in a state still needs work. Three states need none: a difference that
// the settings accept, a held ref, and an unpublished push.
func isOpen(state string) bool {
	return !states.Ref(state).Is(states.Accepted, states.Held, states.Unpublished)
}

// interleaveRollouts orders refs so that the rollouts take turns: the first ref of each rollout, then the
// second ref of each, and so on. The refs without a rollout count as one more rollout. So every rollout gets
// details for some of its refs, however many newer refs there are. The result has at most maxDetailed refs of
// each rollout. If all refs can be listed in detail, it returns them unchanged.
func interleaveRollouts(refs []*ownRef) []*ownRef {
	if len(refs) <= maxDetailed {
		return refs
	}

	var rounds [][]*ownRef
	taken := map[string]int{} // number of refs, by rollout
	for _, r := range refs {
		rollout := r.lane.Value().rollout
		round := taken[rollout]
		if round == maxDetailed {
			continue
		}
		if round == len(rounds) {
			rounds = append(rounds, nil)
		}
		rounds[round] = append(rounds[round], r)
		taken[rollout] = round + 1
	}
	return slices.Concat(rounds...)
}

// sanitizedReport returns a copy of a site's report whose texts are valid and short enough for other agents to
// accept.
func sanitizedReport(report *treev1.SiteHealth) *treev1.SiteHealth {
	report = proto.CloneOf(report)
	report.Reason = message.Shorten(strings.ToValidUTF8(report.Reason, "?"))
	report.State = message.Sanitize(report.State)
	report.Registry = message.Sanitize(report.Registry)
	report.WebhookRefusal = message.Shorten(report.WebhookRefusal)
	dropLongSentence(&report.ReasonSentence)
	shortenCondition(report.Trouble)
	shortenConditions(&report.OtherTroubles)
	shortenFaults(report)
	return report
}

// sanitized returns a copy of a pending ref whose texts are valid and short enough for other agents to accept.
func sanitized(p *treev1.PendingRef) *treev1.PendingRef {
	p = proto.CloneOf(p)
	p.Reason = message.Shorten(strings.ToValidUTF8(p.Reason, "?"))
	dropLongSentence(&p.ReasonSentence)
	p.State = message.Sanitize(p.State)
	p.Digest = message.Sanitize(p.Digest)

	// Trouble is the condition that prevents the delivery, and its field Mend says how to fix it.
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
