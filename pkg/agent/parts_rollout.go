package agent

import (
	"context"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/trust"
)

// buildRollout creates the part that runs rollouts, which move tags in one wave of groups after another.
func (a *Agent) buildRollout() (err error) {
	cfg := rollout.Config{
		Group:        a.Config.Group,
		Site:         a.Config.Site,
		Headquarters: a.Config.Headquarters(),
		Rollouts:     a.Config.Rollouts,
		Notify:       a.notify,
		AskRunning:   a.clusters.Ask,
		Node:         a.member,
		Store:        a.Store,
		Router:       a.router,
		Promotions:   a.promotions,
		// A receipt is a site's signed statement of which image it has for a ref. The overview, which is
		// created later, asks other sites for their receipts, and signs those of this site.
		AskReceipts: func(ctx context.Context, site string, refs []string) (*adminv1.ReceiptsResponse, error) {
			return a.overview.AskReceipts(ctx, site, refs)
		},
		AskServed: func(ctx context.Context, group, site string, refs []string) ([]trust.Receipt, error) {
			return a.overview.AskServed(ctx, group, site, refs)
		},
		Events:  a.Events,
		Logger:  a.Logger,
		Metrics: a.Metrics,
		Tracer:  a.Tracer,
		Env:     a.env,
	}
	if a.Config.Trust.Records == "signed" && a.Identity != nil {
		cfg.VerifySigned = a.Identity.VerifySigned
	}

	a.rollouts, err = rollout.New(cfg)
	return err
}
