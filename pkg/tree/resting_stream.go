package tree

import (
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A link may be paid for by the byte, so a stream to a child rests while nothing happens: it carries fewer and
// shorter heartbeats. The parent still creates a heartbeat at each tick, once in Timeouts.Stream. But it sends
// the heartbeat only if something in it has changed, or if the pause since the last one is over. On a quiet
// stream, the pauses are 1, 2, 4, 8 ticks and so on, up to a limit. Each heartbeat announces the next pause in
// its field Next. The child sends fewer and shorter acknowledgements too.

// maxRestTicks is the longest pause between two heartbeats, in ticks.
const maxRestTicks = 15

// minHeartbeatsPerSilence is the number of heartbeats that must fit into Timeouts.Silence, after which the child
// ends the stream.
const minHeartbeatsPerSilence = 3

// restingSender is the parent's side of a resting stream. It decides which heartbeats are sent, and leaves out
// what the child already has. It is used only for a child that understands Heartbeat.next.
type restingSender struct {
	timeouts *Timeouts
	// pause is the time from the last sent heartbeat until the next one is due.
	pause time.Duration
	// waited is the time since the last sent heartbeat, as a sum of ticks.
	waited time.Duration

	// lastPermanent has the permanentFields of the last heartbeat that was sent.
	lastPermanent *treev1.Heartbeat
	// signingKeys is the signed list of signing keys that was sent last.
	signingKeys string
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

// noteTick records that a tick has passed.
func (r *restingSender) noteTick() { r.waited += r.timeouts.Stream }

// wake makes the next heartbeat due at once, and starts again with the shortest pause.
func (r *restingSender) wake() { r.pause = 0 }

// shorten returns the part of a heartbeat that must be sent, with the time until the next one. It returns nil
// if nothing has changed and no heartbeat is due. It may modify heartbeat. It records any other result as sent,
// so the caller must send it.
func (r *restingSender) shorten(heartbeat *treev1.Heartbeat) *treev1.Heartbeat {
	permanent := permanentFields(heartbeat)
	hasOptionalField := heartbeat.Unpublished != nil || heartbeat.Access != nil || heartbeat.Trust != nil
	hasNews := hasOptionalField || !proto.Equal(permanent, r.lastPermanent)
	isDue := r.waited >= r.pause
	if !isDue && !hasNews {
		return nil
	}

	// Only a pause that has run out is doubled. A heartbeat that is sent early for its news leaves it as it is.
	if isDue {
		r.doublePause()
	}
	r.waited = 0
	r.lastPermanent = permanent

	if hasNews {
		r.omitKnownKeys(heartbeat)
	} else {
		heartbeat = &treev1.Heartbeat{} // the missing time tells the child that nothing has changed
	}
	heartbeat.Next = durationpb.New(r.pause)
	return heartbeat
}

// doublePause doubles the pause, up to its limit. The pause is a whole number of ticks, and at least one.
func (r *restingSender) doublePause() {
	tick := r.timeouts.Stream
	maxPause := min(maxRestTicks*tick, r.timeouts.Silence/minHeartbeatsPerSilence)
	doubled := min(2*r.pause, maxPause)
	r.pause = max(tick, doubled.Truncate(tick))
}

// omitKnownKeys removes the list of signing keys from a heartbeat if the child already has it. Otherwise it
// remembers the list as sent.
func (r *restingSender) omitKnownKeys(heartbeat *treev1.Heartbeat) {
	if heartbeat.Trust == nil {
		return
	}
	// Trust has two parts: Document is the list of signing keys, and Newest is headquarters' newest revision.
	if string(heartbeat.Trust.Document) == r.signingKeys {
		heartbeat.Trust = &treev1.Trust{Newest: heartbeat.Trust.Newest}
		return
	}
	r.signingKeys = string(heartbeat.Trust.Document)
}

// restingReceiver is the child's side of a resting stream. It restores what a restingSender has left out.
type restingReceiver struct {
	// lastPermanent has the permanentFields of the last heartbeat.
	lastPermanent *treev1.Heartbeat
	// signingKeys is the signed list of signing keys that was received last.
	signingKeys []byte
}

// restore completes a shortened heartbeat with the values of earlier heartbeats.
func (r *restingReceiver) restore(heartbeat *treev1.Heartbeat) {
	if heartbeat.GetNext() == nil {
		// The parent does not shorten its heartbeats.
		return
	}

	// A heartbeat without a time means that nothing has changed.
	if heartbeat.Time == nil {
		proto.Merge(heartbeat, r.lastPermanent)
	}
	r.lastPermanent = permanentFields(heartbeat)

	if t := heartbeat.Trust; t != nil {
		if len(t.Document) == 0 {
			t.Document = r.signingKeys
		}
		r.signingKeys = t.Document
	}
}

// noteHeartbeat records the number of a heartbeat and when the next one is due, and triggers an
// acknowledgement if one is needed.
func (a *attachClient) noteHeartbeat(heartbeat *treev1.Heartbeat) {
	// Limit the announced pause, so that a heartbeat counts as late before silence ends the stream.
	untilNext := max(heartbeat.GetNext().AsDuration(), 0)
	untilNext = min(untilNext, a.leader.node.cfg.Timeouts.Silence/2)
	a.heartbeatPause.Store(int64(untilNext))
	previous := a.lastHeartbeat.Swap(heartbeat.GetNumber())

	// Acknowledge at once in two cases:
	//   - It is the first heartbeat. From the acknowledged numbers, the parent notices a clone (a second agent
	//     that claims to lead this group), and it should notice that early.
	//   - The stream is resting (Next is set). The child then omits unchanged acknowledgements, so this answer
	//     shows the parent that the child is alive.
	isFirst := previous == 0 && heartbeat.GetNumber() > 0
	if isFirst || heartbeat.GetNext() != nil {
		a.ackDue.Notify()
	}
}

// overdueAfter returns the length of the silence after which the parent's next heartbeat is late. That is the
// announced pause and two more ticks.
func (a *attachClient) overdueAfter() time.Duration {
	return time.Duration(a.heartbeatPause.Load()) + 2*a.leader.node.cfg.Timeouts.Stream
}

// acknowledger creates the acknowledgements that a child sends on one stream.
type acknowledger struct {
	client *attachClient
	// last is the complete form of the last acknowledgement, and sentAt is when that was sent.
	last   *treev1.Ack
	sentAt time.Time
}

// next returns the acknowledgement to send now. On a resting stream, it returns nil if nothing has changed,
// and leaves out an unchanged position. It records the result as sent, so the caller must send it.
func (k *acknowledger) next() *treev1.Ack {
	ack := k.completeAck()
	isResting := k.client.heartbeatPause.Load() > 0
	if isResting && k.mayOmit(ack) {
		return nil
	}

	previous := k.last
	k.last = ack
	k.sentAt = time.Now()
	if isResting && proto.Equal(ack.Position, previous.GetPosition()) {
		return &treev1.Ack{Heartbeat: ack.Heartbeat, Children: ack.Children}
	}
	return ack
}

// completeAck returns an acknowledgement with all its fields.
func (k *acknowledger) completeAck() *treev1.Ack {
	l := k.client.leader
	l.mu.Lock()
	children := uint32(len(l.children))
	l.mu.Unlock()

	return &treev1.Ack{
		Position:  l.node.Catalog().Position(),
		Heartbeat: k.client.lastHeartbeat.Load(),
		Children:  children,
	}
}

// mayOmit reports whether a resting stream can do without an acknowledgement.
func (k *acknowledger) mayOmit(ack *treev1.Ack) bool {
	if !proto.Equal(ack, k.last) {
		return false
	}
	// An unchanged acknowledgement is still sent if the parent's heartbeat is late. The heartbeat may be waiting
	// behind a large message, and the parent must not take this child for dead.
	return time.Since(k.sentAt) < k.client.overdueAfter()
}
