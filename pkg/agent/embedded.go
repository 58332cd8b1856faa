package agent

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/issuer"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/pulls"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/setup"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/space"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/registry"
)

// rolesFile is the name of a file in registry.data that stores the last known roles and revocations. The
// registry uses them while no agent can provide the current ones.
const rolesFile = "roles.json"

// agentPollInterval is how often a waiting notification checks whether an agent has started.
const agentPollInterval = 100 * time.Millisecond

// errNoAgent and errSuspended are the reasons why the registry gets no answer from the agent. Headquarters is
// suspended, and must change nothing, while it waits for its restore or after it was replaced.
var (
	errNoAgent   = errors.New("the agent of this registry is not running")
	errSuspended = errors.New("headquarters waits for its restore, or was replaced: run 'fanoutctl status' there")
)

// hostedRegistry connects the embedded registry to the agent that is currently running. A Supervisor, which
// restarts the agent within the process, keeps the same registry for all its agents. While no agent runs, the
// registry serves the content that it has. It then collects garbage only if the disk is too full for an agent
// to start.
//
// Every agent has a hostedRegistry. At a site without an embedded registry, it stays empty.
type hostedRegistry struct {
	config   *config.Config
	env      *env.Env
	identity *identity.Source // nil without TLS
	logger   *slog.Logger
	agent    func() *Agent // returns the running agent, or nil

	readiness *registryReadiness               // nil unless the site has an embedded registry
	lastRoles atomic.Pointer[catalogv1.Access] // the last known roles, or nil if they were never known
	pulls     *pulls.Store                     // the rules for pulls, or nil without an embedded registry

	mu       sync.Mutex
	registry *registry.Embedded   // nil until open has succeeded
	access   setup.RegistryAccess // set by open
}

func newHostedRegistry(
	cfg *config.Config, opts Options, id *identity.Source, logger *slog.Logger, agent func() *Agent,
) *hostedRegistry {
	e := &hostedRegistry{config: cfg, env: opts.Env.OrReal(), identity: id, logger: logger, agent: agent}
	if cfg.Registry.Type == "embedded" {
		e.readiness = newRegistryReadiness(cfg, opts.Version)
		e.pulls = pulls.Open(cfg.Registry.Data, cfg.Group, logger)
	}
	return e
}

// open returns the embedded registry. It creates the registry if no earlier call has done so.
func (e *hostedRegistry) open() (_ *registry.Embedded, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.registry != nil {
		return e.registry, nil
	}

	if e.access, err = setup.LoadRegistryAccess(e.config, e.identity, e.rolesFor, e.logger); err != nil {
		return nil, err
	}
	if setup.HasPasswordsForTree(e.config) {
		e.access.Auth.MayPush = e.mayPushWithPassword
	}

	e.loadLastRoles()

	settings := e.config.Registry
	platforms, err := registry.ParsePlatforms(e.config.Subscribe.Platforms)
	if err != nil {
		return nil, err
	}
	cfg := registry.EmbeddedConfig{
		TLS:       e.access.TLS,
		Auth:      e.access.Auth,
		Env:       e.env,
		Logger:    e.logger,
		Group:     e.config.Group,
		Dir:       settings.Data,
		Listen:    settings.Listen,
		Collect:   settings.GC.Interval,
		Grace:     settings.GC.Grace,
		Platforms: platforms,
		// The agent's own repository is hidden from clients, under the name that it has in this registry.
		Private: naming.RenameRules(settings.Names.List()).Name(registry.HeldRepository),

		// These callbacks look up the running agent at each call, and handle the case that there is none.
		Pulls:        e.pullRules,
		Keep:         e.digestsToKeep,
		KeepPrevious: e.keepPreviousFor,
		Forget:       e.forgetDigests,
		Collected:    e.countCollection,
		Admit:        e.admitUpload,
		MoveBlob:     e.moveBlob,
		Missing:      missingContent{e.agent},
		WhyMissing:   e.whyMissing,
		Notify:       e.notifyAgent,
	}
	e.registry, err = registry.NewEmbedded(cfg)
	return e.registry, err
}

// pullRules returns the restrictions of pulls. Without an agent, the stored ones apply.
func (e *hostedRegistry) pullRules() *registry.EmbeddedPulls {
	if a := e.agent(); a != nil {
		a.updatePullRules()
	}
	return e.pulls.Pulls()
}

// digestsToKeep returns the digests that a garbage collection must keep in a repository. Only an agent can decide
// which content is still needed, so without one the collection ends with an error.
func (e *hostedRegistry) digestsToKeep(repo string) (map[string]bool, error) {
	a := e.agent()
	if a == nil {
		return nil, errNoAgent
	}
	if a.member.Suspended() {
		return nil, errSuspended
	}
	return a.collection.Keep(repo)
}

// keepPreviousFor returns how long an image stays after a tag has moved away from it.
func (e *hostedRegistry) keepPreviousFor() time.Duration {
	if a := e.agent(); a != nil {
		return a.desired.Catalog().HoldTime()
	}
	return math.MaxInt64 // Without an agent, the earlier images of tags stay.
}

// forgetDigests drops content from the agent's store before a garbage collection removes it.
func (e *hostedRegistry) forgetDigests(repo string, digests ...string) error {
	if a := e.agent(); a != nil {
		// The store uses the repository names of the registry, so repo needs no translation.
		return a.Store.ForgetAll(repo, digests...)
	}
	return errNoAgent
}

// countCollection passes the result of a garbage collection to the running agent.
func (e *hostedRegistry) countCollection(result registry.Collection, err error) {
	if a := e.agent(); a != nil {
		a.countCollection(a.Events, result, err)
	}
}

// admitUpload returns an error if the disk has no space for further bytes of an upload. own is true if the agent
// itself uploads them.
func (e *hostedRegistry) admitUpload(ctx context.Context, bytes int64, own bool) error {
	if a := e.agent(); a != nil {
		return a.space.Admit(ctx, bytes, own)
	}
	return e.disk().Check(bytes)
}

// moveBlob moves the file of a blob from the spool to a path in the registry.
func (e *hostedRegistry) moveBlob(digest, path string) error {
	if a := e.agent(); a != nil {
		return a.space.MoveBlob(digest, path)
	}
	return errNoAgent
}

// whyMissing explains to a client why the registry lacks a tag.
func (e *hostedRegistry) whyMissing(name, tag string) string {
	if a := e.agent(); a != nil {
		return a.overview.WhyMissing(a.Names, name, tag)
	}
	return errNoAgent.Error()
}

// notifyAgent passes the notification of a push or a deletion to the agent. It waits until an agent runs.
func (e *hostedRegistry) notifyAgent(ctx context.Context, body []byte) error {
	for {
		if a := e.agent(); a != nil {
			return a.handleWebhook(ctx, registry.ParseDistribution, body)
		}
		if err := wait.For(ctx, agentPollInterval); err != nil {
			return err
		}
	}
}

// withReadiness returns a handler that answers /readyz?for=registry, and passes all other requests to next. A
// site without an embedded registry passes every request to next. So it answers /readyz?for=registry like
// plain /readyz, as an older agent does.
func (e *hostedRegistry) withReadiness(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asksForRegistry := r.URL.Path == "/readyz" && r.URL.Query().Get("for") == "registry"
		if e.readiness == nil || !asksForRegistry {
			next.ServeHTTP(w, r)
			return
		}

		err := e.readiness.check()
		if !e.isOpen() {
			err = errors.New("the registry has not started yet")
		}

		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		_, _ = io.WriteString(w, "OK\n")
	})
}

func (e *hostedRegistry) isOpen() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.registry != nil
}

// disk returns a view of the site's disk that needs no agent, for use while none runs.
func (e *hostedRegistry) disk() *space.Disk {
	e.mu.Lock()
	defer e.mu.Unlock()
	disk := &space.Disk{Config: e.config, Env: e.env, Logger: e.logger}
	if e.registry != nil {
		disk.Registry = e.registry
	}
	return disk
}

func (e *hostedRegistry) close() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.registry == nil {
		return nil
	}
	return e.registry.Close()
}

// rolesFor returns the access table that decides what a user with a client certificate may do. There are three
// cases:
//   - A running agent has the current table: rolesFor returns that table.
//   - Without the current table, a push gets an error.
//   - Without the current table, a pull uses the last known one. The pull gets an error if there is none, if the
//     stored rules may come from an old backup (InDoubt), or if the table revokes the certificate.
func (e *hostedRegistry) rolesFor(conn tls.ConnectionState, isPush bool) (*catalogv1.Access, error) {
	current, whyUnavailable := e.currentRoles()
	if whyUnavailable == nil {
		return current, nil
	}

	last := e.lastRoles.Load()
	mayUseLast := !isPush && last != nil && !e.pulls.InDoubt()
	if !mayUseLast {
		return nil, errors.New(wording.Of(whyUnavailable))
	}

	id, idErr := identity.ConnID(conn)
	revokedErr := issuer.CheckRevoked(last, id, conn.PeerCertificates[0])
	return last, cmp.Or(idErr, revokedErr)
}

// mayPushWithPassword returns an error unless a user of the htpasswd file may push to a repository. Without the
// current roles, it allows the push only if the tree is known not to limit passwords.
func (e *hostedRegistry) mayPushWithPassword(user, repository string) error {
	current, whyUnavailable := e.currentRoles()
	if whyUnavailable == nil {
		return setup.CheckPasswordPush(current, e.config.Group, user, repository)
	}
	if e.mayLimitPasswords() {
		return fmt.Errorf("%w: the roles of %s are not known: %s", registry.ErrUnavailable, user, wording.Of(whyUnavailable))
	}
	return nil
}

// mayLimitPasswords is for the time without current roles. It reports whether the tree limits passwords, or whether
// that is not known. There are two sources: the last known roles, and those that a restore has loaded.
func (e *hostedRegistry) mayLimitPasswords() bool {
	last := e.lastRoles.Load()
	var restored *catalogv1.Access
	if a := e.agent(); a != nil && a.member.Replayed() {
		restored = a.Node.Catalog().Access()
	}

	isKnown := last != nil || restored.GetDecided()
	return !isKnown || last.GetLimitPasswords() || restored.GetLimitPasswords()
}

// currentRoles returns the access table of the running agent, or the reason why that table is not available.
func (e *hostedRegistry) currentRoles() (*catalogv1.Access, error) {
	a := e.agent()
	if a == nil {
		return nil, errNoAgent
	}

	// After a loss of data, the table of headquarters is not used, because it may lack revocations that
	// the groups still have.
	if a.member.AccessInDoubt() {
		return nil, errSuspended
	}
	if err := a.member.CheckRoles(); err != nil {
		return nil, err
	}
	return a.Node.Catalog().Access(), nil
}

// persistRoles copies the roles from the member's catalog to lastRoles and to rolesFile whenever they change.
// It runs until ctx ends.
func (e *hostedRegistry) persistRoles(ctx context.Context, groupMember *member.Member) {
	changed, stop := groupMember.Watch()
	defer stop()

	inFile := e.lastRoles.Load() // the table that rolesFile has, or nil if it has none
	for {
		areRolesKnown := groupMember.CheckRoles() == nil
		table := pull.WithoutAccounts(groupMember.Catalog().Access())
		if table == nil {
			table = &catalogv1.Access{} // In lastRoles, nil would mean that the roles were never known.
		}

		var retry <-chan time.Time
		if areRolesKnown && !proto.Equal(table, inFile) {
			e.lastRoles.Store(table)
			if err := e.writeRolesFile(table); err != nil {
				_ = os.Remove(e.rolesPath()) // The old file may admit somebody who is revoked now.
				inFile = nil
				retry = time.After(time.Minute)
			} else {
				inFile = table
			}
		}

		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-retry:
		}
	}
}

func (e *hostedRegistry) rolesPath() string { return filepath.Join(e.config.Registry.Data, rolesFile) }

func (e *hostedRegistry) writeRolesFile(table *catalogv1.Access) error {
	data, err := protojson.Marshal(table)
	if err != nil {
		return err
	}
	return atomicfile.Replace(e.rolesPath(), data, 0o600)
}

// loadLastRoles reads rolesFile into lastRoles. These roles are optional, so a missing or damaged file is ignored.
func (e *hostedRegistry) loadLastRoles() {
	data, err := os.ReadFile(e.rolesPath())
	if err != nil {
		return
	}
	table := &catalogv1.Access{}
	if err := protojson.Unmarshal(data, table); err != nil {
		return
	}
	e.lastRoles.Store(table)
}
