package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/fanout-io/fanout/internal/app/install/backup"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/config"
)

// errLeavesStandby is the cause with which the agent of a standby is stopped after "fanoutctl restore
// --from-standby" has made it headquarters. It wraps context.Canceled, so the agent treats it as an ordinary
// stop.
var errLeavesStandby = fmt.Errorf("%w: the standby becomes headquarters", context.Canceled)

// runAgent runs the agent until ctx ends. If the agent is a standby that becomes headquarters, runAgent
// restarts it in the same process, so that no service manager is needed. surroundings may be nil.
func runAgent(ctx context.Context, stderr io.Writer, source configSource, level string, surroundings *env.Env) error {
	for {
		cfg, err := source.Load()
		if err != nil {
			return err
		}
		// LeaveStandby does nothing unless a standby has just been made headquarters.
		if err := backup.LeaveStandby(cfg); err != nil {
			return fmt.Errorf("moving the data of the standby aside: %w", err)
		}

		// A standby is a site that can replace headquarters. "fanoutctl restore --from-standby" rewrites its
		// configuration, and watchStandby then stops the agent.
		agentCtx, stop := context.WithCancelCause(ctx)
		if cfg.Raft.Standby {
			go watchStandby(agentCtx, source, stop)
		}
		err = runSupervisor(agentCtx, stderr, source, cfg, level, surroundings)
		stop(nil)
		if err != nil {
			return err
		}
		restartsAsHeadquarters := ctx.Err() == nil && isLeavingStandby(agentCtx)
		if !restartsAsHeadquarters {
			return nil
		}
	}
}

// watchStandby reads the configuration every second until ctx ends. It calls stop when the standby has been
// made headquarters.
func watchStandby(ctx context.Context, source configSource, stop context.CancelCauseFunc) {
	for wait.Sleep(ctx, time.Second) {
		if cfg, err := source.Load(); err == nil && backup.IsLeavingStandby(cfg) {
			stop(errLeavesStandby)
		}
	}
}

// isLeavingStandby reports whether ctx has ended because the standby becomes headquarters.
func isLeavingStandby(ctx context.Context) bool {
	return errors.Is(context.Cause(ctx), errLeavesStandby)
}

// isStandby reports whether a configuration file belongs to a standby. It returns false if the file can't be
// read or parsed.
func isStandby(file string) bool {
	data, err := os.ReadFile(file)
	if err != nil {
		return false
	}
	cfg, err := config.Parse(file, data, os.LookupEnv)
	return err == nil && cfg.Raft.Standby
}
