// Command fanoutctl manages a fanout fabric.
//
// Exit codes: 0 success, 1 failure, 2 usage error, 3 success at some sites only, 4 sites differ, 5 timeout,
// 130 interrupted.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"
	_ "time/tzdata" // for the time zones of plans and TZ, if the machine has no database

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/names/pasted"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/view"
)

// These are the exit codes of fanoutctl. The package comment explains them.
const (
	exitOK          = 0
	exitFailed      = 1
	exitUsage       = 2
	exitPartial     = 3
	exitNotEqual    = 4
	exitTimeout     = 5
	exitInterrupted = 130
)

func main() {
	view.Zone = time.Local
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // After stop, a second signal ends the process immediately.
	os.Exit(run(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr, os.Getenv))
}

// run executes the command in args and returns the exit code. ctx ends when the user interrupts the program.
func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer, env func(string) string) int {
	return newApp(stdin, stdout, stderr, env).run(ctx, args)
}

func (a *app) run(ctx context.Context, args []string) int {
	root := a.rootCommand()
	// Users paste whole "docker pull REF" commands, so remove the words before such a ref.
	root.SetArgs(pasted.WithoutPull(args))
	cmd, err := root.ExecuteContextC(ctx)
	a.command = cmd

	code := a.exitCode(ctx, err)
	if err != nil {
		a.printError(ctx, err)
	}
	return code
}

// exitError is an error that sets the exit code. Its text and its hint are printed on stderr. If the text is
// empty, nothing is printed.
type exitError struct {
	code int
	text string
	hint string
}

func (e *exitError) Error() string { return e.text }

// errTimeout means that --timeout has passed.
var errTimeout = errors.New("timed out")

// exitCode returns the exit code for the result of a command.
func (a *app) exitCode(ctx context.Context, err error) int {
	var (
		exit      *exitError
		adviceErr *advice.Error
	)
	switch {
	case err == nil:
		return exitOK
	case ctx.Err() != nil:
		return exitInterrupted
	case errors.As(err, &exit):
		return exit.code
	case errors.Is(err, errTimeout):
		return exitTimeout
	case errors.As(err, &adviceErr) && adviceErr.Usage:
		return exitUsage
	case !a.commandStarted:
		// The command never ran, because cobra rejected its name, its flags or its arguments.
		return exitUsage
	}
	return exitFailed
}

// printError prints the error of a command on stderr, followed by a hint on what to do, if there is one.
func (a *app) printError(ctx context.Context, err error) {
	var (
		exit      *exitError
		adviceErr *advice.Error
		hint      string
	)

	text := err.Error()
	switch {
	case ctx.Err() != nil:
		text = "interrupted"
	case errors.As(err, &exit):
		hint = exit.hint
	case errors.Is(err, errTimeout):
		text = fmt.Sprintf("timed out after %s (--timeout)", a.flags.timeout)
	case errors.As(err, &adviceErr):
		hint = adviceErr.Hint
	case !a.commandStarted:
		hint = "For help, run: " + a.helpCommand()
	}

	if text == "" {
		return
	}

	// An error from errors.Join has one line for each of its errors.
	for line := range strings.SplitSeq(strings.TrimSpace(text), "\n") {
		fmt.Fprintln(a.stderr, "Error: "+screen.Clean(line))
	}
	if hint != "" {
		fmt.Fprintln(a.stderr, hint)
	}
}
