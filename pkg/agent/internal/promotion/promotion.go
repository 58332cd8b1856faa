// Package promotion finds out what a promotion does, before it starts: which images the refs get, in which waves, and
// whether the sites are ready for them.
package promotion

import (
	"context"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/events"
	"github.com/fanout-io/fanout/pkg/agent/internal/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/source"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// Planner plans promotions at headquarters' root.
type Planner struct {
	Config    *config.Config
	Node      *member.Member
	Desired   *desired.View
	Faults    *faults.Known
	Registry  *local.Registry // nil at a witness
	Names     *naming.Names
	Content   *source.Local
	Doctor    *diagnose.Doctor
	Overview  *overview.Overview
	Publisher *publish.Publisher
	Explainer *causes.Explainer
	Events    *events.Log

	// Look asks a site of headquarters what its registry shows under a ref, for a user.
	Look func(ctx context.Context, site string, ref catalog.Ref, user string) (*adminv1.PublishResponse, error)
	// Publish has a site of headquarters publish what its registry shows under a ref, for a user.
	Publish func(ctx context.Context, site string, ref catalog.Ref, user string) error
}
