package main

import (
	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/replication"
)

func (a *app) harborImportCommand() *cobra.Command {
	var flags *harborFlags
	var dir string
	cmd := &cobra.Command{
		Use:   "import-rules --url URL [URL...]",
		Short: "Write the configuration that does what Harbor's replication rules do",
		Long: `Read the replication rules of a Harbor, and write a file with settings for each site: the registries that the
rules connect become sites. Harbor is not changed. Each file says how to use it, which rules it replaces, and
what fanout does differently. Rules that fanout has replaced already are only named.

If other Harbors have rules too, give their addresses as arguments. If their logins differ, repeat --username and
--password-file in the order of the addresses, or set ` + harborPasswordVariable + `_2 for the second one, and so on.`,
		Example: `  fanoutctl harbor import-rules --url https://harbor.example.com
  fanoutctl harbor import-rules --url https://harbor.example.com https://harbor.gd.example.com --dir rules
  fanoutctl harbor import-rules --url https://harbor.example.com --password-file hq \
    https://harbor.gd.example.com --password-file gd`,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, otherURLs []string) error {
			urls := append([]string{flags.url}, otherURLs...)
			clients, err := a.harborClients(flags, urls...)
			if err != nil {
				return err
			}
			for _, c := range clients {
				defer c.Close()
			}

			ctx, cancel := a.withTimeout(cmd.Context())
			defer cancel()
			doc, err := replication.Import(ctx, dir, clients)
			if err != nil {
				return err
			}
			return a.print(doc)
		},
	}

	flags = a.addMultiHarborFlags(cmd)
	cmd.Flags().StringVar(&dir, "dir", "fanout-rules", "directory to write to")
	return cmd
}
