// Package projects knows which projects of a site's Harbor are public, and who may pull from the others.
//
// Each site asks its own Harbor from time to time, and reports the answer. If the settings require a login for private
// projects, the leader of headquarters takes the public projects from its members' reports, and stores them in the access
// table. A member of headquarters also asks before it publishes, so the table is right for each new image.
//
// Below headquarters, a Guard makes the projects private that need a login. At every Harbor it finds the robots that
// differ from their pull accounts.
package projects

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
)

const (
	// checkInterval is how often Harbor is asked which of its projects are public.
	checkInterval = 5 * time.Minute
	// compareInterval replaces it at headquarters, while the sites close its private projects, or while it has several
	// Harbors. Differences between those are a problem, which should end soon after a person has fixed it.
	compareInterval = 30 * time.Second
	// minInterval is the least time between two such questions, and between two updates of the access table.
	minInterval = 200 * time.Millisecond
	// outagePoll is how soon the end of an outage of Harbor is noticed. That needs no request.
	outagePoll = 2 * time.Second
	// checkTimeout bounds each check of Harbor.
	checkTimeout = 30 * time.Second
)

// Watcher asks this site's Harbor about its projects, and about the address under which users reach them.
type Watcher struct {
	Config *config.Config
	Node   *member.Member
	Checks *local.Checks
	// Harbor returns a client for the site's Harbor, or nil if it has another registry.
	Harbor func() (*harbor.Client, error)
	Again  wait.Notifier // set when Harbor should be asked at once
	Report wait.Notifier // set when there is a new answer
	Logger *slog.Logger

	last     atomic.Pointer[treev1.HarborProjects]
	settings settingsReader
}

// Last returns the last answer, or nil if there is none.
func (w *Watcher) Last() *treev1.HarborProjects { return w.last.Load() }

// Run keeps asking Harbor which of its projects are public, until ctx ends.
func (w *Watcher) Run(ctx context.Context) {
	client, err := w.Harbor()
	if client == nil || err != nil {
		return // the registry is no Harbor, or its checks report the error
	}
	failed := false
	for pause := time.Second; ; {
		if !w.awaitTurn(ctx, pause) {
			return
		}
		// Harbor answers a wrong login with the public projects alone, so it is not asked while the login fails.
		if w.Checks.State().Err != nil {
			pause = outagePoll
			continue
		}
		projects, err := w.listProjects(ctx, client)
		if err != nil { // the last answer stays
			if !failed && ctx.Err() == nil {
				w.Logger.Warn("Harbor does not list its projects, so private ones that are open may go unnoticed", "error", err)
			}
			failed = true
			pause = retryAfter
			continue
		}
		failed = false
		pause = checkInterval
		w.last.Store(projects)
		w.Report.Set()
	}
}

// HasOtherHarbor reports whether this site is at headquarters, and another member there has another Harbor.
func HasOtherHarbor(cfg *config.Config, snap *catalog.Snapshot) bool {
	storage := snap.Member(cfg.Site).GetShared()
	return cfg.Headquarters() && slices.ContainsFunc(snap.Members(), func(m *catalogv1.Member) bool {
		sameRegistry := m.GetSite() == cfg.Site || storage != "" && m.GetShared() == storage
		return m.GetRegistryType() == registry.TypeHarbor && !sameRegistry
	})
}

// awaitTurn waits until Harbor should be asked, at most for a pause. It returns false when ctx ends. It waits in steps,
// because a second Harbor may join meanwhile.
func (w *Watcher) awaitTurn(ctx context.Context, pause time.Duration) bool {
	for left := pause; left > 0; left -= compareInterval {
		prompted, alive := w.Again.Wait(ctx, minInterval, min(left, compareInterval))
		sitesFollow := w.Config.Headquarters() && pull.NeedsProjects(w.Node.Catalog().GroupConfigs())
		isDue := prompted || sitesFollow || HasOtherHarbor(w.Config, w.Node.Catalog())
		if isDue || !alive {
			return alive
		}
	}
	return true
}

// listProjects returns all projects at headquarters. Other reports cross a metered link, so they have only the public
// projects that get images from fanout.
func (w *Watcher) listProjects(ctx context.Context, client *harbor.Client) (*treev1.HarborProjects, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	all, err := client.ProjectDetails(ctx)
	if err != nil {
		return nil, err
	}
	used := map[string]bool{}
	names := naming.RenameRules(w.Config.Registry.Names.List())
	for repo := range w.Node.Catalog().Repositories("**") {
		used[naming.ProjectOf(names.Name(repo))] = true
	}
	report := &treev1.HarborProjects{}
	for _, p := range all {
		public := p.Metadata.Public == "true"
		switch {
		case public && (used[p.Name] || w.Config.Headquarters()):
			report.Public = append(report.Public, p.Name)
		case !public && w.Config.Headquarters():
			report.Private = append(report.Private, p.Name)
		}
	}
	slices.Sort(report.Public)
	slices.Sort(report.Private)
	if HasOtherHarbor(w.Config, w.Node.Catalog()) {
		report.Settings = w.readSettings(ctx, client, all)
	}
	return report, nil
}
