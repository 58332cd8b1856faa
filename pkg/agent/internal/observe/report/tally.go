package report

import (
	"cmp"
	"maps"
	"slices"

	"github.com/tidwall/btree"
	"google.golang.org/protobuf/proto"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Tally counts the pending refs that a site reports. These are the refs that differ from the catalog, or whose
// push is not published yet. The tally is updated with each change of a ref, so that building a report does
// not have to read all refs. The zero value is an empty tally.
type Tally struct {
	// bytesLeft is the sum of the bytes that the refs still have to fetch.
	bytesLeft int64
	// toDeliver counts the refs that still have to be delivered.
	toDeliver int64
	// unpublished counts the refs that are, or may be, unpublished pushes or deletions: see tree.Unpublished.
	unpublished int64
	// acceptedMissing and acceptedChanged count the tags that are left missing or changed on purpose.
	acceptedMissing, acceptedChanged int64

	// publishing contains the refs in the state "unpublished".
	publishing refSet
	// forbidden contains the refs that wait because a rule of a registry forbids pulling their image.
	forbidden refSet
	// failed contains the refs whose delivery or publication fails.
	failed refsByCause
	// drifted contains the tags that somebody has changed or deleted at this site.
	drifted refsByCause
}

// refSet maps the names of refs, as REPOSITORY:TAG, to their reports. It is sorted by name.
type refSet = btree.Map[string, *treev1.PendingRef]

func refName(p *treev1.PendingRef) string { return p.GetRepository() + ":" + p.GetTag() }

// replace updates the tally when the report of a ref changes from previous to current. A nil report means that
// the ref is synced. At most one of the two may be nil.
func (t *Tally) replace(previous, current *treev1.PendingRef) {
	t.count(previous, countOut)
	t.count(current, countIn)

	ref := refName(cmp.Or(current, previous))
	t.drifted.remove(ref)
	if current.GetState() == refs.Drifted {
		t.drifted.add(ref, current)
	}
	t.replaceFailure(ref, previous, current)
}

// replaceFailure updates the causes under which a ref is listed as failing.
func (t *Tally) replaceFailure(ref string, previous, current *treev1.PendingRef) {
	lastingReport := t.failed.lastingFailure(ref) // read it before the ref is removed
	t.failed.remove(ref)
	if isFailing(current) {
		t.failed.add(ref, current)
	}

	// A lasting failure is one that only a person can remove, such as a full quota. A later attempt may fail
	// at an earlier step, for example at the link, although the quota is still full. So if the attempt got no
	// further, list the ref under its lasting failure as well as under the new cause.
	if lastingReport != nil && failedWithoutProgress(previous, current) {
		lastingReport = proto.CloneOf(lastingReport)
		lastingReport.NextAttempt = current.GetNextAttempt()
		t.failed.add(ref, lastingReport)
	}
}

// failedWithoutProgress reports whether an attempt has failed for a temporary cause, and got no further than
// the previous attempt.
func failedWithoutProgress(previous, current *treev1.PendingRef) bool {
	hasFailed := current.GetAttempts() > 0
	if !hasFailed || causes.LastsForImage(current.GetTrouble()) {
		return false
	}
	return current.GetBytesLeft() >= previous.GetBytesLeft()
}

// isFailing reports whether a ref counts as a failure of the site.
func isFailing(p *treev1.PendingRef) bool {
	switch p.GetState() {
	case refs.Delivering:
		// If the registry has refused the ref, the ref still counts as failing during its next attempt.
		// Otherwise the failure would hardly be seen: an attempt may last half a minute, and the pause before
		// it less than a second.
		return p.GetRefused()
	case refs.Unpublished:
		// A push that Harbor blocks until it is scanned or signed is only waiting.
		return p.GetAttempts() > 0 && !causes.IsPullRule(p.GetTrouble())
	}
	return p.GetState() == refs.Failed
}

// These are the directions for Tally.count.
const (
	countIn  = 1
	countOut = -1
)

// count adds the report of a ref to the counts if sign is countIn, and removes it if sign is countOut. It does
// not update failed and drifted.
func (t *Tally) count(p *treev1.PendingRef, sign int64) {
	if p == nil {
		return
	}

	if set := t.setFor(p); set != nil {
		if sign == countIn {
			set.Set(refName(p), p)
		} else {
			set.Delete(refName(p))
		}
	}

	t.bytesLeft += sign * p.GetBytesLeft()
	if tree.Unpublished(p) {
		t.unpublished += sign
	}
	switch p.GetState() {
	case refs.Accepted:
		if isMissing := p.GetDigest() == ""; isMissing {
			t.acceptedMissing += sign
		} else {
			t.acceptedChanged += sign
		}
	case refs.Unpublished, refs.Drifted, refs.Held:
		// No delivery is due in these states.
	default:
		t.toDeliver += sign
	}
}

// setFor returns the one of the sets publishing and forbidden that lists a ref with the report p, or nil.
func (t *Tally) setFor(p *treev1.PendingRef) *refSet {
	switch {
	case p.GetState() == refs.Unpublished:
		return &t.publishing
	case p.GetState() == refs.Waiting && causes.IsPullRule(p.GetTrouble()):
		return &t.forbidden
	}
	return nil
}

// refsByCause groups refs by their exact causes. It contains no empty set.
type refsByCause map[string]*refSet

// remove removes a ref from all causes.
func (b refsByCause) remove(ref string) {
	for cause, set := range b {
		set.Delete(ref)
		if set.Len() == 0 {
			delete(b, cause)
		}
	}
}

// add adds a ref under the cause in p.
func (b *refsByCause) add(ref string, p *treev1.PendingRef) {
	if *b == nil {
		*b = refsByCause{}
	}
	cause := causes.Exact(p.GetTrouble())
	if (*b)[cause] == nil {
		(*b)[cause] = &refSet{}
	}
	(*b)[cause].Set(ref, p)
}

// lastingFailure returns the report of a ref if only a person can remove the cause of its failure. Otherwise
// it returns nil.
func (b refsByCause) lastingFailure(ref string) *treev1.PendingRef {
	for _, refs := range b {
		if p, _ := refs.Get(ref); causes.LastsForImage(p.GetTrouble()) {
			return p
		}
	}
	return nil
}

// sorted returns the sets of refs in the order of their causes.
func (b refsByCause) sorted() (all []*refSet) {
	for _, cause := range slices.Sorted(maps.Keys(b)) {
		all = append(all, b[cause])
	}
	return all
}
