package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/fanout-io/fanout/internal/app/install/backup"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/config"
)

// errLeavesStandby ends the agent of a standby that "fanoutctl restore --from-standby" has made headquarters.
// To the agent it is an ordinary stop.
var errLeavesStandby = fmt.Errorf("%w: the standby becomes headquarters", context.Canceled)

// runAgent runs the agent until ctx ends. A standby that becomes headquarters starts again in the same process, so that
// this needs no service manager.
func runAgent(ctx context.Context, stderr io.Writer, source configSource, level string) error {
	for {
		cfg, err := source.Load()
		if err != nil {
			return err
		}
		if err := backup.LeaveStandby(cfg); err != nil {
			return fmt.Errorf("moving the data of the standby aside: %w", err)
		}
		running, stop := context.WithCancelCause(ctx)
		if cfg.Raft.Standby {
			go watchStandby(running, source, stop)
		}
		err = runSupervisor(running, stderr, source, cfg, level)
		stop(nil)
		if err != nil || ctx.Err() != nil || !isLeavingStandby(running) {
			return err
		}
	}
}

func watchStandby(ctx context.Context, source configSource, stop context.CancelCauseFunc) {
	for wait.Sleep(ctx, time.Second) {
		if cfg, err := source.Load(); err == nil && backup.IsLeavingStandby(cfg) {
			stop(errLeavesStandby)
		}
	}
}

func isLeavingStandby(ctx context.Context) bool {
	return errors.Is(context.Cause(ctx), errLeavesStandby)
}

// isStandby reports whether a configuration file is that of a standby.
func isStandby(file string) bool {
	data, err := os.ReadFile(file)
	if err != nil {
		return false
	}
	cfg, err := config.Parse(file, data, os.LookupEnv)
	return err == nil && cfg.Raft.Standby
}
