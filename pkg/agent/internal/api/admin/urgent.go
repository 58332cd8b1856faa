package admin

import (
	"context"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/reconciler"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// makeUrgent makes a published image urgent, so that it is sent before all others, and returns its record as
// this group should serve it. It changes nothing if the group's feature level is too low for urgent images, or
// if the ref has expired or has another image by now.
func (s *PublishHandlers) makeUrgent(ctx context.Context, rec *catalogv1.Record) (*catalogv1.Record, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}

	ref := catalog.RefOf(rec)
	urgentRecord, err := reconciler.WhileChanged(ctx, s.Env, s.Node.DiskTrouble, func() (*catalogv1.Record, error) {
		return s.Publisher.MakeUrgent(ctx, s.Desired.Project(rec), actor)
	})
	return s.Desired.Project(urgentRecord), s.Explainer.CallerError(ctx, ref, err)
}

// urgentNote returns a note that states until when a record is urgent, or "" if the record is not urgent.
// Older versions of fanoutctl recognize the note by its first words, so these must not change.
func urgentNote(rec *catalogv1.Record, now time.Time) string {
	if !catalog.Urgent(rec, now) {
		return ""
	}
	return "it is urgent until " + rec.GetLifecycle().GetUrgentUntil().AsTime().Format(time.RFC3339)
}
