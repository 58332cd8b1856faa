// Package rollout drives rollouts, which move the tags of a promotion to new images, one wave of groups after
// another. It runs only on the leader of headquarters.
//
// The state machine of a rollout is in pkg/catalog. This package supplies it with facts: a Controller observes
// the groups, runs the checks of gates and measures time, and proposes these observations to the catalog. A
// Runner starts a Controller for each term of leadership, and reports the steps of rollouts as events,
// notifications, metrics and traces.
package rollout

import (
	"context"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/notify"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/tracing"
	"github.com/fanout-io/fanout/pkg/trust"
)

// Events records the events that "fanoutctl events" displays.
type Events interface {
	Normal(reason, ref, message string)
	Warning(reason, ref, message string)
	AddSentence(kind, reason string, refs []string, message *sentence.Sentence, full string)
}

// Config has everything that a Runner needs.
type Config struct {
	// Group is the path of this site's group.
	Group string
	// Site is the name of this site.
	Site string
	// Headquarters is true if that group is headquarters. Otherwise Run does nothing.
	Headquarters bool
	Rollouts     config.Rollouts

	Node       *member.Member
	Router     *route.Router
	Store      naming.Store
	Promotions *desired.Promotions
	// AskReceipts asks a site for signed receipts of refs.
	AskReceipts func(ctx context.Context, site string, refs []string) (*adminv1.ReceiptsResponse, error)
	// AskServed asks a site which images its registry serves now for refs, and verifies its answer.
	AskServed func(ctx context.Context, group, site string, refs []string) ([]trust.Receipt, error)
	// AskRunning asks a group how some images run in its clusters, and verifies its answer.
	AskRunning func(context.Context, *adminv1.RunningRequest) (*adminv1.RunningAnswer, error)
	// VerifySigned verifies the signature of receipts. If it is nil, rollouts require no receipts.
	VerifySigned func(message, signature []byte, certificates [][]byte) (identity.ID, error)

	// Env provides the clock, and the network connections for checks.
	Env     *env.Env
	Notify  *notify.Targets
	Events  Events
	Logger  *slog.Logger
	Metrics prometheus.Registerer
	// Tracer may be nil.
	Tracer *tracing.Tracer
}

// Runner runs the rollouts while this agent is the leader of headquarters. Everything that the next leader
// needs is in the catalog.
type Runner struct {
	Config

	gauges *gauges
}

// New returns a Runner, and registers its metrics. It starts nothing.
func New(c Config) (r *Runner, err error) {
	r = &Runner{Config: c}
	r.gauges, err = newGauges(r.Metrics)
	if err != nil {
		return nil, err
	}
	return r, nil
}

// Run runs the rollouts whenever this agent is the leader of headquarters, until ctx ends.
func (r *Runner) Run(ctx context.Context) {
	if !r.Headquarters {
		return
	}

	changed, stop := r.Node.WatchRoster()
	defer stop()
	for {
		if term, isLeader := r.Node.RootContext(ctx); isLeader {
			r.runTerm(term)
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}

// runTerm runs the rollouts for one term of leadership, which ends with ctx.
func (r *Runner) runTerm(ctx context.Context) {
	catalogChanged, stopCatalog := r.Node.Watch()
	defer stopCatalog()
	healthChanged, stopHealth := r.Node.WatchHealth()
	defer stopHealth()
	receipts := r.newReceiptCache(ctx)
	defer receipts.wait()
	served := r.newServedTags(ctx)
	defer served.wait()

	controller := r.newController(receipts, served)

	// The following parts only follow the catalog, and are updated with each snapshot that the controller observes.
	steps := newStepFinder(r.reportStep)
	spans := &spanRecorder{tracer: r.Tracer}
	freezes := freezeReporter{}
	archive := &archiver{propose: r.Node.Change, logger: r.Logger}
	defer r.gauges.reset()
	defer r.Notify.EndTerm()

	groupReports := func() []*treev1.GroupHealth { return r.Node.Health().Groups }
	onSnapshot := func(snap *catalog.Snapshot) {
		freezes.update(r.Env.Now(), r.Group, groupReports, r.Events)
		r.gauges.update(snap.Rollouts())
		steps.Update(snap)
		spans.update(snap.Rollouts())
		archive.update(ctx, time.Now(), snap)
	}
	controller.Run(ctx, catalogChanged, healthChanged, onSnapshot)
}

// newController returns the Controller for one term. receipts is nil if rollouts require no receipts.
func (r *Runner) newController(receipts *receiptCache, served *servedTags) *Controller {
	settings := r.Rollouts
	c := &Controller{
		Env:           r.Env,
		Group:         r.Group,
		Site:          r.Site,
		Catalog:       r.Node.Catalog,
		AskRunning:    r.AskRunning,
		loadLocation:  time.LoadLocation,
		Client:        newCheckClient(r.Env, settings.Checks, settings.Logins...),
		MeasureClient: newMeasureClient(r.Env, settings.Checks, settings.Logins...),
		Logger:        r.Logger,
		Propose: func(ctx context.Context, change *catalogv1.Change) error {
			return r.Node.Change(ctx, "fanout" /* actor */, change)
		},
		Health: func(refs ...catalog.Ref) FabricView {
			v := r.Node.Health(refs...)
			return FabricView{
				Groups:          v.Groups,
				Sites:           v.Sites,
				Pending:         v.Pending,
				HasOtherHistory: r.Node.HasOtherHistory,
				MissingReceipt:  receipts.missingFunc(),
				Served:          served.answer,
			}
		},
		exceptions: exceptionRequests{ask: r.askException},
		signatures: &signaturePublisher{
			ownGroup:   r.Group,
			manifest:   r.Store.Manifest,
			propose:    r.Node.Change,
			promotions: r.Promotions,
			logger:     r.Logger,
		},
	}
	return c.init()
}
