package agent

import (
	"crypto/tls"
	"errors"

	"golang.org/x/time/rate"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/episodes"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/report"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/traffic"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// buildObserve creates the parts that observe the sites and groups, and explain their state.
func (a *Agent) buildObserve() error {
	a.overview = overview.New(overview.Deps{
		Config:    a.Config,
		Env:       a.env,
		Identity:  a.Identity,
		Node:      a.member,
		Desired:   a.desired,
		Refs:      a.refs,
		Registry:  a.registry,
		History:   a.history,
		Store:     a.Store,
		Router:    a.router,
		Explainer: a.explainer,
		Clusters:  a.clusters,
		Compare:   func(ref catalog.Ref) { a.queue.AddUnlessWaiting(queue.KeyOf(ref)) },
	})
	a.recorder = &episodes.Recorder{
		Config:   a.Config,
		Env:      a.env,
		Node:     a.Node,
		Overview: a.overview,
		Events:   a.Events,
		Logger:   a.Logger,
		RanUntil: a.ranUntil,
		Notify:   a.notify,
		Muted:    a.member.Unofficial,
	}

	if err := errors.Join(a.buildLinks(), a.buildReports()); err != nil {
		return err
	}
	a.buildDiagnosis()
	return nil
}

// buildLinks creates the part that reports the traffic on the link to the parent group.
func (a *Agent) buildLinks() error {
	// bitsPerSecond returns the limit of a limiter, or 0 if it is unlimited.
	bitsPerSecond := func(l *rate.Limiter) int64 {
		if bytes := l.Limit(); bytes != rate.Inf {
			return 8 * int64(bytes)
		}
		return 0
	}

	a.links = &traffic.Site{
		Config:   a.Config,
		Env:      a.env,
		Node:     a.member,
		Meter:    a.meter,
		Capacity: a.sites.Fetcher.LinkRate,
		Logger:   a.Logger,
		Backlog: &traffic.Backlog{
			Refs:    a.refs,
			Desired: a.desired,
			Store:   a.Store.Store,
			Saving:  a.deltas.Saving,
		},
		StoredRate: &traffic.StoredRate{Fetcher: a.sites.Fetcher, Store: a.Store, Env: a.env},
		Limits:     func() (download, upload int64) { return bitsPerSecond(a.download), bitsPerSecond(a.upload) },
	}
	a.links.StoredRate.Restore()
	return a.Metrics.Register(a.links)
}

// buildReports creates the parts that report the state of this site: its health report and its metrics.
func (a *Agent) buildReports() error {
	certificates := map[string]func() *tls.Certificate{"http": a.httpCert.Load, "registry": a.registryCert}
	a.health = &report.Health{
		Version:     a.Version,
		Incarnation: a.Store.Incarnation(),
		OpenSince:   a.RegistryOpenSince,
		Config:      a.Config,
		Env:         a.env,
		Identity:    a.Identity,
		Node:        a.member,
		Fetcher:     a.sites.Fetcher,
		Publisher:   a.publisher,
		Admission:   a.admission,
		Desired:     a.desired,
		Refs:        a.refs,
		Checks:      a.Checks,
		Existing:    &a.history.Existing,
		Explainer:   a.explainer,
		Changed:     a.reportDue,
		Boot:        a.loader,
		Sweeper:     a.sweeper,
		Faults:      a.faults,
		Issuer:      a.issuer,
		Purger:      a.purger,
		Throttle:    a.throttle,
		Upgrader:    a.upgrader,
		Expiring: report.Expiring{
			Certificates: certificates,
			Harbor:       a.webhooks.Harbor,
			NoteRobot:    a.harborGuard.NoteOwnRobot,
		},
		Projects:   a.projects.Last,
		Pull:       a.pullState,
		CatchingUp: a.balancer.isCatchingUp,
		Leftovers:  a.leftovers.Report,
		NoClients:  a.whyNoClients,
		Notify:     a.notify,
		Logger:     a.Logger,
	}

	measures := &report.Measures{
		Version:      a.Version,
		Config:       a.Config,
		Env:          a.env,
		Identity:     a.Identity,
		Node:         a.member,
		Refs:         a.refs,
		Checks:       a.Checks,
		Spool:        a.Store.Spool(),
		Existing:     &a.history.Existing,
		Tracer:       a.Tracer,
		Overview:     a.overview,
		Certificates: certificates,
	}
	return measures.Register(a.Metrics, a.Counts)
}

// buildDiagnosis creates the parts that answer 'fanoutctl doctor' and 'fanoutctl why'.
func (a *Agent) buildDiagnosis() {
	a.doctor = &diagnose.Doctor{
		Config:      a.Config,
		File:        a.opts.Configuration,
		Env:         a.env,
		Identity:    a.Identity,
		Login:       a.Login,
		Node:        a.member,
		Peers:       a.Peers,
		Issuer:      a.issuer.Issuer,
		Router:      a.router,
		Overview:    a.overview,
		Desired:     a.desired,
		Refs:        a.refs,
		Explainer:   a.explainer,
		Faults:      a.faults,
		Fetcher:     a.sites.Fetcher,
		Spool:       a.Store.Spool(),
		Disk:        a.space,
		Registry:    a.registry,
		Checks:      a.Checks,
		Sharing:     a.sharing,
		Webhooks:    a.webhooks,
		Publisher:   a.publisher,
		Missing:     a.missing,
		Existing:    &a.history.Existing,
		ImageSaving: a.deltas.ImageSaving,
		Pull:        a.pullState,
		Guard:       a.harborGuard,
		Notify:      a.notify,
		Conditions:  a.health.Conditions,
	}

	a.diagnosis = &diagnose.Why{
		Config:    a.Config,
		Env:       a.env,
		Node:      a.member,
		Overview:  a.overview,
		Registry:  a.registry,
		Checks:    a.Checks,
		Desired:   a.desired,
		Refs:      a.refs,
		Explainer: a.explainer,
		Content:   a.content,
		Fetcher:   a.sites.Fetcher,
		Compare:   func(ref catalog.Ref) { a.queue.Add(queue.KeyOf(ref)) },
	}
}
