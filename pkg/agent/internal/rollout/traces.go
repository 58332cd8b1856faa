package rollout

import (
	"context"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tracing"
)

// These are the names of the spans. Each is explained in docs/reference/telemetry.md.
const (
	SpanPromote = "promote"
	spanWave    = "wave"
	spanRollout = "rollout"
)

// TracePromotion ends the span of a promotion that has started its rollout.
func TracePromotion(span *tracing.Span, r *catalogv1.Rollout) {
	if !span.Recorded() {
		return
	}
	describeRollout(span, r)
	span.Text(tracing.Actor, r.GetActor())
	span.End()
}

// describeRollout adds the ID and the refs of a rollout to a span.
func describeRollout(span *tracing.Span, r *catalogv1.Rollout) {
	span.Text(tracing.Rollout, r.GetId())
	var refs []string
	for _, it := range r.GetItems() {
		refs = append(refs, it.GetRepository()+":"+it.GetTag())
	}
	span.Texts(tracing.Refs, refs)
}

// spanRecorder records a span for each wave and each rollout that ends during one term of leadership. Whatever
// ended before the term gets no span from this leader: an earlier leader may have recorded one, and a span
// must never be recorded twice.
type spanRecorder struct {
	tracer *tracing.Tracer
	// ended contains the parts of each rollout that had ended at the last update, by rollout ID. It is nil
	// before the first update.
	ended map[string]*endedParts
}

// endedParts records which waves of a rollout have ended, by index, and whether the rollout itself has.
type endedParts struct {
	waves   map[int]bool
	rollout bool
}

// add adds the parts of r that have ended by now.
func (e *endedParts) add(r *catalogv1.Rollout) {
	for i, w := range r.GetWaves() {
		if w.GetClosed() != nil {
			e.waves[i] = true
		}
	}
	if catalog.Ended(r) {
		e.rollout = true
	}
}

// update records spans for the waves and rollouts that have ended since the last update. The first update
// records none.
func (s *spanRecorder) update(list []*catalogv1.Rollout) {
	if s.tracer == nil {
		return
	}

	isFirstUpdate := s.ended == nil
	// The map is rebuilt, so that it drops the rollouts that are no longer listed.
	listed := map[string]*endedParts{}
	for _, r := range list {
		ended := s.ended[r.GetId()]
		if ended == nil {
			ended = &endedParts{waves: map[int]bool{}}
		}
		if !isFirstUpdate {
			s.recordNewlyEnded(r, ended)
		}
		ended.add(r)
		listed[r.GetId()] = ended
	}
	s.ended = listed
}

// recordNewlyEnded records a span for each part of r that has ended, and is not in earlier.
func (s *spanRecorder) recordNewlyEnded(r *catalogv1.Rollout, earlier *endedParts) {
	for i, w := range r.GetWaves() {
		// A wave that was closed without being opened has no start, and so gets no span.
		hasRun := w.GetOpened() != nil && w.GetClosed() != nil
		if hasRun && !earlier.waves[i] {
			s.recordWave(r, i)
		}
	}
	if catalog.Ended(r) && !earlier.rollout {
		s.recordRollout(r)
	}
}

// start starts a span in the trace of the rollout's promotion. If the promotion has no trace, it returns nil,
// which is a valid span that records nothing.
func (s *spanRecorder) start(r *catalogv1.Rollout, name string, from tracing.From) *tracing.Span {
	if !tracing.Valid(r.GetTraceparent()) {
		return nil // The agent that started the rollout sent no traces.
	}
	from.Parent = r.GetTraceparent()
	_, span := s.tracer.StartFrom(context.Background(), name, from)
	return span
}

func (s *spanRecorder) recordWave(r *catalogv1.Rollout, i int) {
	w := r.GetWaves()[i]
	span := s.start(r, spanWave, tracing.From{At: w.GetOpened().AsTime()})
	span.Text(tracing.Rollout, r.GetId())
	span.Text(tracing.Wave, w.GetName())
	span.Texts(tracing.Groups, r.GetPlan().GetWaves()[i].GetGroups())
	setOutcome(span, w.GetPhase(), w.GetPhase() == catalog.WaveFailed)
	span.EndAt(w.GetClosed().AsTime())
}

func (s *spanRecorder) recordRollout(r *catalogv1.Rollout) {
	span := s.start(r, spanRollout, tracing.From{At: r.GetStarted().AsTime()})
	describeRollout(span, r)
	setOutcome(span, r.GetPhase(), r.GetPhase() != catalog.RolloutSucceeded)
	span.EndAt(r.GetEnded().AsTime())
}

// setOutcome records a phase in a span. It leaves out the reason, which may contain a check's address with a
// secret in it.
func setOutcome(span *tracing.Span, phase string, failed bool) {
	span.Text(tracing.Outcome, phase)
	if failed {
		span.Fail(phase, "" /* message */)
	}
}
