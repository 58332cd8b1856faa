package tree

import (
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A link is paid for by the byte, so a stream rests while nothing happens. The parent still makes a heartbeat at each
// tick, but sends it only if it has news or is due. The pause doubles with each heartbeat that was due.

// maxRest is the longest pause between two heartbeats, in ticks.
const maxRest = 15

// restingSender chooses and shortens the heartbeats for a child that understands Heartbeat.next.
type restingSender struct {
	timeouts *Timeouts
	pause    time.Duration     // until the next heartbeat is due, from the last one
	waited   time.Duration     // since the last one, counted in ticks
	state    *treev1.Heartbeat // as last sent
	document string            // the list of signing keys, as last sent
}

// stateOf returns the fields of a heartbeat that are always set. The others are set when they change.
func stateOf(h *treev1.Heartbeat) *treev1.Heartbeat {
	return &treev1.Heartbeat{
		Position: h.Position,
		Head:     h.Head,
		Freezes:  h.Freezes,
		CutOff:   h.CutOff,
		Cloned:   h.Cloned,
	}
}

// tick notes that a tick has passed.
func (r *restingSender) tick() { r.waited += r.timeouts.Stream }

// wake makes the next heartbeat due, and the pauses short again.
func (r *restingSender) wake() { r.pause = 0 }

// shorten returns what must be sent of a heartbeat; nil if it has no news and is not due.
func (r *restingSender) shorten(h *treev1.Heartbeat) *treev1.Heartbeat {
	t := r.timeouts
	state := stateOf(h)
	news := h.Unpublished != nil || h.Access != nil || h.Trust != nil || !proto.Equal(state, r.state)
	if r.waited >= r.pause {
		r.pause = max(t.Stream, min(2*r.pause, maxRest*t.Stream, t.Silence/3).Truncate(t.Stream))
	} else if !news {
		return nil
	}
	r.waited = 0
	r.state = state
	switch {
	case !news:
		h = &treev1.Heartbeat{}
	case h.Trust == nil:
	case string(h.Trust.Document) == r.document:
		h.Trust = &treev1.Trust{Newest: h.Trust.Newest}
	default:
		r.document = string(h.Trust.Document)
	}
	h.Next = durationpb.New(r.pause)
	return h
}

// restingReceiver restores what a restingSender has left out.
type restingReceiver struct {
	state    *treev1.Heartbeat
	document []byte
}

// restore adds to a heartbeat what is as in an earlier one.
func (r *restingReceiver) restore(h *treev1.Heartbeat) {
	if h.GetNext() == nil {
		return
	}
	if h.Time == nil {
		proto.Merge(h, r.state)
	}
	r.state = stateOf(h)
	if t := h.Trust; t != nil {
		if len(t.Document) == 0 {
			t.Document = r.document
		}
		r.document = t.Document
	}
}

// noteHeartbeat records the number of a heartbeat, and when the next one is due.
func (a *attachClient) noteHeartbeat(h *treev1.Heartbeat) {
	a.pause.Store(int64(min(max(h.GetNext().AsDuration(), 0), a.l.node.cfg.Timeouts.Silence/2)))
	// The first one is confirmed at once, so that a clone is noticed before its reports count for long.
	if first := a.heartbeat.Swap(h.GetNumber()) == 0 && h.GetNumber() > 0; first || h.GetNext() != nil {
		a.acked.Notify()
	}
}

// overdue returns after how much silence the parent's next heartbeat is late.
func (a *attachClient) overdue() time.Duration {
	return time.Duration(a.pause.Load()) + 2*a.l.node.cfg.Timeouts.Stream
}

// acknowledger makes the acknowledgements of one stream.
type acknowledger struct {
	a    *attachClient
	last *treev1.Ack
	sent time.Time
}

// next returns the acknowledgement to send now; nil if the stream rests and none is needed. A parent also gets one
// if its heartbeat is late, since that may wait behind a large message.
func (k *acknowledger) next() *treev1.Ack {
	l := k.a.l
	l.mu.Lock()
	children := uint32(len(l.children))
	l.mu.Unlock()
	ack := &treev1.Ack{Position: l.node.Catalog().Position(), Heartbeat: k.a.heartbeat.Load(), Children: children}
	rests := k.a.pause.Load() > 0
	last := k.last
	if rests && proto.Equal(ack, last) && time.Since(k.sent) < k.a.overdue() {
		return nil
	}
	k.last = ack
	k.sent = time.Now()
	if rests && proto.Equal(ack.Position, last.GetPosition()) {
		return &treev1.Ack{Heartbeat: ack.Heartbeat, Children: children}
	}
	return ack
}
