// Package projects tracks which projects of a site's Harbor are public, and who may pull from the others.
//
// At each site, a [Watcher] regularly asks the site's Harbor for its projects, and the site reports the
// answer. If the settings require a login for private projects, the leader of headquarters collects the public
// projects from its members' reports. It stores them in the access table, the part of the catalog that has the
// roles, grants and pull accounts. A member of headquarters also asks Harbor before it publishes, so that the
// table is correct for each new image.
//
// Below headquarters, a [Guard] makes the projects private that need a login. At every Harbor, it also finds
// the robot accounts that differ from their pull accounts.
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
	// compareInterval replaces checkInterval at headquarters in two cases: while the sites require a login for
	// its private projects, and while it has several Harbors. A difference between those Harbors is a problem,
	// which should end soon after a person has fixed it.
	compareInterval = 30 * time.Second
	// minInterval is the minimum time between two requests for the projects, and between two updates of the
	// access table.
	minInterval = 200 * time.Millisecond
	// outagePoll is how often the result of the registry's checks is read during an outage of Harbor. That
	// needs no request.
	outagePoll = 2 * time.Second
	// checkTimeout is the timeout for each check of Harbor.
	checkTimeout = 30 * time.Second
)

// Watcher asks this site's Harbor about its projects, and about the address under which users reach them.
type Watcher struct {
	Config *config.Config
	Node   *member.Member
	Checks *local.Checks
	// Harbor returns a client for the site's Harbor, or nil if the site's registry is not a Harbor.
	Harbor func() (*harbor.Client, error)
	// Recheck is set to make Run ask Harbor at once.
	Recheck wait.Notifier
	// Report is set when Last has a new answer.
	Report wait.Notifier
	Logger *slog.Logger

	last     atomic.Pointer[treev1.HarborProjects]
	settings settingsReader
}

// Last returns Harbor's last answer about its projects, or nil if there is none yet.
func (w *Watcher) Last() *treev1.HarborProjects { return w.last.Load() }

// Run keeps asking Harbor which of its projects are public, until ctx ends.
func (w *Watcher) Run(ctx context.Context) {
	client, err := w.Harbor()
	if client == nil || err != nil {
		return // the registry is not a Harbor, or its checks report the error
	}

	failed := false
	pause := time.Second
	for {
		if !w.awaitTurn(ctx, pause) {
			return
		}

		// After a wrong login, Harbor lists only the public projects. So it is not asked while the login
		// fails.
		if w.Checks.State().Err != nil {
			pause = outagePoll
			continue
		}

		projects, err := w.listProjects(ctx, client)
		if err != nil {
			// The last answer stays valid. Only the first failure in a row is logged.
			if !failed && ctx.Err() == nil {
				w.Logger.Warn("Harbor does not list its projects, so private ones that are open may go unnoticed",
					"error", err)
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

// HasOtherHarbor reports whether this site is at headquarters, and another member of headquarters has a
// different Harbor. Members that share their storage count as one Harbor. Member.Shared is the name of such a
// storage.
func HasOtherHarbor(cfg *config.Config, snap *catalog.Snapshot) bool {
	storage := snap.Member(cfg.Site).GetShared()
	return cfg.Headquarters() && slices.ContainsFunc(snap.Members(), func(m *catalogv1.Member) bool {
		sharesStorage := storage != "" && m.GetShared() == storage
		sameRegistry := m.GetSite() == cfg.Site || sharesStorage
		return m.GetRegistryType() == registry.TypeHarbor && !sameRegistry
	})
}

// awaitTurn waits until Harbor should be asked again, and at most for pause. It returns false if ctx has ended.
//
// It waits in steps of compareInterval, because a reason for that shorter interval, such as a second Harbor, may
// appear during the wait.
func (w *Watcher) awaitTurn(ctx context.Context, pause time.Duration) bool {
	for remaining := pause; remaining > 0; remaining -= compareInterval {
		isRequested, alive := w.Recheck.Wait(ctx, minInterval, min(remaining, compareInterval))
		if !alive {
			return false
		}
		if isRequested || w.usesCompareInterval() {
			return true
		}
	}
	return true
}

// usesCompareInterval reports whether compareInterval currently replaces checkInterval.
func (w *Watcher) usesCompareInterval() bool {
	sitesNeedPublicList := w.Config.Headquarters() && pull.NeedsProjects(w.Node.Catalog().GroupConfigs())
	return sitesNeedPublicList || HasOtherHarbor(w.Config, w.Node.Catalog())
}

// listProjects returns the report about Harbor's projects. At headquarters it lists all projects. The reports
// of other sites may cross a metered link, so they list only the public projects that get images from fanout.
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
		isPublic := p.Metadata.Public == "true"
		isRelevant := used[p.Name] || w.Config.Headquarters()
		switch {
		case isPublic && isRelevant:
			report.Public = append(report.Public, p.Name)
		case !isPublic && w.Config.Headquarters():
			report.Private = append(report.Private, p.Name)
		}
	}

	slices.Sort(report.Public)
	slices.Sort(report.Private)
	// The leader compares the settings of the Harbors of headquarters, by their checksums.
	if HasOtherHarbor(w.Config, w.Node.Catalog()) {
		report.Settings = w.readSettings(ctx, client, all)
	}
	return report, nil
}
