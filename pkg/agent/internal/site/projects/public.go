package projects

import (
	"context"
	"fmt"
	"slices"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// The settings can require a login for each project that is private in the Harbor of headquarters. The groups
// then need the list of its public projects. That list is in the access table, the part of the catalog that
// has the roles, grants and pull accounts.
//
// Each member of headquarters reports the projects of its Harbor. The leader merges the reports (WantedTable),
// and stores the result (MaintainAccessTable). A member that publishes an image first makes sure that the list
// does not wrongly name the image's project (BeforePublish).

const (
	// storeTimeout is how long a publish waits for the access table to reflect a change of its project.
	storeTimeout = 10 * time.Second
	// retryAfter is the pause after the table could not be stored, or after a request to Harbor has failed.
	retryAfter = time.Minute

	// maxLoggedProjects is the maximum number of projects that a log line names.
	maxLoggedProjects = 10
)

// WantedTable returns the pull rules that the access table should contain, with the current list of public
// projects. snap is the catalog of headquarters, and sites are the reports that its leader has. leftOut are
// the public projects for which the table has no room.
func WantedTable(
	snap *catalog.Snapshot, headquarters string, sites []*treev1.SiteHealth,
) (_ pull.Table, leftOut []string) {
	table := pull.TableOf(snap.Access())
	if !pull.NeedsProjects(snap.GroupConfigs()) {
		table.AbsentProjects = nil
		return table.WithProjects(nil /* public */)
	}
	if AwaitsHarbor(headquarters, sites) {
		return table, nil
	}

	if table.ProjectsRestored {
		// The list dates from before a restore of headquarters. Keep it while the restore is pending, since the
		// groups may still return a newer list.
		if recovery.IsPending(snap.Recovery()) {
			return table, nil
		}
		// Also keep it if there is no other list, as at a new headquarters without a Harbor.
		if !hasReportedProjects(headquarters, sites) {
			return table, nil
		}
		// A new Harbor gets its projects only when the images return. Until then, they count as absent.
		table.AbsentProjects = table.PublicProjects
	}
	return withReportedProjects(table, headquarters, sites)
}

// withReportedProjects returns table with the public projects that the members of headquarters report. An absent
// project, which was public before a restore, stays public until a Harbor lists it.
func withReportedProjects(
	table pull.Table, headquarters string, sites []*treev1.SiteHealth,
) (_ pull.Table, leftOut []string) {
	var public, private []string
	for _, h := range sites {
		if h.GetGroup() == headquarters {
			public = append(public, h.GetProjects().GetPublic()...)
			private = append(private, h.GetProjects().GetPrivate()...)
		}
	}

	isReported := func(project string) bool {
		return slices.Contains(public, project) || slices.Contains(private, project)
	}
	table.AbsentProjects = slices.DeleteFunc(slices.Clone(table.AbsentProjects), isReported)
	public = append(public, table.AbsentProjects...)

	// Members may have different Harbors, and one member may have asked later than another. A project that any
	// member reports as private counts as private.
	slices.Sort(private)
	public = slices.DeleteFunc(public, func(project string) bool {
		_, isPrivate := slices.BinarySearch(private, project)
		return isPrivate
	})
	return table.WithProjects(public)
}

// AwaitsHarbor reports whether headquarters has a Harbor whose projects no member has reported yet. That
// happens when the members have just started, or when Harbor is down.
func AwaitsHarbor(headquarters string, sites []*treev1.SiteHealth) bool {
	hasHarbor := slices.ContainsFunc(sites, func(h *treev1.SiteHealth) bool {
		return h.GetGroup() == headquarters && h.GetRegistryType() == registry.TypeHarbor
	})
	return hasHarbor && !hasReportedProjects(headquarters, sites)
}

// hasReportedProjects reports whether any member of headquarters has reported the projects of its Harbor.
func hasReportedProjects(headquarters string, sites []*treev1.SiteHealth) bool {
	return slices.ContainsFunc(sites, func(h *treev1.SiteHealth) bool {
		return h.GetGroup() == headquarters && h.GetProjects() != nil
	})
}

// MaintainAccessTable runs until ctx ends, and updates the access table whenever this member is the leader of
// headquarters. It keeps the list of public projects current, and removes the revoked secrets of pull
// accounts.
func (w *Watcher) MaintainAccessTable(ctx context.Context) {
	changed, stop := w.Node.Watch()
	defer stop()
	reports, stopReports := w.Node.WatchHealth()
	defer stopReports()
	retry := time.NewTicker(retryAfter)
	defer retry.Stop()

	var lastPublic []string
	for {
		snap := w.Node.Catalog()
		needsProjects := pull.NeedsProjects(snap.GroupConfigs())
		// The sites' reports matter only for the list of projects. Otherwise the channel stays nil, and never fires.
		var nextReport <-chan struct{}
		if needsProjects {
			nextReport = reports
		}

		hasStoredRules := len(snap.Access().GetPull()) > 0
		isLeader := w.Node.IsRoot()
		if isLeader && (needsProjects || hasStoredRules) {
			w.storeTable(ctx, snap)
		}

		// If the list has changed, another member may have seen a change in Harbor. Ask Harbor again, so that
		// this member's older answer does not undo the change if this member becomes the leader.
		if public := pull.TableOf(snap.Access()).PublicProjects; !slices.Equal(public, lastPublic) {
			lastPublic = public
			w.Recheck.Set()
		}

		// Reports arrive all the time from hundreds of sites, so limit the rate of this loop.
		if needsProjects && !wait.Sleep(ctx, minInterval) {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-nextReport:
		case <-retry.C:
		}
	}
}

// storeTable commits the result of WantedTable, unless the access table already contains it.
func (w *Watcher) storeTable(ctx context.Context, snap *catalog.Snapshot) {
	var sites []*treev1.SiteHealth
	if pull.NeedsProjects(snap.GroupConfigs()) {
		sites = w.Node.Health().Sites
	}

	table, leftOut := WantedTable(snap, w.Config.Group, sites)
	if table.IsStoredIn(snap.Access()) {
		return
	}

	if len(leftOut) > 0 {
		w.Logger.Warn("Harbor has too many public projects, so these need a login, too",
			"reason", phrase.List(leftOut, maxLoggedProjects))
	}
	// Make the change in the name of the table's last author. If a table has only grants, its author is the
	// administrator, and that must not change.
	if err := w.Node.Change(ctx, snap.Access().GetChangedBy(), table.Change()); err != nil && ctx.Err() == nil {
		w.Logger.Warn("the list of public projects is not stored yet", "error", err)
	}
}

// BeforePublish waits, for at most storeTimeout, until the access table agrees with Harbor on whether the
// project of a repository is public. It returns an error if Harbor can't be asked, or if the table still lists a
// private project as public. The opposite mistake is harmless, since it only requires a needless login.
func (w *Watcher) BeforePublish(ctx context.Context, repo string) error {
	if !pull.NeedsProjects(w.Node.Catalog().GroupConfigs()) {
		return nil // the settings do not depend on which projects are public
	}

	project := naming.ProjectOf(repo)
	wasPublicInTable := w.isPublicInTable(project)
	last := w.Last()
	isKnown := slices.Contains(last.GetPublic(), project) || slices.Contains(last.GetPrivate(), project)
	if isKnown && !wasPublicInTable {
		// The groups treat the project as private. If it has become public, they can learn that later.
		return nil
	}

	client, err := w.Harbor()
	if client == nil || err != nil {
		return err
	}
	found, err := client.PublicProject(ctx, project)
	if err != nil {
		return fmt.Errorf("asking Harbor whether the project %s is public: %w", project, err)
	}
	isPublicInHarbor := found != nil

	// Have Run report Harbor's projects again, so that the leader updates the table.
	if !isKnown || isPublicInHarbor != wasPublicInTable {
		w.Recheck.Set()
	}
	agrees := w.awaitCatalog(ctx, func() bool { return w.isPublicInTable(project) == isPublicInHarbor })
	if agrees || isPublicInHarbor {
		return nil
	}
	return fmt.Errorf("the project %s has become private, and the leader of %s has not stored that yet",
		project, w.Config.Group)
}

// isPublicInTable reports whether the current access table lists a project as public.
func (w *Watcher) isPublicInTable(project string) bool {
	return slices.Contains(pull.TableOf(w.Node.Catalog().Access()).PublicProjects, project)
}

// awaitCatalog waits until done returns true, for at most storeTimeout. It calls done at once, and after each change
// of the catalog.
func (w *Watcher) awaitCatalog(ctx context.Context, done func() bool) (isDone bool) {
	changed, stop := w.Node.Watch()
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()

	for !done() {
		select {
		case <-ctx.Done():
			return false
		case <-changed:
		}
	}
	return true
}
