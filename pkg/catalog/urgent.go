package catalog

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// urgentDuration is how long a record stays urgent. A site that returns later gets it as backlog.
const urgentDuration = 72 * time.Hour

// Urgent reports whether the content of a record goes before all other content at a time.
func Urgent(rec *catalogv1.Record, now time.Time) bool {
	until := rec.GetLifecycle().GetUrgentUntil()
	return until != nil && now.Before(until.AsTime())
}

func setUrgent(rec *catalogv1.Record, until *timestamppb.Timestamp) {
	rec.Lifecycle = proto.CloneOf(cmp.Or(rec.Lifecycle, &catalogv1.Lifecycle{}))
	rec.Lifecycle.UrgentUntil = until
}

// makeUrgent makes a record urgent, and reports whether it has changed. A repeated call changes nothing within an hour.
func (e *edit) makeUrgent(rec *catalogv1.Record) bool {
	if e.machine.level < feature.Lifecycle || Urgent(rec, e.machine.clock.Add(urgentDuration-time.Hour)) {
		return false
	}
	setUrgent(rec, timestamppb.New(e.machine.clock.Add(urgentDuration)))
	return true
}

// makeUrgentForRollout makes a record urgent whenever an urgent rollout changes it: at the start, at each wave, and in a
// rollback.
func (e *edit) makeUrgentForRollout(rec *catalogv1.Record) {
	if r := e.readRollout(RolloutOfPublisher(e.publisher)); r.GetUrgent() && !r.Settled {
		if it := itemOf(r, RefOf(rec)); it != nil && !e.machine.isCovered(it) {
			e.makeUrgent(rec)
		}
	}
}

// endUrgency is for a record that gets a layer. Another image does not inherit the priority.
func endUrgency(rec *catalogv1.Record, target *catalogv1.Descriptor) {
	has := func(t Target) bool { return sameTarget(t.Descriptor, target) }
	if rec.GetLifecycle().GetUrgentUntil() != nil && !slices.ContainsFunc(Content(rec), has) {
		setUrgent(rec, nil)
	}
}
