package deliver

import (
	"context"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// StandbyError means that another member of the shared storage delivers a ref. Its text names the member.
type StandbyError struct{ Reason string }

func (e StandbyError) Error() string { return e.Reason }

// CheckTurn returns a StandbyError if another member should deliver a record to the shared storage.
func (dr *Deliverer) CheckTurn(ctx context.Context, rec *catalogv1.Record) error {
	if dr.Config.Registry.Shared == "" {
		return nil
	}
	set, ref := dr.Node.Roster().Sharing, catalog.RefOf(rec)
	if len(set) == 0 || set[0].Site == dr.Config.Site {
		return nil
	}
	first := set[0].Site
	if dr.Refs.StandBy(ref, rec.GetRevision(), first, func() string { return dr.AskProgress(ctx, ref, first) }) {
		return StandbyError{causes.SharedStorage(first).GetSummary()}
	}
	return nil
}
