package agent

import (
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/admin"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/readers"
	"github.com/fanout-io/fanout/pkg/agent/internal/operation/promotion"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	webpage "github.com/fanout-io/fanout/pkg/web"
)

// buildAPI creates the parts that serve people and other agents: the admin service and the web page.
func (a *Agent) buildAPI() (err error) {
	a.buildAdminServers()

	pageConfig := webpage.Config{Fabric: admin.Page{Server: a.admin}, Logger: a.Logger, Registerer: a.Metrics}
	if a.Login != nil {
		a.readers = readers.New(a.Login, admin.Page{Server: a.admin}, a.newGuard(guard.Login), a.Config)
		pageConfig.Readers = a.readers
	}
	a.page, err = webpage.New(pageConfig)
	return err
}

// buildAdminServers creates one admin server for each source of calls: the agent itself, its listeners, and
// the tunnel from the groups above.
func (a *Agent) buildAdminServers() {
	// All servers must share these locks. They also share the labels of images, so that each image is read once.
	releaseLocks := new(promotion.Turns)
	settingsLock := new(wait.Lock)
	labels := promotion.NewLabelCache()

	localBase := a.adminBase()
	localBase.Local = true
	a.admin = a.newAdminServer(localBase, releaseLocks, settingsLock, labels)

	a.listenerAdmin = a.newAdminServer(a.adminBase(), releaseLocks, settingsLock, labels)

	tunnelBase := a.adminBase()
	tunnelBase.Tunnel = true
	a.tunnelAdmin = a.newAdminServer(tunnelBase, releaseLocks, settingsLock, labels)
}

// adminBase returns the parts that all handlers of the admin service use.
func (a *Agent) adminBase() *admin.Base {
	return &admin.Base{
		Config:   a.Config,
		Env:      a.env,
		Node:     a.member,
		Router:   a.router,
		Overview: a.overview,
		Events:   a.Events,
		Logger:   a.Logger,
		TLS:      a.Identity != nil,
	}
}

// newAdminServer returns the admin server for one source of calls. releaseLocks serializes the changes of
// releases, and settingsLock those of the settings.
func (a *Agent) newAdminServer(
	base *admin.Base, releaseLocks *promotion.Turns, settingsLock *wait.Lock, labels *promotion.LabelCache,
) *admin.Server {
	groups := &admin.GroupHandlers{Base: base, Publisher: a.publisher, Issuer: a.issuer.Issuer}
	publishing := a.newPublishHandlers(base, groups)
	planner := a.newPlanner(publishing, labels)
	sites := &admin.SiteHandlers{
		Base:         base,
		AgentVersion: a.Version,
		Auditor:      a.auditor,
		Checks:       a.doctor,
		Expiry:       a.expiry,
		Sharing:      a.sharing,
		Refs:         a.refs,
		Clusters:     a.clusters,
	}

	return &admin.Server{
		AccessHandlers: &admin.AccessHandlers{
			Base:     base,
			Identity: a.Identity,
			CallLog:  a.Calls,
			Issuer:   a.issuer.Issuer,
			Groups:   groups,
		},
		BugReportHandlers: &admin.BugReportHandlers{
			Base:         base,
			Sites:        sites,
			ActiveConfig: a.activeConfig,
			Log:          a.recentLog,
			Metrics:      a.Metrics,
			ProfileCPU:   a.opts.ProfileCPU,
		},
		CatalogHandlers: &admin.CatalogHandlers{
			Base:      base,
			Boot:      a.loader,
			Desired:   a.desired,
			Leftovers: a.leftovers,
		},
		EventHandlers:   &admin.EventHandlers{Base: base, Recorder: a.recorder},
		GroupHandlers:   groups,
		LinkHandlers:    &admin.LinkHandlers{Base: base, Commands: a.budgetCommands, Traffic: a.links},
		PublishHandlers: publishing,
		RecordHandlers: &admin.RecordHandlers{
			Base:      base,
			Registry:  a.registry,
			Desired:   a.desired,
			Content:   a.content,
			Sites:     a.sites,
			Auditor:   a.auditor,
			Publisher: a.publisher,
			Explainer: a.explainer,
			Tracer:    a.refTracer(),
		},
		RolloutHandlers: &admin.RolloutHandlers{
			Base:         base,
			Planner:      planner,
			Releases:     releaseLocks,
			Tracer:       a.refTracer(),
			CheckProject: a.projects.BeforePublish,
			Publishing:   publishing,
		},
		SettingsHandlers: &admin.SettingsHandlers{
			Base:       base,
			Turn:       settingsLock,
			Faults:     a.faults,
			Commands:   a.budgetCommands,
			Promotions: planner,
			Content:    a.content,
		},
		SiteHandlers:   sites,
		StatusHandlers: a.newStatusHandlers(base, groups),
	}
}

func (a *Agent) newStatusHandlers(base *admin.Base, groups *admin.GroupHandlers) *admin.StatusHandlers {
	return &admin.StatusHandlers{
		Base:        base,
		Desired:     a.desired,
		Content:     a.content,
		Fetcher:     a.sites.Fetcher,
		Diagnosis:   a.diagnosis,
		Groups:      groups,
		Explainer:   a.explainer,
		LastFailure: a.upgrader.LastFailure,
	}
}

// newPublishHandlers returns the handlers with which one admin server publishes images.
func (a *Agent) newPublishHandlers(base *admin.Base, groups *admin.GroupHandlers) *admin.PublishHandlers {
	return &admin.PublishHandlers{
		Base:      base,
		Registry:  a.registry,
		Checks:    a.Checks,
		Desired:   a.desired,
		Refs:      a.refs,
		Queue:     a.queue,
		Content:   a.content,
		Remote:    a.remote,
		History:   a.history,
		Pins:      a.pins,
		Publisher: a.publisher,
		Groups:    groups,
		Explainer: a.explainer,
		Tracer:    a.refTracer(),
	}
}

// newPlanner returns the promotion planner of one admin server.
func (a *Agent) newPlanner(publishing *admin.PublishHandlers, labels *promotion.LabelCache) *promotion.Planner {
	return &promotion.Planner{
		Sites:     a.sites,
		Config:    a.Config,
		Env:       a.env,
		Node:      a.member,
		Router:    a.router,
		Registry:  a.registry,
		Content:   a.content,
		Desired:   a.desired,
		Faults:    a.faults,
		Names:     a.Names,
		Publisher: a.publisher,
		Doctor:    a.doctor,
		Overview:  a.overview,
		Explainer: a.explainer,
		Labels:    labels,
		// A promotion first publishes the pushed images. It does so through the handlers, because they check
		// the rights of the caller.
		Look:    publishing.LookUpAt,
		Publish: publishing.PublishAt,
	}
}
