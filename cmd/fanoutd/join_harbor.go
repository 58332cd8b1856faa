package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"syscall"

	"golang.org/x/term"

	"github.com/fanout-io/fanout/internal/app/install/harborsetup"
	"github.com/fanout-io/fanout/internal/app/install/service"
	"github.com/fanout-io/fanout/internal/app/install/terminal"
	"github.com/fanout-io/fanout/pkg/view"
)

// secretPrompter returns a function that asks for a password on the terminal, or nil if there is no terminal.
func secretPrompter(stdin io.Reader) func(context.Context, string) (string, error) {
	in, isFile := stdin.(*os.File)
	if !isFile || !term.IsTerminal(int(in.Fd())) || !term.IsTerminal(int(os.Stderr.Fd())) {
		return nil
	}

	return func(ctx context.Context, question string) (string, error) {
		fmt.Fprint(os.Stderr, view.Clean(question)+": ")
		return terminal.ReadSecret(ctx, in, os.Stderr)
	}
}

// setUpHarbor creates the site's account in Harbor if the user has asked for that. Otherwise it records in doc
// the command with which the user can do it later.
func (j *joiner) setUpHarbor(ctx context.Context, systemd *service.Systemd, doc *view.JoinedSite) (err error) {
	// There is no installer without --harbor-setup, or if a site that has joined before already has an account.
	if j.installer == nil {
		if cfg, err := loadConfig(doc.Config, nil /* checkReadable */); err == nil {
			doc.HarborCommand = harborsetup.NextCommand(doc.Config, cfg.Registry)
		}
		return nil
	}

	// Update expects a systemd only if that will run the agent.
	if !j.service {
		systemd = nil
	}
	doc.Harbor, err = j.installer.Update(ctx, doc.Config, systemd)
	if err != nil {
		return fmt.Errorf("the site has joined, but this failed: %w", err)
	}

	// Drop the installer, because it holds the administrator's password and this process may become the agent.
	j.installer = nil
	doc.Changed = true
	return nil
}

// becomeAgent runs the agent in this process, with the given configuration file. The password of Harbor's
// administrator must not stay in the agent's environment.
func (j *joiner) becomeAgent(ctx context.Context, file string) error {
	hasAdminPassword := j.harbor.Wanted && os.Getenv(harborsetup.PasswordVariable) != ""
	if hasAdminPassword {
		return j.execAgentWithoutPassword(ctx, file)
	}
	return launchAgent(ctx, j.stderr, configFile(file), j.logLevel)
}

// execAgentWithoutPassword executes this program again as the agent, without the administrator's password in its
// environment. Unsetting the variable is not enough, because the kernel keeps exposing the environment with which
// a program was started.
func (j *joiner) execAgentWithoutPassword(ctx context.Context, file string) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	if err := os.Unsetenv(harborsetup.PasswordVariable); err != nil {
		return err
	}
	if ctx.Err() != nil {
		// A signal to stop has arrived, and the new program would miss it.
		return context.Cause(ctx)
	}
	return syscall.Exec(program, []string{os.Args[0], "--config", file, "--log-level", j.logLevel}, os.Environ())
}
