package main

import (
	"context"
	"io"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/demo"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/userconf"
)

func (a *app) demoCommand() *cobra.Command {
	opts := demo.Options{Version: clientVersion(), Out: a.stdout, Screen: a.stdoutCaps, WithTimeout: a.withTimeout, Run: a.runInDemo}
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Run a demo fabric on this machine",
		Long: `Run nine sites in one process, each with its own registry on a loopback address:
three at headquarters, two provinces and four cities.

On a terminal, the demo first tells a story of about two minutes: a push, an
update as a delta, a broken link, a release in waves, one that crashes at its
canary, and which version runs where. If the output is not a terminal, it only
delivers a sample image, unless you set --story.

The sites then keep running, and --context demo reaches them. If you have a
context of that name, the demo uses another. Your current context stays.

Ctrl-C stops the demo, and deletes its context and its data. With --dir, the
data is kept in that directory and used again by the next run, which skips the
story. DIR/fabric.json lists the name, group and addresses of each site.`,
		Example: `  fanoutctl demo
  fanoutctl demo --story=false --dir ~/fanout-demo`,
		Args: argsBetween(0, 0, "no arguments"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !cmd.Flags().Changed("story") {
				opts.Story = a.stdoutCaps.Terminal
			}

			ctx, stop := handleClosedOutput(cmd.Context())
			defer stop()

			opts.Contexts = userconf.Path(a.env)
			return demo.Run(ctx, opts)
		},
	}

	cmd.Flags().StringVar(&opts.Dir, "dir", "", "keep the data of the demo in this directory")
	cmd.Flags().BoolVar(&opts.Story, "story", false, "tell the whole story (default on a terminal)")
	return cmd
}

// handleClosedOutput keeps the process from being killed when its pipe or its terminal is closed, so that the
// demo can still clean up. The returned context ends when the terminal is closed.
func handleClosedOutput(ctx context.Context) (_ context.Context, stop func()) {
	signal.Ignore(syscall.SIGPIPE)
	if signal.Ignored(syscall.SIGHUP) {
		// The process was started to outlive its terminal, for example by nohup.
		return ctx, func() {}
	}
	return signal.NotifyContext(ctx, syscall.SIGHUP)
}

// runInDemo runs a fanoutctl command for the demo, inside this process. It hides the FANOUT_ environment
// variables from the command, because they describe the user's own fabric.
func (a *app) runInDemo(ctx context.Context, out io.Writer, caps screen.Caps, args []string) error {
	sub := &app{
		stdout:     out,
		stderr:     io.Discard,
		stdoutCaps: caps,
		env: func(name string) string {
			if strings.HasPrefix(name, "FANOUT_") {
				return ""
			}
			return a.env(name)
		},
	}
	// Progress bars go to stderr, so on a terminal display stderr instead of discarding it.
	if caps.Terminal {
		sub.stderr = out
		sub.stderrCaps = caps
	}

	root := sub.rootCommand()
	root.SetArgs(args)
	return root.ExecuteContext(ctx)
}
