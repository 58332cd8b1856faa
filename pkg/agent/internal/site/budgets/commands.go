package budgets

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/internal/rules/named"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/config"
)

// Commands implements the users' commands that check budgets and change overrides. Its methods return gRPC
// status errors or errors of the catalog.
type Commands struct {
	// Version is the version of this agent's software.
	Version string
	Config  *config.Config
	Node    *member.Member
	Events  *telemetry.Events
	Logger  *slog.Logger
}

// Merge returns the budgets that result from applying a request to the current budgets. A request without
// Upsert and Remove replaces all budgets.
func Merge(current []*catalogv1.Budget, req *adminv1.SetBudgetsRequest) ([]*catalogv1.Budget, error) {
	if !req.GetUpsert() && len(req.GetRemove()) == 0 {
		return req.GetBudgets(), nil
	}
	all, unknown, ok := named.Apply(current, req.GetBudgets(), req.GetRemove())
	if !ok {
		return nil, status.Errorf(codes.NotFound, "there is no budget %q; 'fanoutctl get budgets' lists them", unknown)
	}
	return all, nil
}

// Override replaces the budget of the link from this site's group to its parent, for a limited time. If
// override is nil, it ends the active override.
func (c *Commands) Override(
	ctx context.Context, override *catalogv1.RateOverride, actor string,
) (*adminv1.OverrideRateResponse, error) {
	group := c.Config.Group
	if c.Config.Headquarters() {
		return nil, status.Errorf(codes.FailedPrecondition, "%s has no link to a parent; name a group below it", group)
	}
	// A leader of an older version would not understand the change.
	if !c.Node.WaitForLevel(ctx, feature.Lifecycle) {
		return nil, status.Errorf(codes.FailedPrecondition, "budgets can't be stored yet: upgrade all members of %s first", group)
	}

	override = proto.CloneOf(override)
	if override != nil {
		override.By = actor
	}
	change := &catalogv1.Change{
		Kind: &catalogv1.Change_SetRateOverride{SetRateOverride: &catalogv1.SetRateOverride{Override: override}},
	}
	whyUnchanged, err := c.Node.ChangeOrReason(ctx, actor, change)

	switch {
	case err != nil:
		return nil, err
	case override != nil:
		c.Logger.Info("the budget was overridden", "actor", actor, "link", budget.FormatRate(override.GetRate()), "until",
			override.GetUntil().AsTime(), "reason", override.GetReason())
		c.Events.Normal("RateOverridden", "" /* ref */, group+": "+DescribeOverride(override))
	case whyUnchanged == "":
		// The catalog has changed, so an override was active and has now ended.
		c.Logger.Info("the override of the budget was ended", "actor", actor)
		c.Events.Normal("RateOverrideEnded", "" /* ref */, group+", by "+actor)
	}
	return &adminv1.OverrideRateResponse{Group: group, Override: override}, nil
}

// DescribeOverride returns the rate of an override, its end, who set it and why.
func DescribeOverride(o *catalogv1.RateOverride) string {
	text := fmt.Sprintf("its rate is %s until %s, set by %s", budget.FormatRate(o.GetRate()),
		o.GetUntil().AsTime().UTC().Format(time.RFC3339), o.GetBy())
	if o.GetReason() != "" {
		text += " (" + o.GetReason() + ")"
	}
	return text
}
