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

// Tally counts the refs that a site reports. It follows their changes, so no report has to read them all.
type Tally struct {
	bytesLeft, unpublished, acceptedMissing, acceptedChanged, todo int64

	publishing, forbidden selection
	failed, drifted       byCause
}

// selection is some refs by name.
type selection = btree.Map[string, *treev1.PendingRef]

// replace counts another report of a ref. nil is a synced ref.
func (t *Tally) replace(was, now *treev1.PendingRef) {
	t.add(was, -1)
	t.add(now, 1)

	p := cmp.Or(now, was)
	ref := p.GetRepository() + ":" + p.GetTag()
	t.drifted.set(ref, now, now.GetState() == refs.Drifted)
	// A quota does not end because the next attempt fails earlier, at the link or at a registry that is down.
	gotNoFurther := now.GetAttempts() > 0 && !causes.LastsForImage(now.GetTrouble()) && now.GetBytesLeft() >= was.GetBytesLeft()
	lasting := t.failed.lasting(ref)
	t.failed.set(ref, now, isFailing(now))
	if lasting != nil && gotNoFurther {
		lasting = proto.CloneOf(lasting)
		lasting.NextAttempt = now.GetNextAttempt()
		t.failed.add(ref, lasting)
	}
}

func isFailing(p *treev1.PendingRef) bool {
	switch p.GetState() {
	case refs.Delivering: // an attempt may last half a minute, and the wait for it a part of a second
		return p.GetRefused()
	case refs.Unpublished: // a push that Harbor blocks until it is scanned or signed only waits
		return p.GetAttempts() > 0 && !causes.IsPullRule(p.GetTrouble())
	}
	return p.GetState() == refs.Failed
}

func (t *Tally) add(p *treev1.PendingRef, n int64) {
	if p == nil {
		return
	}
	keep := func(s *selection, member bool) {
		if member && n > 0 {
			s.Set(p.GetRepository()+":"+p.GetTag(), p)
		} else if member {
			s.Delete(p.GetRepository() + ":" + p.GetTag())
		}
	}
	state := p.GetState()
	keep(&t.publishing, state == refs.Unpublished)
	keep(&t.forbidden, state == refs.Waiting && causes.IsPullRule(p.GetTrouble()))
	t.bytesLeft += n * p.GetBytesLeft()
	if tree.Unpublished(p) {
		t.unpublished += n
	}
	switch {
	case state == refs.Accepted && p.GetDigest() == "":
		t.acceptedMissing += n
	case state == refs.Accepted:
		t.acceptedChanged += n
	case state != refs.Unpublished && state != refs.Drifted && state != refs.Held:
		t.todo += n
	}
}

// byCause has some refs by their exact causes. No selection is empty.
type byCause map[string]*selection

// set removes a ref, and adds it again if it is a member.
func (b *byCause) set(ref string, p *treev1.PendingRef, isMember bool) {
	for cause, refs := range *b {
		refs.Delete(ref)
		if refs.Len() == 0 {
			delete(*b, cause)
		}
	}
	if isMember {
		b.add(ref, p)
	}
}

func (b *byCause) add(ref string, p *treev1.PendingRef) {
	if *b == nil {
		*b = byCause{}
	}
	cause := causes.Exact(p.GetTrouble())
	(*b)[cause] = cmp.Or((*b)[cause], &selection{})
	(*b)[cause].Set(ref, p)
}

// lasting returns the report of a ref whose cause only a person can remove, or nil.
func (b byCause) lasting(ref string) *treev1.PendingRef {
	for _, refs := range b {
		if p, _ := refs.Get(ref); causes.LastsForImage(p.GetTrouble()) {
			return p
		}
	}
	return nil
}

// sorted returns the selections in the order of their causes.
func (b byCause) sorted() (all []*selection) {
	for _, cause := range slices.Sorted(maps.Keys(b)) {
		all = append(all, b[cause])
	}
	return all
}
