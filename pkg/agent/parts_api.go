package agent

import (
	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/admin"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/readers"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/operation/pins"
	"github.com/fanout-io/fanout/pkg/agent/internal/operation/promotion"
	"github.com/fanout-io/fanout/pkg/agent/internal/operation/seed"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/retention/expiry"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/budgets"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/issuer"
	"github.com/fanout-io/fanout/pkg/catalog"
	webpage "github.com/fanout-io/fanout/pkg/web"
)

func (a *Agent) buildRollouts(promotions *desired.Promotions) (err error) {
	c := rollout.Config{
		Group: a.Config.Group, Headquarters: a.Config.Headquarters(),
		Rollouts: a.Config.Rollouts, Notify: a.notify, AskRunning: a.clusters.Ask,
		Node: a.member, Store: a.Store, Router: a.router, Promotions: promotions, AskReceipts: a.overview.AskReceipts,
		Events: a.Events, Logger: a.Logger, Metrics: a.Metrics, Tracer: a.Tracer, Env: a.env,
	}
	if a.Config.Trust.Records == "signed" && a.Identity != nil {
		c.VerifySigned = a.Identity.VerifySigned
	}
	a.rollouts, err = rollout.New(c)
	return err
}

// buildAdmin creates the parts that answer people and other agents.
func (a *Agent) buildAdmin() (err error) {
	authority := &issuer.Issuer{
		Config: a.Config, Env: a.env, Identity: a.Identity, Node: a.member, Peers: a.Peers, Calls: a.Calls, Events: a.Events, Logger: a.Logger,
	}
	a.doctor = &diagnose.Doctor{
		Config: a.Config, File: a.opts.Configuration, Env: a.env, Identity: a.Identity, Login: a.Login, Node: a.member,
		Peers: a.Peers, Issuer: authority, Router: a.router, Overview: a.overview, Desired: a.desired, Refs: a.refs,
		Explainer: a.explainer, Faults: a.faults, Fetcher: a.sites.Fetcher, Spool: a.Store.Spool(), Disk: a.space,
		Registry: a.registry, Checks: a.Checks, Sharing: a.sharing, Webhooks: a.webhooks, Publisher: a.publisher,
		Missing: a.missing, Existing: &a.history.Existing, ImageSaving: a.deltas.ImageSaving, Pull: a.pullState,
		Guard: a.harborGuard, Notify: a.notify, Conditions: func() problem.Report { return a.health.Conditions() },
	}
	a.expiry = &expiry.Collector{
		Config: a.Config, Node: a.member, Refs: a.refs, Registry: a.registry, Store: a.Store, Names: a.Names,
		Comparing: a.sweeper.Comparing, Router: a.router, Events: a.Events, Logger: a.Logger,
		Desired: a.desired, Queue: a.queue, ForgetClusters: a.clusters.ForgetSilent, OnDemand: a.onDemand.Noted,
	}
	a.pins = &pins.Pinner{
		Config: a.Config, Env: a.env, Node: a.member, Registry: a.registry, Store: a.Store, Desired: a.desired,
		Content: a.content, Sites: a.sites, Publisher: a.publisher, Router: a.router, Pushed: wait.NewNotifier(),
		CatalogName: a.Names.CatalogName, Explainer: a.explainer, Events: a.Events, Logger: a.Logger,
	}
	a.buildAdminServers(authority)
	a.seed = &seed.Service{
		Overview: a.overview, Content: &source.Server{Sites: a.sites, Desired: a.desired}, Space: a.space, Events: a.Events,
	}
	a.issuer = &issuer.Service{Issuer: authority, Groups: a.admin}
	page := webpage.Config{Fabric: admin.Page{Server: a.admin}, Logger: a.Logger, Registerer: a.Metrics}
	if a.Login != nil {
		a.readers = readers.New(a.Login, admin.Page{Server: a.admin}, a.guard(guard.Login), a.Config)
		page.Readers = a.readers
	}
	a.page, err = webpage.New(page)
	return err
}

// buildAdminServers creates the admin service for each kind of caller: the agent itself, its listeners, and the tunnel.
func (a *Agent) buildAdminServers(authority *issuer.Issuer) {
	why := &diagnose.Why{
		Config: a.Config, Env: a.env, Node: a.member, Overview: a.overview, Registry: a.registry, Checks: a.Checks, Desired: a.desired,
		Refs: a.refs, Explainer: a.explainer, Content: a.content, Fetcher: a.sites.Fetcher,
		Compare: func(ref catalog.Ref) { a.queue.Add(queue.KeyOf(ref)) },
	}
	commands := &budgets.Commands{Version: a.Version, Config: a.Config, Node: a.member, Events: a.Events, Logger: a.Logger}
	// All servers must share these locks.
	releases, settings := new(promotion.Turns), new(wait.Lock)

	server := func(base *admin.Base) *admin.Server {
		groups := &admin.GroupHandlers{Base: base, Publisher: a.publisher, Issuer: authority}
		publishing := &admin.PublishHandlers{
			Base: base, Registry: a.registry, Checks: a.Checks, Desired: a.desired, Refs: a.refs, Queue: a.queue,
			Content: a.content, Remote: a.remote, History: a.history, Pins: a.pins, Publisher: a.publisher,
			Groups: groups, Explainer: a.explainer, Tracer: a.spans(),
		}
		planner := &promotion.Planner{
			Config: a.Config, Env: a.env, Node: a.member, Router: a.router, Registry: a.registry, Content: a.content,
			Desired: a.desired, Faults: a.faults, Names: a.Names, Publisher: a.publisher, Doctor: a.doctor,
			Overview: a.overview, Explainer: a.explainer,
			Look: publishing.LookAt, Publish: publishing.PublishAt,
		}
		sites := &admin.SiteHandlers{
			Base: base, AgentVersion: a.Version, Auditor: a.auditor, Checks: a.doctor, Expiry: a.expiry, Sharing: a.sharing,
			Clusters: a.clusters,
		}
		return &admin.Server{
			AccessHandlers: &admin.AccessHandlers{
				Base: base, Identity: a.Identity, CallLog: a.Calls, Issuer: authority, Groups: groups,
			},
			BugReportHandlers: &admin.BugReportHandlers{
				Base: base, Sites: sites, ActiveConfig: a.activeConfig, Log: a.log, Metrics: a.Metrics, ProfileCPU: a.opts.ProfileCPU,
			},
			CatalogHandlers: &admin.CatalogHandlers{Base: base, Boot: a.loader, Desired: a.desired, Leftovers: a.leftovers},
			EventHandlers:   &admin.EventHandlers{Base: base, Recorder: a.recorder},
			GroupHandlers:   groups,
			LinkHandlers:    &admin.LinkHandlers{Base: base, Commands: commands, Traffic: a.links},
			PublishHandlers: publishing,
			RecordHandlers: &admin.RecordHandlers{
				Base: base, Registry: a.registry, Desired: a.desired, Content: a.content, Sites: a.sites,
				Auditor: a.auditor, Publisher: a.publisher, Explainer: a.explainer, Tracer: a.spans(),
			},
			RolloutHandlers: &admin.RolloutHandlers{
				Base: base, Planner: planner, Releases: releases, Tracer: a.spans(), CheckProject: a.projects.BeforePublish,
				Publishing: publishing,
			},
			SettingsHandlers: &admin.SettingsHandlers{
				Base: base, Turn: settings, Faults: a.faults, Commands: commands, Promotions: planner, Content: a.content,
			},
			SiteHandlers: sites,
			StatusHandlers: &admin.StatusHandlers{
				Base: base, Desired: a.desired, Content: a.content, Fetcher: a.sites.Fetcher, Diagnosis: why,
				Groups: groups, Explainer: a.explainer,
			},
		}
	}
	local, tunnel := a.adminBase(), a.adminBase()
	local.Local, tunnel.Tunnel = true, true
	a.admin, a.listenerAdmin, a.tunnelAdmin = server(local), server(a.adminBase()), server(tunnel)
}

// adminBase returns the parts that all handlers of the admin service use.
func (a *Agent) adminBase() *admin.Base {
	return &admin.Base{
		Config: a.Config, Env: a.env, Node: a.member, Router: a.router, Overview: a.overview, Events: a.Events, Logger: a.Logger,
		TLS: a.Identity != nil,
	}
}
