package main

import (
	"errors"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/internal/app/install/pod"
	"github.com/fanout-io/fanout/pkg/agent"
)

// podCommand returns the command that the containers of the Helm chart run.
func podCommand(stderr io.Writer) *cobra.Command {
	var level string
	var idle bool
	cmd := &cobra.Command{
		Use:   "pod",
		Short: "Run the agent in a pod of the Helm chart",
		Long: `The Helm chart runs this command if join.enabled is set. A pod with an empty volume joins with its token.
Without one it waits, and logs what it needs. Then the command runs the agent with the chart's configuration.`,
		Example:       "  fanoutd pod",
		Args:          cobra.NoArgs,
		SilenceUsage:  true,
		SilenceErrors: true,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx := cmd.Context()
			if idle {
				<-ctx.Done()
				return nil
			}

			thisPod := pod.Find(os.Getenv)
			if thisPod == nil {
				return errors.New("this is not a pod of fanout's Helm chart; on a machine, run 'fanoutd --config FILE'")
			}
			logger, err := newLogger(stderr, level)
			if err != nil {
				return err
			}

			podJoiner := &pod.Joiner{Pod: thisPod, Dial: agent.Dial(), Logger: logger}
			err = podJoiner.Run(ctx)
			if ctx.Err() != nil {
				return nil // the pod is being stopped, which is not an error
			}
			if err != nil {
				return err
			}
			return runAgent(ctx, stderr, thisPod, level, nil /* surroundings */)
		},
	}

	cmd.Flags().StringVar(&level, "log-level", "info", "log level: debug, info, warn or error")
	cmd.Flags().BoolVar(&idle, "idle", false, "run no agent, but wait to be stopped; that keeps the image on a node")
	return cmd
}
