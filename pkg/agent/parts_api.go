package agent

import (
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/admin"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/issuer"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/readers"
	"github.com/fanout-io/fanout/pkg/agent/internal/link/budgets"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/seed"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/retention/expiry"
	"github.com/fanout-io/fanout/pkg/agent/internal/retention/pins"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/diagnose"
	"github.com/fanout-io/fanout/pkg/catalog"
	webpage "github.com/fanout-io/fanout/pkg/web"
)

func (a *Agent) buildRollouts(promotions *desired.Promotions) (err error) {
	c := rollout.Config{
		Group: a.Config.Group, Headquarters: a.Config.Headquarters(),
		Rollouts: a.Config.Rollouts, Notify: a.Config.Notify,
		Node: a.Node, Propose: a.member.Change, OtherHistory: a.member.OtherHistory, Manifest: a.Store.Manifest,
		Router: a.router, Promotions: promotions, AskReceipts: a.overview.AskReceipts,
		Values: a.Store, Events: a.Events, Logger: a.Logger, Metrics: a.Metrics, Tracer: a.Tracer, Env: a.env,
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
		Config: a.Config, Identity: a.Identity, Node: a.member, Peers: a.Peers, Calls: a.Calls, Events: a.Events, Logger: a.Logger,
	}
	a.doctor = &diagnose.Doctor{
		Config: a.Config, File: a.opts.Configuration, Env: a.env, Identity: a.Identity, Login: a.Login, Node: a.member,
		Peers: a.Peers, Issuer: authority, Router: a.router, Overview: a.overview, Desired: a.desired, Refs: a.refs, Spool: a.Store.Spool(),
		Explainer: a.explainer, Faults: a.faults.All, LinkRate: a.sites.Fetcher.LinkRate,
		Registry: a.registry, Checks: a.Checks, Webhooks: a.webhooks, Notifications: &a.publisher.Webhooks,
		PolledAt: a.publisher.PolledAt, SearchMissing: a.missing.Search, Existing: a.history.Existing.Images.Load,
		Unpublished: a.refs.AllUnpublished,
	}
	why := &diagnose.Why{
		Config: a.Config, Node: a.member, Overview: a.overview, Registry: a.registry, Checks: a.Checks, Desired: a.desired,
		Refs: a.refs, Explainer: a.explainer, ReadManifest: a.content.ReadManifest, Fetches: a.sites.Fetcher.Active,
		Compare: func(ref catalog.Ref) { a.Queue.Add(queue.KeyOf(ref)) },
	}
	a.expiry = &expiry.Collector{
		Config: a.Config, Node: a.member, Refs: a.refs, Registry: a.registry, Store: a.Store, Names: a.Names,
		Comparing: a.sweeper.Comparing, Router: a.router, Events: a.Events, Logger: a.Logger,
		Desired: a.desired, Queue: a.Queue,
	}
	a.pins = &pins.Pinner{
		Config: a.Config, Env: a.env, Node: a.member, Registry: a.registry, Store: a.Store, Desired: a.desired,
		Content: a.content, Sites: a.sites, Publisher: a.publisher, Router: a.router, Pushed: wait.NewNotifier(),
		CatalogName: a.Names.CatalogName, Explainer: a.explainer, Events: a.Events, Logger: a.Logger,
	}
	a.admin = &admin.Parts{
		Version: a.Version, Config: a.Config, Env: a.env, Identity: a.Identity, Node: a.member,
		Registry: a.registry, Desired: a.desired, Content: a.content, Sites: a.sites,
		Router: a.router, Calls: a.Calls.Calls, Policies: a.faults.Policies, CatalogName: a.Names.CatalogName,
		Stored: a.refs.Stored, Reserve: a.Queue.Reserve, Expiry: a.expiry, Pins: a.pins,
		Links:   a.links,
		Auditor: a.auditor, Doctor: a.doctor, Why: why, History: a.history, Issuer: authority, Overview: a.overview,
		Publisher: a.publisher, Explainer: a.explainer, Events: a.Events, Tracer: a.spans(), Logger: a.Logger,
	}
	a.admin.Budgets = &budgets.Commands{Version: a.Version, Config: a.Config, Node: a.member, Events: a.Events, Logger: a.Logger}
	a.seed = &seed.Service{Overview: a.overview, Content: &source.Server{Sites: a.sites, Desired: a.desired}, Events: a.Events}
	itself := &admin.Server{Parts: a.admin, Local: true}
	a.issuer = &issuer.Service{Issuer: authority, Groups: itself}
	page := webpage.Config{Fabric: admin.Page{Server: itself}, Logger: a.Logger, Registerer: a.Metrics}
	if a.Login != nil {
		a.readers = readers.New(a.Login, admin.Page{Server: itself}, a.guard(guard.Login), a.Config)
		page.Readers = a.readers
	}
	a.page, err = webpage.New(page)
	return err
}
