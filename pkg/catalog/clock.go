package catalog

import (
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// The machine never reads a real clock, since all replicas must compute the same state. Each command carries
// the time of the leader that wrote it (Machine.commandTime). The machine's clock (Machine.clock) is normally
// the latest of these times. The constants limit how far the two may differ.
const (
	// clockSlack is how much the clocks of two leaders may differ without consequences. If a command's time is
	// behind the machine's clock by no more than that, the clock is used, so time never goes back.
	clockSlack = 10 * time.Second
	// maxClockLead is how far the machine's clock may be ahead of a leader's time before it is turned back.
	maxClockLead = 10 * time.Minute
)

// setClock advances the machine's clock to the time of a command.
//
// If the clock only ever advanced, a single command from a leader whose time is a day ahead would stop it for
// a day. So from feature.CommandTime on, the command's own time is used if it is clearly behind the clock: see
// Machine.time. From feature.ClockCorrection on, the clock itself goes back if it is far ahead.
func (m *Machine) setClock(cmd *catalogv1.Command) {
	m.commandTime = time.Time{}
	m.timeDoubted = m.level >= feature.ClockCorrection && cmd.GetTimeDoubted()
	t := cmd.GetTime()
	if t == nil || !t.IsValid() {
		return
	}

	m.commandTime = t.AsTime()
	switch {
	case m.commandTime.After(m.clock):
		m.clock = m.commandTime
	case m.timeDoubted:
		// The leader doubts its clock, so its time may be too early. Use the machine's clock instead: a
		// revocation with too early a time would miss the certificates issued since then.
		m.commandTime = m.clock
	case m.level >= feature.ClockCorrection && m.clock.Sub(m.commandTime) > maxClockLead:
		m.turnClockBack(m.commandTime)
	}
}

// turnClockBack moves the clock to just after now. It does the same with each time in a rollout that is after now.
// Each second after now becomes a nanosecond: a time 60 seconds after now ends up 60 nanoseconds after now. So
// rollouts and their steps keep their order. Records keep their times, since sites have them already.
func (m *Machine) turnClockBack(now time.Time) {
	// Dividing a duration by time.Second turns each of its seconds into a nanosecond.
	squeeze := func(t time.Time) time.Time { return now.Add(t.Sub(now) / time.Second) }
	for _, r := range m.rollouts.Items() {
		r = proto.CloneOf(r)
		eachTime(r.ProtoReflect(), func(t *timestamppb.Timestamp) {
			if t.AsTime().After(now) {
				to := squeeze(t.AsTime())
				t.Seconds = to.Unix()
				t.Nanos = int32(to.Nanosecond()) //nolint:gosec // less than a billion
			}
		})
		m.rollouts.Set(r)
	}
	// The extra nanosecond puts the clock after all times that were moved.
	m.clock = squeeze(m.clock).Add(1)
}

// eachTime calls visit for every timestamp in a message, at any depth. It skips map fields, so the message
// must not have maps of messages.
func eachTime(msg protoreflect.Message, visit func(*timestamppb.Timestamp)) {
	if t, ok := msg.Interface().(*timestamppb.Timestamp); ok {
		visit(t)
		return
	}

	msg.Range(func(field protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case field.Message() == nil || field.IsMap():
			// Skip scalars and maps.
		case field.IsList():
			for i := range v.List().Len() {
				eachTime(v.List().Get(i).Message(), visit)
			}
		default:
			eachTime(v.Message(), visit)
		}
		return true
	})
}

// time returns the time that the current command uses for records, deletions, conflicts and freezes. That is
// the machine's clock, unless the command's own time is clearly behind it. Rollouts always use the clock,
// since they depend on the order of their steps.
func (m *Machine) time() time.Time {
	isBehindClock := !m.commandTime.IsZero() && m.clock.Sub(m.commandTime) > clockSlack
	if m.level >= feature.CommandTime && isBehindClock {
		return m.commandTime
	}
	return m.clock
}

// now returns the result of Machine.time as a protobuf timestamp. It returns nil if no command has had a time
// yet.
func (m *Machine) now() *timestamppb.Timestamp {
	now := m.time()
	if now.IsZero() {
		return nil
	}
	return timestamppb.New(now)
}
