package tree

import (
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A link is paid for by the byte, so a stream rests while nothing happens. The parent still makes a heartbeat at each
// tick, but sends it only if it has news or is due. The pause doubles with each heartbeat that was due.

// maxRestTicks is the longest pause between two heartbeats, in ticks.
const maxRestTicks = 15

// restingSender chooses and shortens the heartbeats for a child that understands Heartbeat.next.
type restingSender struct {
	timeouts *Timeouts
	pause    time.Duration     // until the next heartbeat is due, from the last one
	waited   time.Duration     // since the last one, counted in ticks
	state    *treev1.Heartbeat // as last sent
	document string            // the list of signing keys, as last sent
}

// permanentFields returns the fields that every complete heartbeat has, apart from its time and number. The
// other fields are set only when they have changed.
func permanentFields(h *treev1.Heartbeat) *treev1.Heartbeat {
	return &treev1.Heartbeat{
		Position: h.Position,
		Head:     h.Head,
		Freezes:  h.Freezes,
		CutOff:   h.CutOff,
		Cloned:   h.Cloned,
	}
}

// tick records that a tick has passed.
func (r *restingSender) tick() { r.waited += r.timeouts.Stream }

// wake makes the next heartbeat due at once, and starts again with the shortest pause.
func (r *restingSender) wake() { r.pause = 0 }

// shorten returns the part of a heartbeat that must be sent, with the time until the next one. It returns nil
// if nothing has changed and no heartbeat is due. It may modify heartbeat.
func (r *restingSender) shorten(heartbeat *treev1.Heartbeat) *treev1.Heartbeat {
	timeouts := r.timeouts
	state := permanentFields(heartbeat)
	hasNews := heartbeat.Unpublished != nil || heartbeat.Access != nil || heartbeat.Trust != nil || !proto.Equal(state, r.state)
	if r.waited >= r.pause {
		r.pause = max(timeouts.Stream, min(2*r.pause, maxRestTicks*timeouts.Stream, timeouts.Silence/3).Truncate(timeouts.Stream))
	} else if !hasNews {
		return nil
	}
	r.waited = 0
	r.state = state
	switch {
	case !hasNews:
		heartbeat = &treev1.Heartbeat{}
	case heartbeat.Trust == nil:
	case string(heartbeat.Trust.Document) == r.document:
		heartbeat.Trust = &treev1.Trust{Newest: heartbeat.Trust.Newest}
	default:
		r.document = string(heartbeat.Trust.Document)
	}
	heartbeat.Next = durationpb.New(r.pause)
	return heartbeat
}

// restingReceiver restores what a restingSender has left out.
type restingReceiver struct {
	state    *treev1.Heartbeat
	document []byte
}

// restore completes a shortened heartbeat with the values of earlier heartbeats.
func (r *restingReceiver) restore(heartbeat *treev1.Heartbeat) {
	if heartbeat.GetNext() == nil {
		// The parent does not shorten its heartbeats.
		return
	}

	// A heartbeat without a time means that nothing has changed.
	if heartbeat.Time == nil {
		proto.Merge(heartbeat, r.state)
	}
	r.state = permanentFields(heartbeat)

	if t := heartbeat.Trust; t != nil {
		if len(t.Document) == 0 {
			t.Document = r.document
		}
		r.document = t.Document
	}
}

// noteHeartbeat records the number of a heartbeat and when the next one is due, and triggers an
// acknowledgement if one is needed.
func (a *attachClient) noteHeartbeat(heartbeat *treev1.Heartbeat) {
	a.heartbeatPause.Store(int64(min(max(heartbeat.GetNext().AsDuration(), 0), a.leader.node.cfg.Timeouts.Silence/2)))
	// The first one is confirmed at once, so that a clone is noticed before its reports count for long.
	if first := a.lastHeartbeat.Swap(heartbeat.GetNumber()) == 0 && heartbeat.GetNumber() > 0; first || heartbeat.GetNext() != nil {
		a.ackDue.Notify()
	}
}

// overdueAfter returns the length of the silence after which the parent's next heartbeat is late. That is the
// announced pause and two more ticks.
func (a *attachClient) overdueAfter() time.Duration {
	return time.Duration(a.heartbeatPause.Load()) + 2*a.leader.node.cfg.Timeouts.Stream
}

// acknowledger makes the acknowledgements of one stream.
type acknowledger struct {
	client *attachClient
	last   *treev1.Ack
	sentAt time.Time
}

// next returns the acknowledgement to send now. On a resting stream, it returns nil if nothing has changed,
// and leaves out an unchanged position.
func (k *acknowledger) next() *treev1.Ack {
	l := k.client.leader
	l.mu.Lock()
	children := uint32(len(l.children))
	l.mu.Unlock()
	ack := &treev1.Ack{Position: l.node.Catalog().Position(), Heartbeat: k.client.lastHeartbeat.Load(), Children: children}
	isResting := k.client.heartbeatPause.Load() > 0
	last := k.last
	if isResting && proto.Equal(ack, last) && time.Since(k.sentAt) < k.client.overdueAfter() {
		return nil
	}
	k.last = ack
	k.sentAt = time.Now()
	if isResting && proto.Equal(ack.Position, last.GetPosition()) {
		return &treev1.Ack{Heartbeat: ack.Heartbeat, Children: children}
	}
	return ack
}
