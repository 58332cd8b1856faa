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
	// guardTick is how often the guard checks whether it has to ask Harbor. That needs no request.
	guardTick = 2 * time.Second
	// guardRetry replaces interval after an error.
	guardRetry = 15 * time.Second
	// robotInterval is how often the robots are compared. A person may change one at any time, or a project may arrive.
	robotInterval = 20 * time.Second
)

// Guard applies the rules for pulls to this site's Harbor, as far as the agent's account can. It makes projects private,
// and finds the robots that differ from their pull accounts. It is safe for concurrent use.
type Guard struct {
	Config   *config.Config
	Node     *member.Member
	Checks   *local.Checks
	Registry *local.Registry
	Names    *naming.Names
	// Harbor returns a client for the site's Harbor, or nil if it has another registry.
	Harbor func() (*harbor.Client, error)
	// PrivateAbove reports whether the groups above confirm that the project of a repository is private.
	PrivateAbove func(ctx context.Context, repo string) (bool, error)
	Closed       wait.Notifier // set when a project has become private
	Report       wait.Notifier // set when State has changed
	Events       *telemetry.Events
	Logger       *slog.Logger

	robotsLock      wait.Lock              // the robots are compared once at a time, so that no older result replaces a newer one
	makePrivateLock wait.Lock              // one project is closed at a time; it guards left
	stayPublic      map[string]staysPublic // by project

	lacksRight    atomic.Bool // the agent is known to lack the right to make projects private
	lastNotPublic atomic.Pointer[notPublic]

	mu    sync.Mutex
	state *treev1.PullState
}

// State returns what the site reports about its Harbor.
func (g *Guard) State() *treev1.PullState {
	g.mu.Lock()
	defer g.mu.Unlock()
	return cmp.Or(g.state, &treev1.PullState{})
}

// update changes a copy of the state, since readers keep the old one, and reports it if it differs.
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

// Run checks Harbor whenever the access table changes, after "harbor setup", and from time to time, until ctx ends. While
// there has never been a pull account and no setting requires a login, it asks only after a setup.
func (g *Guard) Run(ctx context.Context) {
	client, err := g.Harbor()
	if client == nil || err != nil {
		return // the registry is no Harbor, or its checks report the error
	}
	changed, stop := g.Node.Watch()
	defer stop()
	tick := time.NewTicker(guardTick)
	defer tick.Stop()
	var checkedTable *catalogv1.Access
	var fullCheckDue, robotsDue time.Time
	seenSetup := g.lastSetup()
	failed := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
			if g.Node.Catalog().Access() == checkedTable {
				continue
			}
		case <-tick.C:
		}
		// Harbor answers a wrong login like an anonymous one, so the login must be known to work.
		if g.Checks.State().Err != nil {
			continue
		}
		current := g.Node.Catalog().Access()
		lastSetup := g.lastSetup()
		isNewSetup := !lastSetup.Equal(seenSetup)
		if current == checkedTable && !isNewSetup && time.Now().Before(fullCheckDue) {
			if time.Now().After(robotsDue) {
				_, _ = g.CheckRobots(ctx, client) // after an error, the site reports that its robots are not compared
				robotsDue = time.Now().Add(robotInterval)
			}
			continue
		}
		checkedTable = current
		seenSetup = lastSetup
		_, err = g.CheckRobots(ctx, client)
		err = errors.Join(err, g.checkProjects(ctx, client, isNewSetup))
		if err != nil && !failed && ctx.Err() == nil {
			g.Logger.Warn("Harbor may let more clients pull than the settings allow", "error", err)
		}
		failed = err != nil
		fullCheckDue = time.Now().Add(checkInterval)
		robotsDue = time.Now().Add(robotInterval)
		if failed {
			fullCheckDue = time.Now().Add(guardRetry)
		}
	}
}

// lastSetup returns the time of the agent's password file, which each run of "harbor setup" renews.
func (g *Guard) lastSetup() time.Time {
	info, err := os.Stat(g.Config.Registry.PasswordFile)
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

// checkProjects makes the projects private that need a login. After a setup it also asks for the agent's rights.
func (g *Guard) checkProjects(ctx context.Context, client *harbor.Client, isNewSetup bool) (err error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	switch {
	case g.Closes():
		err = g.makeAllPrivate(ctx, client)
	case isNewSetup && g.mayChangeVisibility():
		_, err = g.MayMakePrivate(ctx, client)
	}
	return err
}

// MayBePrivate reports whether the site has a Harbor that is not known to serve a project of headquarters to everybody.
func (g *Guard) MayBePrivate(ctx context.Context, project string) bool {
	client, err := g.Harbor()
	if client == nil {
		return err != nil
	}
	public, _ := client.PublicProject(ctx, naming.ProjectOf(g.Names.Rules.Name(project+"/image")))
	return public == nil
}
