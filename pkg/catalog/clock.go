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
// the latest of these times.
//
// A single command from a leader whose time is a day ahead would then stop the clock for a day. So if a
// command's time is behind the clock, the result depends on the difference:
//
//	up to clockSlack         the command uses the clock
//	more than clockSlack     the command uses its own time (from feature.CommandTime on)
//	more than maxClockLead   the clock is turned back (from feature.ClockCorrection on)

const (
	// clockSlack is how much the clocks of two leaders may differ without consequences. If a command's time is
	// behind the machine's clock by no more than that, the clock is used, so time never goes back.
	clockSlack = 10 * time.Second
	// maxClockLead is how far the machine's clock may be ahead of a leader's time before it is turned back.
	maxClockLead = 10 * time.Minute
)

// setClock stores the time of a command, and moves the machine's clock accordingly.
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

// turnClockBack moves the clock to just after now. It does the same with each time in a rollout that is after
// now, in a way that keeps the order of the rollouts and their steps. Records keep their times, since sites
// have them already.
func (m *Machine) turnClockBack(now time.Time) {
	squeezeIfLater := func(t *timestamppb.Timestamp) {
		if t.AsTime().After(now) {
			to := squeezeToward(now, t.AsTime())
			t.Seconds = to.Unix()
			t.Nanos = int32(to.Nanosecond()) //nolint:gosec // less than a billion
		}
	}
	for _, stored := range m.rollouts.Items() {
		r := proto.CloneOf(stored)
		eachTime(r.ProtoReflect(), squeezeIfLater)
		m.rollouts.Set(r)
	}

	// The extra nanosecond puts the clock after all times that were moved.
	m.clock = squeezeToward(now, m.clock).Add(time.Nanosecond)
}

// squeezeToward moves a later time t close to now, by turning each second between them into a nanosecond. For
// example, a time 60 seconds after now ends up 60 nanoseconds after now.
func squeezeToward(now, t time.Time) time.Time {
	return now.Add(t.Sub(now) / time.Second)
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
