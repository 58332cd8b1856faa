// Package promotion works out what a promotion will do before its rollout starts: which images the refs get,
// in which waves, and whether the sites are ready for them.
//
// A rollout consists of items. Each item is a ref and the image that it gets, which is taken from a source
// ref. The package admin calls the methods of Planner one after another to turn a request into a rollout, or
// into the preview of a dry run.
package promotion

import (
	"context"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// Planner plans promotions. It runs at the leader of headquarters. Its main methods are these:
//
//   - Items finds the refs and their images, and Plan assigns the groups to waves.
//   - FindReleased, FindRunning and SplitUnchanged recognize what has been done already.
//   - CheckUnderWay, CheckReporters and ReportSuperseded refuse the request or warn of its effects.
//   - Preview completes the response to a dry run.
//   - NewDescriber describes the images of rollouts that have started.
type Planner struct {
	Config    *config.Config
	Env       *env.Env
	Node      *member.Member
	Router    *route.Router
	Registry  *local.Registry // It is nil at a witness.
	Content   *source.Local
	Sites     *source.Sites
	Desired   *desired.View
	Faults    *faults.Known
	Names     *naming.Names
	Publisher *publish.Publisher
	Doctor    *diagnose.Doctor
	Overview  *overview.Overview
	Explainer *causes.Explainer
	Labels    *LabelCache

	// Look asks a site of headquarters what its registry serves under a ref, on behalf of a user.
	Look func(ctx context.Context, site string, ref catalog.Ref, user string) (*adminv1.PublishResponse, error)
	// Publish asks a site of headquarters to publish the image that its registry serves under a ref, on behalf
	// of a user.
	Publish func(ctx context.Context, site string, ref catalog.Ref, user string) error
}
