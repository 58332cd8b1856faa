package admin

import (
	"context"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/reconciler"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// makeUrgent makes a published image urgent, and returns its new record. Below the feature level nothing changes.
func (s *PublishHandlers) makeUrgent(ctx context.Context, rec *catalogv1.Record) (*catalogv1.Record, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	ref := catalog.RefOf(rec)
	raised, err := reconciler.WhileChanged(ctx, s.Env, s.Node.DiskTrouble, func() (*catalogv1.Record, error) {
		return s.Publisher.MakeUrgent(ctx, s.Desired.Project(rec), actor)
	})
	return s.Desired.Project(raised), s.Explainer.CallerError(ctx, ref, err)
}

// urgentNote says until when a record is urgent; "" if it is not. An older fanoutctl reads its first words.
func urgentNote(rec *catalogv1.Record, now time.Time) string {
	if !catalog.Urgent(rec, now) {
		return ""
	}
	return "it is urgent until " + rec.GetLifecycle().GetUrgentUntil().AsTime().Format(time.RFC3339)
}
