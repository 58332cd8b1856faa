package report

import (
	"github.com/tidwall/btree"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Tally counts the refs that a site reports. It follows their changes, so no report has to read them all.
type Tally struct {
	bytesLeft, unpublished, acceptedMissing, acceptedChanged, todo int64

	failed, refused, publishing, drifted, forbidden selection
	// byRefusal has the refs that the registry has refused, by their exact cause.
	byRefusal map[string]*selection
}

// selection is some refs by name.
type selection = btree.Map[string, *treev1.PendingRef]

// replace counts another report of a ref. nil is a synced ref.
func (t *Tally) replace(was, now *treev1.PendingRef) {
	t.add(was, -1)
	t.add(now, 1)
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
	// A ref that is tried again counts as failed: an attempt may last half a minute, and the wait for it a part of a second.
	keep(&t.failed, state == refs.Failed || state == refs.Delivering && p.GetRefused())
	if cause := causes.Exact(p.GetTrouble()); p.GetRefused() && cause != "" {
		keep(t.refusedFor(cause), true)
	}
	// A push that Harbor blocks until it is scanned or signed only waits.
	keep(&t.refused, state == refs.Unpublished && p.GetAttempts() > 0 && !causes.IsPullRule(p.GetTrouble()))
	keep(&t.publishing, state == refs.Unpublished)
	keep(&t.forbidden, state == refs.Waiting && causes.IsPullRule(p.GetTrouble()))
	keep(&t.drifted, state == refs.Drifted)
	if t.bytesLeft += n * p.GetBytesLeft(); tree.Unpublished(p) {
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

func (t *Tally) refusedFor(cause string) *selection {
	if t.byRefusal == nil {
		t.byRefusal = map[string]*selection{}
	}
	if t.byRefusal[cause] == nil {
		t.byRefusal[cause] = &selection{}
	}
	return t.byRefusal[cause]
}
