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

// urgentDuration is how long a record stays urgent. A site that connects again after that time gets the
// content as a part of its ordinary backlog.
const urgentDuration = 72 * time.Hour

// Urgent reports whether a record is urgent at the time now, which means that its content is sent before all
// other content.
func Urgent(rec *catalogv1.Record, now time.Time) bool {
	until := rec.GetLifecycle().GetUrgentUntil()
	return until != nil && now.Before(until.AsTime())
}

// setUrgent sets the time until which a record is urgent. A nil time ends the urgency. It replaces the
// record's lifecycle with a copy, since that message may be shared.
func setUrgent(rec *catalogv1.Record, until *timestamppb.Timestamp) {
	rec.Lifecycle = proto.CloneOf(cmp.Or(rec.Lifecycle, &catalogv1.Lifecycle{}))
	rec.Lifecycle.UrgentUntil = until
}

// makeUrgent makes a record urgent for urgentDuration, and reports whether it has changed the record. It
// changes nothing if the record was made urgent within the last hour, or below feature.Lifecycle.
func (e *edit) makeUrgent(rec *catalogv1.Record) (changed bool) {
	// If the urgency lasts until less than an hour before its new end, it was set within the last hour.
	until := e.machine.clock.Add(urgentDuration)
	wasJustMadeUrgent := Urgent(rec, until.Add(-time.Hour))
	if e.machine.level < feature.Lifecycle || wasJustMadeUrgent {
		return false
	}
	setUrgent(rec, timestamppb.New(until))
	return true
}

// makeUrgentForRollout makes a record urgent if this edit belongs to an urgent rollout that controls the
// record. So the urgency is renewed whenever that rollout changes the record: at its start, at each wave, and
// in a rollback.
func (e *edit) makeUrgentForRollout(rec *catalogv1.Record) {
	// The edit of a rollout has that rollout as its publisher. For all other edits, r is nil.
	r := e.readRollout(RolloutOfPublisher(e.publisher))
	if !r.GetUrgent() || r.Settled {
		return
	}

	// The rollout controls each of its refs until a later rollout "covers" it, by taking it over.
	item := itemOf(r, RefOf(rec))
	if item != nil && !e.machine.isCovered(item) {
		e.makeUrgent(rec)
	}
}

// endUrgency is called before a rollout adds the image target to a record. It ends the record's urgency unless the
// record has that image already, since another image must not inherit the priority.
func endUrgency(rec *catalogv1.Record, target *catalogv1.Descriptor) {
	isTarget := func(t Target) bool { return sameTarget(t.Descriptor, target) }
	if rec.GetLifecycle().GetUrgentUntil() != nil && !slices.ContainsFunc(Content(rec), isTarget) {
		setUrgent(rec, nil /* until */)
	}
}
