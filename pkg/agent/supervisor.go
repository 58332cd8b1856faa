package agent

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/stopgap"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/bugreport"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/datadir"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/setup"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/timesync"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/tree"
)

const (
	// registryDelay is how long the embedded registry waits for the first start of an agent. It is also the
	// pause between two attempts to open the registry.
	registryDelay = 2 * time.Second
	// maxStartPause is the longest pause between two attempts to start an agent, unless the attempts are slow.
	maxStartPause = 10 * time.Second
	// After a slow attempt, the pause is slowStartFactor times as long as the attempt, up to maxSlowStartPause.
	slowStartFactor   = 5
	maxSlowStartPause = time.Minute
)

// Supervisor runs a site on an unattended machine. It repairs the data directory and starts the agent. It also
// owns the site's clock, which is saved on disk because the machine's time may be wrong after a boot.
//
// While a disk problem prevents the start, the Supervisor reports the reason and keeps trying. If the agent
// can't use the data, for example because a newer version wrote it, the Supervisor reports the reason and
// waits to be stopped. An embedded registry keeps serving in both cases.
//
// Two stand-ins for the agent report the reason: a stopgap.Server answers people and health checks, and a
// stopgap.Reporter informs other agents.
type Supervisor struct {
	opts      Options
	logger    *slog.Logger
	recentLog bugreport.Log    // shared by all agents, so that a bug report shows why the last agent ended
	identity  *identity.Source // nil without TLS
	embedded  *hostedRegistry

	config    atomic.Pointer[config.Config]  // the configuration for the next start
	agent     atomic.Pointer[Agent]          // the running agent, or nil
	condition atomic.Pointer[treev1.Trouble] // why the last start has failed

	serving    chan struct{} // returned by Serving
	setServing func()        // closes serving, and may be called more than once
}

// NewSupervisor checks the configuration and returns a Supervisor for it. Unlike New, it accepts a certificate
// that is not valid at the current time.
func NewSupervisor(cfg *config.Config, opts Options) (s *Supervisor, err error) {
	// The machine's time may be wrong, so accept a certificate that has expired or is not valid yet.
	const anyTime = true
	if err := setup.Check(cfg, anyTime); err != nil {
		return nil, err
	}

	opts.Env = opts.Env.WithClock(filepath.Join(cfg.DataDir, "clock"))
	s = &Supervisor{opts: opts, serving: make(chan struct{})}
	s.logger = siteLogger(cfg, opts, &s.recentLog)
	s.setServing = sync.OnceFunc(func() { close(s.serving) })
	s.config.Store(cfg)

	if s.identity, err = setup.LoadIdentity(opts.Env, cfg, anyTime, s.logger); err != nil {
		return nil, err
	}

	// If no time is stored yet, the clock starts from the last time that is known to have passed.
	if t := timesync.LastKnown(cfg, s.identity, opts.Env.Machine()); !t.IsZero() {
		opts.Env.Clock.Assume(t)
	}
	if why := certificateProblem(opts.Env, s.identity); why != "" {
		s.logger.Warn("the certificate is not valid now", "reason", why)
	}

	s.embedded = newHostedRegistry(cfg, opts, s.identity, s.logger, s.Agent)
	return s, nil
}

// Agent returns the running agent, or nil.
func (s *Supervisor) Agent() *Agent { return s.agent.Load() }

// Serving returns a channel that is closed once the agent accepts connections, or once the Supervisor answers
// in place of an agent that can't start.
func (s *Supervisor) Serving() <-chan struct{} { return s.serving }

// Alive calls Agent.Alive on the running agent. It returns nil while no agent runs or the agent waits for its
// disk, because a restart would not help then.
func (s *Supervisor) Alive(ctx context.Context) error {
	if a := s.Agent(); a != nil && a.Node.DiskTrouble() == nil {
		return a.Alive(ctx)
	}
	return nil
}

// Reload calls Agent.Reload on the running agent. If that succeeds, later agents also start with cfg.
func (s *Supervisor) Reload(cfg *config.Config) error {
	a := s.Agent()
	if a == nil {
		return errors.New("the agent has not started yet; restart it to apply the configuration")
	}

	err := a.Reload(cfg)
	if err == nil {
		s.config.Store(cfg)
	}
	return err
}

// Run runs the site until ctx ends, and then returns nil. It returns an error only for a failure that a retry
// can't fix.
func (s *Supervisor) Run(ctx context.Context) error {
	defer s.embedded.close()
	cfg := s.config.Load()
	group, ctx := errgroup.WithContext(ctx)
	if cfg.Registry.Type == "embedded" {
		group.Go(func() error { return s.runRegistry(ctx) })
	}

	reporter := &stopgap.Reporter{
		Config:    cfg,
		Env:       s.opts.Env,
		Identity:  s.identity,
		Condition: s.conditionToReport,
		Parents:   s.parentAddresses,
	}
	group.Go(func() error {
		reporter.Run(ctx)
		return nil
	})

	group.Go(func() error { return s.runAgents(ctx) })
	return group.Wait()
}

// runRegistry runs the embedded registry until ctx ends. It first waits briefly for the agent, so that after a
// normal start all addresses begin to answer at the same time.
func (s *Supervisor) runRegistry(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-s.serving:
	case <-time.After(registryDelay):
	}

	for {
		embedded, err := s.embedded.open()
		if err == nil {
			return embedded.Run(ctx)
		}
		if !files.IsDiskError(err) {
			return err
		}

		// The error is not logged here, because the start of the agent fails too and reports the reason.
		if !wait.Sleep(ctx, registryDelay) {
			return nil
		}
	}
}

// stopgapHandle refers to the stopgap server while one runs. Its zero value means that none runs.
type stopgapHandle struct{ stop func() }

func (h *stopgapHandle) isRunning() bool { return h.stop != nil }

func (h *stopgapHandle) stopIfRunning() {
	if h.isRunning() {
		h.stop()
		h.stop = nil
	}
}

// runAgents runs one agent after another, for as long as they fail because of the disk or the data on it. It
// returns any other error. While no agent runs, a stopgap server answers in the agent's place and reports the
// reason.
func (s *Supervisor) runAgents(ctx context.Context) error {
	standIn := &stopgapHandle{}
	defer standIn.stopIfRunning()

	for pause := time.Second; ; pause = min(2*pause, maxStartPause) {
		cfg := s.config.Load()
		startedAt := time.Now()
		openDuration, err := s.runOneAgent(ctx, cfg, standIn)
		if err == nil {
			// The agent has stopped normally.
			return nil
		}

		// diskErr is nil unless the disk or the data on it has caused the failure.
		diskErr := datadir.Diagnose(cfg.DataDir, err)
		if diskErr == nil {
			return err
		}
		s.noteFailure(cfg, diskErr, startedAt)

		if !standIn.isRunning() {
			stop, err := s.startStopgap(cfg)
			if err != nil {
				return err
			}
			standIn.stop = stop
		}
		s.setServing()

		// With unusable data, only wait to be stopped. Another start could happen while a person has moved
		// only half of the data away.
		if datadir.Unusable(diskErr) {
			<-ctx.Done()
			return nil
		}

		// Try to free disk space for the agent, and pause before the next attempt.
		s.embedded.disk().FreeForAgent(ctx)
		slowStartPause := min(slowStartFactor*openDuration, maxSlowStartPause)
		if !wait.Sleep(ctx, max(pause, slowStartPause)) {
			return nil
		}
	}
}

// runOneAgent opens an agent, and runs it until it fails or ctx ends. It returns how long the opening took,
// even with an error.
func (s *Supervisor) runOneAgent(
	ctx context.Context, cfg *config.Config, standIn *stopgapHandle,
) (openDuration time.Duration, err error) {
	startedAt := time.Now()
	a, err := s.open(cfg)
	openDuration = time.Since(startedAt)
	if err != nil {
		return openDuration, err
	}

	// The agent takes the addresses over from the stopgap server.
	standIn.stopIfRunning()
	s.agent.Store(a)
	err = a.run(ctx, s.setServing)
	s.agent.Store(nil)
	return openDuration, err
}

// noteFailure stores and logs why the attempt that began at startedAt has failed. A quick failure with the same
// cause as before is not logged again.
func (s *Supervisor) noteFailure(cfg *config.Config, diskErr error, startedAt time.Time) {
	condition := stopgap.Explain(cfg, diskErr)
	previous := s.condition.Swap(condition)
	hasNewCause := previous.GetCause() != condition.GetCause()
	switch {
	case datadir.Unusable(diskErr):
		s.logger.Error("the agent can't use its data, and leaves it unchanged",
			"reason", condition.GetSummary(), "error", diskErr, "to_do", condition.GetMend())
	case hasNewCause || time.Since(startedAt) > time.Minute:
		s.logger.Error("the agent can't start, and tries again",
			"reason", condition.GetSummary(), "error", diskErr, "to_do", condition.GetMend())
	}
}

// open repairs the data directory and opens an agent. Damaged values in the store are detected only when the
// agent's parts read them. In that case, open moves the store aside and makes a second attempt.
func (s *Supervisor) open(cfg *config.Config) (*Agent, error) {
	a, err := s.repairAndOpen(cfg)
	if !errors.Is(err, naming.ErrDamagedValue) {
		return a, err
	}
	if err := datadir.MoveStoreAside(cfg.DataDir, err, s.logger); err != nil {
		return nil, err
	}
	return s.repairAndOpen(cfg)
}

// repairAndOpen moves damaged databases aside, and then opens an agent that uses the Supervisor's identity and
// embedded registry.
func (s *Supervisor) repairAndOpen(cfg *config.Config) (a *Agent, err error) {
	a = emptyAgent(cfg, s.opts, &s.recentLog)
	a.Identity = s.identity
	a.embedded = s.embedded
	a.supervised = true

	// A program that is older than the final version must not even repair the data.
	if launcher := a.env.Launcher; launcher != nil {
		if a.versions, err = launcher.Open(cfg.DataDir); err != nil {
			return nil, err
		}
	}

	// The incarnation is the random ID of this member's data. It changes when that data is lost.
	incarnation, err := datadir.Repair(cfg, s.logger)
	if err != nil {
		return nil, err
	}

	// Save the clock before the databases are opened, because a wrong clock would give their files a wrong
	// date. Saving overwrites the time of the last run, so read that into ranUntil first. If the data directory
	// can't be written, a.open reports the error.
	a.ranUntil = a.env.Clock.Saved()
	if err := os.MkdirAll(cfg.DataDir, 0o750); err == nil {
		_ = a.env.Clock.Save()
	}
	return a, a.open(incarnation)
}

// startStopgap starts the server that answers on the HTTP address and on the socket while no agent can start.
// The returned function stops it.
func (s *Supervisor) startStopgap(cfg *config.Config) (stop func(), err error) {
	cert, err := setup.LoadHTTPCert(cfg)
	if err != nil {
		return nil, err
	}

	web, err := s.opts.Env.Listen("tcp", cfg.HTTP.Listen)
	if err != nil {
		return nil, fmt.Errorf("http.listen: %w", err)
	}
	if cert != nil {
		web = tls.NewListener(web, &tls.Config{MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{*cert}})
	}

	// The socket is optional: without it, the server still answers on the HTTP address.
	socket, err := listenSocket(s.opts.Env, cfg.Fabric)
	if err != nil {
		s.logger.Debug("the socket can't be opened", "error", err)
	}

	server := &stopgap.Server{Config: cfg, Condition: s.condition.Load}
	return server.Start(web, socket, s.embedded.withReadiness(server)), nil
}

// parentAddresses returns the fabric addresses of the groups above. Without a running agent, it returns the
// addresses that were last stored.
func (s *Supervisor) parentAddresses() []string {
	if a := s.Agent(); a != nil {
		return a.Node.Above().InOrder()
	}
	_, above := tree.StoredAddresses(setup.ConfiguredTree(s.config.Load()))
	return above
}

// conditionToReport returns why this site can't take part in its group, or nil if it can. It also returns the
// fabric addresses of the other members, to which the stopgap.Reporter reports that condition.
func (s *Supervisor) conditionToReport() (_ *treev1.Trouble, members []string) {
	a := s.Agent()
	if a == nil {
		members, _ = tree.StoredAddresses(setup.ConfiguredTree(s.config.Load()))
		return s.condition.Load(), members
	}

	err := a.Node.DiskTrouble()
	if err == nil {
		return nil, nil
	}
	return stopgap.Explain(a.Config, err), a.member.OtherAddresses()
}
