package main

import (
	"cmp"
	"context"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/savings"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
)

func (a *app) savingsCommand() *cobra.Command {
	var job savings.Job
	cmd := &cobra.Command{
		Use:   "savings OLD NEW",
		Short: "Show what an update costs with deltas, without an agent",
		Long: `Show how many bytes a site that has the image OLD receives for the image NEW, layer by layer, and
why a layer has no delta. The command downloads the layers, chooses the bases and makes the deltas as
an agent does. It needs no agent, and space for a few unpacked layers in the temporary directory.

Write the images as for docker or crane: a name without a host is at Docker Hub. They may be in two
registries. Logins come from "docker login". A registry on this machine may use plain HTTP.

For an index, all platforms that both images have are compared. A layer that they share counts once.
A site that has other images may find better bases in them. On a fast link without a limit, an agent
may fetch whole layers instead, because they arrive sooner.`,
		Example: `  fanoutctl savings harbor.example.com/team/app:1.4 harbor.example.com/team/app:1.5
  fanoutctl savings nginx:1.27.3 nginx:1.27.4 --platform linux/amd64 -o json`,
		Args:              argsBetween(2, 2, "two images, OLD and NEW"),
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, cancel := a.withTimeout(cmd.Context())
			defer cancel()

			// The progress bar appears only on a terminal, and only when there is something to download.
			var board *screen.Board
			job.Progress = func(done float64, text string) {
				if board == nil && a.stderrCaps.Terminal {
					board = screen.NewBoard(a.stderr, a.stderrCaps, []string{"deltas"})
				}
				if board != nil {
					board.Set(0, done, text)
				}
			}

			doc, err := job.Run(ctx, args[0], args[1])
			if board != nil {
				_ = board.Close() // If stderr does not work, there is nowhere to report the error.
			}
			if err != nil {
				return cmp.Or(context.Cause(ctx), err)
			}
			return a.print(doc)
		},
	}

	f := cmd.Flags()
	f.StringVar(&job.Platform, "platform", "all", "platform to compare, as OS/ARCHITECTURE[/VARIANT]")
	f.BoolVar(&job.Insecure, "insecure", false, "allow plain HTTP, and accept any certificate of a registry")
	f.StringVar(&job.CAFile, "ca-file", "", "CA of a registry's certificate, if the system does not trust it")
	a.completeFlag(cmd, "platform", fixedCompletion("all", "linux/amd64", "linux/arm64"))
	a.completeFlag(cmd, "ca-file", completeFiles)
	return cmd
}
