// Package local has what all parts of an agent share: the site's configuration, its registry, its store and
// its member of the group, and what is known of each ref there.
//
// What must survive a restart is in the store, as the state of a ref (refstate.go). The rest is in memory.
// Each kind has its own map, since their lives differ: some may be lost at any time, others last as long as a
// delivery or a record.
package local

import (
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/login"
	"github.com/fanout-io/fanout/pkg/agent/internal/calls"
	"github.com/fanout-io/fanout/pkg/agent/internal/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/metrics"
	"github.com/fanout-io/fanout/pkg/agent/internal/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/promoted"
	"github.com/fanout-io/fanout/pkg/agent/internal/work"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/tracing"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Site is this site as all parts of its agent see it.
type Site struct {
	*causes.Explainer

	Config  *config.Config
	Version string // of the software
	Logger  *slog.Logger
	Metrics *prometheus.Registry
	Counts  *metrics.Counts
	Tracer  *tracing.Tracer
	Env     *env.Env

	Store    naming.Store
	Names    *naming.Names
	Wants    registry.PlatformSelector // the platforms of an index that this site subscribes to
	Registry *registry.Client          // nil at a witness
	Embedded *registry.Embedded        // nil unless the registry is embedded
	Identity *identity.Source          // nil without TLS
	Login    *login.Provider           // nil: people can't log in
	Node     *tree.Node
	Peers    *peers.Peers

	Queue    *work.Queue
	Progress *Progress
	Events   *Events
	Checks   *Checks
	Calls    *calls.Log

	Kept        kept           // the tags that the group keeps
	Ahead       ahead          // content that is here before its tag shows it
	FirstSeen   firstSeen      // when each record came
	Standby     Standby        // refs for which another member of a shared storage works
	Receipts    receipts       // who sent how much for the deliveries in progress
	LacksLayers lacksLayers    // refs that are shown without foreign layers
	Promotions  promoted.Index // from one repository into another
	subjects    longSubjects
	shadow      shadow // see shadow.go

	TagTime Average // how long the registry takes for one tag

	faults knownFaults

	RegistryOpenSince time.Time // everybody can push to the embedded registry; zero: nobody can without a login

	RegistryChanged work.Nudge // this site changed the registry, so the marker must be raised
	OldChanged      work.Nudge // the images from before the agent may have changed
}

// New returns a site with all that follows from the configuration. The caller adds the store, the registry
// and the node.
func New(cfg *config.Config, version string, logger *slog.Logger, tracer *tracing.Tracer) *Site {
	names := &naming.Names{Rules: naming.RenameRules(cfg.Registry.Names.List())}
	return &Site{
		Explainer: &causes.Explainer{Config: cfg, Names: names, Missing: causes.NewMissing()},
		Config:    cfg, Version: version, Names: names, Logger: logger, Tracer: tracer,
		Metrics: prometheus.NewRegistry(), Counts: metrics.New(), Env: env.Real(),
		Queue: work.NewQueue(), Progress: NewProgress(cfg.Site), Events: NewEvents(cfg.Site), Checks: newChecks(),
		Kept:      kept{group: cfg.Group},
		FirstSeen: firstSeen{refMap[seenRecord]{max: MaxPushes}}, Receipts: receipts{refMap[received]{max: maxReceipts}},
		RegistryChanged: work.NewNudge(), OldChanged: work.NewNudge(),
	}
}
