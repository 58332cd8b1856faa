package main

import (
	"cmp"
	"context"
	"runtime"
	"time"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	buildversion "github.com/fanout-io/fanout/internal/version"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// version is set by the linker: -X main.version=v1.2.3.
var version = ""

// versionTimeout is how long "version" waits for the agent. It is short, because the agent's version is
// optional.
const versionTimeout = 3 * time.Second

func (a *app) versionCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Show the versions of fanoutctl and the agent",
		Long: `Show the versions of fanoutctl and the agent. If the agent can't be reached, the output says so,
and the exit code is still 0.`,
		Example:           `  fanoutctl version -o json`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			doc := view.Version{
				SchemaVersion: view.SchemaVersion,
				Client: view.ClientVersion{
					Version:  clientVersion(),
					Go:       runtime.Version(),
					Platform: runtime.GOOS + "/" + runtime.GOARCH,
				},
			}

			ctx, cancel := context.WithTimeoutCause(cmd.Context(), versionTimeout, client.ErrNoAnswer)
			defer cancel()
			err := a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
				r, err := c.Version(ctx, &adminv1.VersionRequest{})
				if err != nil {
					return err
				}
				doc.Server = &view.ServerVersion{Version: r.GetVersion(), Site: r.GetSite(), Group: r.GetGroup()}
				return nil
			})

			// Only an interruption fails the command. Any other error becomes a part of the output.
			if cmd.Context().Err() != nil {
				return err
			}
			if err != nil {
				doc.ServerError = err.Error()
			}
			return a.print(doc)
		},
	}
}

// clientVersion returns the version of fanoutctl: the one that the linker has set, or else the one in the
// build information.
func clientVersion() string { return cmp.Or(version, buildversion.OfProgram()) }
