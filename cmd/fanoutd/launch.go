package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/fanout-io/fanout/internal/app/install/launch"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/pkg/config"
)

// errSwitchesVersion is the cause with which the agent is stopped so that another version can start. It wraps
// context.Canceled, so the agent treats it as an ordinary stop.
var errSwitchesVersion = fmt.Errorf("%w: another version starts", context.Canceled)

// launchAgent runs the site until ctx ends, with the version that upgrades through the tree have chosen.
func launchAgent(ctx context.Context, stderr io.Writer, file configFile, level string) error {
	launcher := newLauncher(stderr, file, level)
	if launcher == nil {
		return runAgent(ctx, stderr, file, level, nil /* surroundings */)
	}

	machine, err := launcher.Launch(ctx)
	if machine == nil {
		return err
	}

	agentCtx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	machine.ConfigFile = string(file)
	machine.LookupEnv = os.LookupEnv
	machine.Restart = func() { stop(errSwitchesVersion) }
	surroundings := env.Real()
	surroundings.Launcher = machine

	err = runAgent(agentCtx, stderr, file, level, surroundings)
	if ctx.Err() == nil && isSwitchingVersion(agentCtx) {
		return launcher.Relaunch()
	}
	return err
}

// isSwitchingVersion reports whether ctx has ended so that another version can start.
func isSwitchingVersion(ctx context.Context) bool {
	return errors.Is(context.Cause(ctx), errSwitchesVersion)
}

// delegateToChosenVersion replaces this process with the version that the site runs, which may know further keys
// of the configuration. flag is the flag of the command. If this program must answer instead, it says so.
func delegateToChosenVersion(stderr io.Writer, file configFile, level, flag string) {
	launcher := newLauncher(stderr, file, level)
	if launcher == nil {
		return
	}

	launcher.Args = append(launcher.Args, flag)
	if err := launcher.Delegate(); err != nil {
		fmt.Fprintf(stderr, "Version %s answers, although %v.\n", version, err)
	}
}

// newLauncher returns the launcher for a site. It returns nil in a pod, which never replaces its program. It also
// does if the flags or the configuration are wrong, which the caller is about to report.
func newLauncher(stderr io.Writer, file configFile, level string) *launch.Launcher {
	if os.Getenv("KUBERNETES_SERVICE_HOST") != "" {
		return nil
	}

	logger, err := newLogger(stderr, level)
	if err != nil {
		return nil
	}
	data, err := files.ReadFileUpTo(string(file), config.MaxBytes)
	if err != nil {
		return nil
	}
	dataDir := config.DataDirOf(data, os.LookupEnv)
	if dataDir == "" {
		return nil
	}

	launcher, err := launch.New(version)
	if err != nil {
		logger.Warn("this agent takes no upgrades through the tree", "error", err)
		return nil
	}
	launcher.Args = []string{"--config", string(file), "--log-level", level}
	launcher.DataDir = dataDir
	launcher.Stderr = stderr
	launcher.Logger = logger
	return launcher
}
