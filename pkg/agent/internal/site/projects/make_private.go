package projects

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/app/install/harborrights"
	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// This file makes projects of the site's Harbor private. Guard.Run does that regularly for all projects
// (makeAllPrivate), and a delivery does it for its own project (BeforeDelivery).
//
// fanout never makes a project public, so it can't undo a mistake. And Harbor does not record who created a
// project. So a project is made private only if all its repositories come from fanout, and each of them is
// known to need a login.

// keptPublicTTL is how long deliveries rely on the result that a project must stay public. Computing that
// result requires a list of all repositories.
const keptPublicTTL = time.Minute

// keptPublicResult records when a project was found to have a repository that must stay public. table is the
// access table (the roles, grants and pull accounts in the catalog) of that time. The result expires when the
// table changes.
type keptPublicResult struct {
	at    time.Time
	table *catalogv1.Access
}

// notPublicTTL is how long deliveries rely on the result that a project is not public. Each delivery checks
// twice, before it writes its content and before it sets its tag. For a small image, one request serves both
// checks.
const notPublicTTL = 5 * time.Second

// notPublic records when a project was found to be private or missing.
type notPublic struct {
	project string
	at      time.Time
}

// mayChangeVisibility reports whether this agent may change the visibility of projects at all. It never does
// so at headquarters or in shadow mode.
func (g *Guard) mayChangeVisibility() bool {
	return !g.Config.Headquarters() && g.Config.Mode != config.ModeShadow
}

// ShouldMakePrivate reports whether the settings ask this agent to make projects private.
func (g *Guard) ShouldMakePrivate() bool {
	return g.mayChangeVisibility() && pull.RequiresLogin(pull.Setting(g.Node.Catalog().GroupConfigs(), g.Config.Group))
}

// NoteOwnRobot records whether the agent may make projects private, according to r, the agent's own robot account.
// It is for a caller that has read this account from Harbor anyway.
func (g *Guard) NoteOwnRobot(r *harbor.Robot) {
	g.recordRight(len(r.Lacks([]harbor.Right{harborrights.MakePrivate})) == 0)
}

// recordRight records whether the agent has the right to make projects private.
func (g *Guard) recordRight(has bool) {
	g.lacksRight.Store(!has)
	g.update(func(s *treev1.PullState) { s.MayMakePrivate = has })
}

// MayMakePrivate asks Harbor whether the agent has the right to make projects private. It also records the answer
// for the site's report.
func (g *Guard) MayMakePrivate(ctx context.Context, client *harbor.Client) (bool, error) {
	projects, err := client.Projects(ctx)
	// Harbor reports rights only for a project, so the first project serves as a sample. Without a project,
	// return the last known result.
	if err != nil || len(projects) == 0 {
		return g.State().GetMayMakePrivate(), err
	}
	return g.checkAndRecordRight(ctx, client, projects[0])
}

// checkAndRecordRight asks Harbor whether the agent may make the project p private, and records the result.
func (g *Guard) checkAndRecordRight(ctx context.Context, client *harbor.Client, p harbor.Project) (bool, error) {
	missing, err := client.Missing(ctx, p, []harbor.Right{harborrights.MakePrivate})
	if err != nil {
		return false, err
	}
	g.recordRight(len(missing) == 0)
	return len(missing) == 0, nil
}

// makeAllPrivate calls makePrivate for each public project that has a repository which needs a login. It does
// nothing if the agent lacks the right.
func (g *Guard) makeAllPrivate(ctx context.Context, client *harbor.Client) error {
	projects, err := client.ProjectDetails(ctx)
	if err != nil || len(projects) == 0 {
		return err
	}
	// As in MayMakePrivate, the first project serves as a sample.
	if hasRight, err := g.checkAndRecordRight(ctx, client, projects[0].Project); !hasRight {
		return err
	}

	snap := g.Node.Catalog()
	rules := pull.For(snap, g.Config.Group)
	needsLogin := map[string]bool{}
	for repo := range snap.Repositories("**") {
		if rules.NeedsLogin(repo) {
			needsLogin[naming.ProjectOf(g.Names.Rules.Name(repo))] = true
		}
	}

	var errs []error
	for _, p := range projects {
		if p.Metadata.Public == "true" && needsLogin[p.Name] {
			errs = append(errs, g.makePrivate(ctx, client, p.Name, "" /* arriving */))
		}
	}
	return errors.Join(errs...)
}

// BeforeDelivery makes the project of a repository private, if the project is public and the repository needs
// a login. It sends requests to Harbor only if the repository needs a login. If the agent lacks the right, or
// if makePrivate finds that the project must stay public, the project stays public and no error is returned.
func (g *Guard) BeforeDelivery(ctx context.Context, repo string) error {
	if !g.ShouldMakePrivate() {
		return nil
	}
	client, err := g.Harbor()
	if client == nil || err != nil {
		return err
	}
	if !pull.For(g.Node.Catalog(), g.Config.Group).NeedsLogin(repo) {
		return nil
	}

	project := naming.ProjectOf(g.Names.Rules.Name(repo))
	if g.wasRecentlyNotPublic(project) {
		return nil
	}

	askedAt := time.Now()
	public, err := client.PublicProject(ctx, project)
	if err != nil {
		return g.deliveryError(project, err)
	}
	if public == nil {
		// The project is private or missing, so there is nothing to change.
		g.lastNotPublic.Store(&notPublic{project: project, at: askedAt})
		return nil
	}

	hasRight, err := g.checkAndRecordRight(ctx, client, *public)
	if err != nil {
		return g.deliveryError(project, err)
	}
	if !hasRight {
		return nil
	}
	return g.makePrivate(ctx, client, project, repo)
}

// wasRecentlyNotPublic reports whether a delivery has found a project private or missing within notPublicTTL.
func (g *Guard) wasRecentlyNotPublic(project string) bool {
	last := g.lastNotPublic.Load()
	return last != nil && last.project == project && time.Since(last.at) < notPublicTTL
}

// deliveryError returns the error that fails a delivery after a request about its project has failed with err. It
// returns nil if the agent is known to lack the right, since it could not change the project anyway.
func (g *Guard) deliveryError(project string, err error) error {
	if g.lacksRight.Load() {
		return nil
	}
	return fmt.Errorf("asking Harbor whether the project %s must be made private: %w", project, err)
}

// makePrivate makes a project private, if all its repositories are known to need a login. arriving is a
// repository that is about to be delivered into the project, or "" if there is none.
func (g *Guard) makePrivate(ctx context.Context, client *harbor.Client, project, arriving string) error {
	if err := g.makePrivateLock.Lock(ctx); err != nil {
		return err
	}
	defer g.makePrivateLock.Unlock()

	snap := g.Node.Catalog()
	if kept := g.keptPublic[project]; kept.table == snap.Access() && time.Since(kept.at) < keptPublicTTL {
		return nil // the project was recently found to have to stay public
	}

	// Read the project again, since another delivery may have made it private.
	public, err := client.PublicProject(ctx, project)
	if public == nil {
		return err
	}
	if isProxyCache := public.Upstream != 0; isProxyCache {
		return nil // fanout never changes a proxy cache
	}

	if needsLogin, err := g.projectNeedsLogin(ctx, snap, project, arriving); !needsLogin {
		return err
	}

	if err := client.MakePrivate(ctx, *public); err != nil {
		return fmt.Errorf("making the project %s private: %w", project, err)
	}
	message := "the project " + project + " is private now, since its repositories need a login"
	g.Events.Normal("ProjectMadePrivate", "" /* ref */, message)
	g.MadePrivate.Set()
	return nil
}

// projectNeedsLogin reports whether all repositories of a project, including arriving, come from fanout and are
// known to need a login. If this site's own rules show that one does not, it notes that in keptPublic. The caller
// must hold makePrivateLock.
func (g *Guard) projectNeedsLogin(ctx context.Context, snap *catalog.Snapshot, project, arriving string) (bool, error) {
	repos, onlyFanout, err := g.repositories(ctx, snap, project)
	if err != nil {
		return false, fmt.Errorf("listing the repositories of the project %s, to make it private: %w", project, err)
	}
	if arriving != "" {
		repos = append(repos, arriving)
	}

	rules := pull.For(snap, g.Config.Group)
	needsNoLogin := func(repo string) bool { return !rules.NeedsLogin(repo) }
	if !onlyFanout || slices.ContainsFunc(repos, needsNoLogin) {
		if g.keptPublic == nil {
			g.keptPublic = map[string]keptPublicResult{}
		}
		g.keptPublic[project] = keptPublicResult{at: time.Now(), table: snap.Access()}
		return false, nil
	}
	return g.confirmAllNeedLogin(ctx, rules, repos)
}

// repositories returns the repositories in a project of Harbor, by their names at headquarters. If one of them
// is not in the catalog, it returns no repositories, and onlyFanout is false.
func (g *Guard) repositories(
	ctx context.Context, snap *catalog.Snapshot, project string,
) (repos []string, onlyFanout bool, _ error) {
	for name, err := range g.Registry.Repositories(ctx) {
		if err != nil {
			return nil, false, err
		}
		if naming.ProjectOf(name) != project {
			continue
		}
		repo, known := g.Names.CatalogName(name)
		if !known || !hasRecords(snap, repo) {
			return nil, false, nil
		}
		repos = append(repos, repo)
	}
	return repos, true, nil
}

// hasRecords reports whether the catalog has at least one record of a repository.
func hasRecords(snap *catalog.Snapshot, repo string) bool {
	for range snap.Repository(repo) {
		return true
	}
	return false
}

// confirmAllNeedLogin reports whether every repository in repos is known to need a login. It returns false if
// repos is empty.
//
// It asks the groups above, because the list of public projects in rules may be outdated: a project may be
// new, or may have just become public.
func (g *Guard) confirmAllNeedLogin(ctx context.Context, rules pull.Rules, repos []string) (bool, error) {
	private := map[string]bool{} // the confirmed projects, by their names at headquarters
	for _, repo := range repos {
		project := naming.ProjectOf(repo)
		if private[project] || rules.AlwaysNeedsLogin(repo) {
			continue
		}
		confirmed, err := g.PrivateAbove(ctx, repo)
		if !confirmed {
			return false, err
		}
		private[project] = true
	}
	return len(repos) > 0, nil
}
