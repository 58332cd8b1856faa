package projects

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
)

const (
	// guardTick is how often the guard checks whether a request to Harbor is due. That check itself needs no
	// request.
	guardTick = 2 * time.Second
	// guardRetry is the pause before the next full check after an error, in place of checkInterval.
	guardRetry = 15 * time.Second
	// robotInterval is how often the robots are compared with the pull accounts. A person may change a robot
	// at any time, or a new project may appear.
	robotInterval = 20 * time.Second
)

// Guard applies the rules for pulls to this site's Harbor, as far as the agent's account allows. The rules
// come from the access table, the part of the catalog that has the roles, grants and pull accounts. Guard has
// two tasks:
//
//   - It makes a project private if its repositories need a login.
//   - It reports the robots (Harbor's accounts for programs) that differ from their pull accounts. It does not
//     change them.
//
// Guard is safe for concurrent use.
type Guard struct {
	Config   *config.Config
	Node     *member.Member
	Checks   *local.Checks
	Registry *local.Registry
	Names    *naming.Names

	// Harbor returns a client for the site's Harbor, or nil if the site's registry is not a Harbor.
	Harbor func() (*harbor.Client, error)
	// PrivateAbove reports whether the groups above confirm that the project of a repository is private.
	PrivateAbove func(ctx context.Context, repo string) (bool, error)

	// MadePrivate is set when the guard has made a project private.
	MadePrivate wait.Notifier
	// Report is set when the result of State has changed.
	Report wait.Notifier
	Events *telemetry.Events
	Logger *slog.Logger

	// robotsLock allows one comparison of the robots at a time, so that an older result never replaces a newer
	// one.
	robotsLock wait.Lock
	// makePrivateLock is held while a project is made private. It also guards keptPublic.
	makePrivateLock wait.Lock
	// keptPublic has the projects that makePrivate has left public, by name. Each has a repository that needs
	// no login, or that does not come from fanout.
	keptPublic map[string]keptPublicResult

	// lacksRight is true if the agent is known to lack the right to make projects private.
	lacksRight atomic.Bool
	// lastNotPublic is the project that a delivery has last found to be private or missing.
	lastNotPublic atomic.Pointer[notPublic]

	// mu guards state.
	mu    sync.Mutex
	state *treev1.PullState
}

// State returns what the site reports about its Harbor.
func (g *Guard) State() *treev1.PullState {
	g.mu.Lock()
	defer g.mu.Unlock()
	return cmp.Or(g.state, &treev1.PullState{})
}

// update applies change to a copy of the state, since readers may still use the old state. If the copy
// differs, it becomes the state, and a report is triggered.
func (g *Guard) update(change func(*treev1.PullState)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	before := cmp.Or(g.state, &treev1.PullState{})
	next := proto.CloneOf(before)
	change(next)
	if !proto.Equal(before, next) {
		g.state = next
		g.Report.Set()
	}
}

// Run checks Harbor's robots and projects until ctx ends: whenever the access table changes, after each run of
// "harbor setup", and at regular intervals. If there has never been a pull account and no setting requires a
// login, it sends requests only after "harbor setup".
func (g *Guard) Run(ctx context.Context) {
	client, err := g.Harbor()
	if client == nil || err != nil {
		return // the registry is not a Harbor, or its checks report the error
	}

	changed, stop := g.Node.Watch()
	defer stop()
	tick := time.NewTicker(guardTick)
	defer tick.Stop()

	schedule := &guardSchedule{seenSetup: g.lastSetup()}
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
			if g.Node.Catalog().Access() == schedule.checkedTable {
				continue
			}
		case <-tick.C:
		}

		// Skip the round while the registry's checks fail. The agent's password may be wrong, and Harbor would
		// then answer as if the request were anonymous.
		if g.Checks.State().Err != nil {
			continue
		}
		g.runDueCheck(ctx, client, schedule)
	}
}

// guardSchedule is what Run remembers to decide which check is due. A full check covers the robots and the
// projects. Between two full checks, only the robots are compared.
type guardSchedule struct {
	// checkedTable is the access table of the last full check. Each change replaces the table, so it is enough
	// to compare pointers.
	checkedTable *catalogv1.Access
	// seenSetup is the time of the last run of "harbor setup" that the guard knows of.
	seenSetup time.Time
	// lastCheckFailed is true if the last full check has failed.
	lastCheckFailed bool

	fullCheckDue, robotsDue time.Time
}

// runDueCheck runs a full check or a comparison of the robots, if one of them is due.
func (g *Guard) runDueCheck(ctx context.Context, client *harbor.Client, s *guardSchedule) {
	table := g.Node.Catalog().Access()
	lastSetup := g.lastSetup()
	isNewSetup := !lastSetup.Equal(s.seenSetup)

	switch {
	case table != s.checkedTable, isNewSetup, !time.Now().Before(s.fullCheckDue):
		s.checkedTable = table
		s.seenSetup = lastSetup
		g.runFullCheck(ctx, client, s, isNewSetup)
	case time.Now().After(s.robotsDue):
		// After an error, the state reports that the robots were not compared.
		_, _ = g.CheckRobots(ctx, client)
		s.robotsDue = time.Now().Add(robotInterval)
	}
}

// runFullCheck checks the robots and the projects, and schedules the next checks. It logs only the first failure
// in a row.
func (g *Guard) runFullCheck(ctx context.Context, client *harbor.Client, s *guardSchedule, isNewSetup bool) {
	_, robotsErr := g.CheckRobots(ctx, client)
	projectsErr := g.checkProjects(ctx, client, isNewSetup)
	err := errors.Join(robotsErr, projectsErr)

	pause := checkInterval
	if err != nil {
		pause = guardRetry
		if !s.lastCheckFailed && ctx.Err() == nil {
			g.Logger.Warn("Harbor may let more clients pull than the settings allow", "error", err)
		}
	}
	s.lastCheckFailed = err != nil
	s.fullCheckDue = time.Now().Add(pause)
	s.robotsDue = time.Now().Add(robotInterval)
}

// lastSetup returns the modification time of the agent's password file, which each run of "harbor setup"
// updates. It returns the zero time if the file can't be found.
func (g *Guard) lastSetup() time.Time {
	info, err := os.Stat(g.Config.Registry.PasswordFile)
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

// checkProjects makes the projects private that need a login. If the settings require no login, it only asks
// for the agent's rights, and only after a new run of "harbor setup".
func (g *Guard) checkProjects(ctx context.Context, client *harbor.Client, isNewSetup bool) (err error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	switch {
	case g.ShouldMakePrivate():
		err = g.makeAllPrivate(ctx, client)
	case isNewSetup && g.mayChangeVisibility():
		_, err = g.MayMakePrivate(ctx, client) // called because it remembers the answer
	}
	return err
}

// MayBePrivate reports whether a project, given by its name at headquarters, may be private in this site's
// Harbor. It returns false only if the project is known to be public there, or if the registry is not a
// Harbor.
func (g *Guard) MayBePrivate(ctx context.Context, project string) bool {
	client, err := g.Harbor()
	if client == nil {
		isHarbor := err != nil // without an error, there is no client because the registry is of another type
		return isHarbor
	}

	// The rename rules apply only to whole repositories, so append the placeholder "image" to the project.
	localProject := naming.ProjectOf(g.Names.Rules.Name(project + "/image"))
	// After an error, public is nil, so the project counts as possibly private.
	public, _ := client.PublicProject(ctx, localProject)
	return public == nil
}
