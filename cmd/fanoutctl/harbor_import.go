package main

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/advice"
	"github.com/fanout-io/fanout/internal/atomicfile"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/harbor/rules"
	"github.com/fanout-io/fanout/pkg/view"
)

func (a *app) harborImportCommand() *cobra.Command {
	var f *harborFlags
	var dir string
	cmd := &cobra.Command{
		Use:   "import-rules --url URL [URL...]",
		Short: "Write the configuration that does what Harbor's replication rules do",
		Long: `Read the replication rules of a Harbor, and write a file with settings for each site: the registries that the
rules connect become sites. Harbor is not changed. Each file says how to use it, which rules it replaces, and
what fanout does differently. Rules that fanout has replaced already are only named.

If other Harbors have rules too, give their addresses as arguments. If their logins differ, repeat --username and
--password-file in the order of the addresses, or set ` + harborPassword + `_2 for the second one, and so on.`,
		Example: `  fanoutctl harbor import-rules --url https://harbor.example.com
  fanoutctl harbor import-rules --url https://harbor.example.com https://harbor.gd.example.com --dir rules
  fanoutctl harbor import-rules --url https://harbor.example.com --password-file hq \
    https://harbor.gd.example.com --password-file gd`,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, others []string) error {
			clients, err := a.harborClients(f, append([]string{f.url}, others...)...)
			if err != nil {
				return err
			}
			ctx, cancel := a.bounded(cmd.Context())
			defer cancel()
			var harbors []rules.Harbor
			for _, c := range clients {
				defer c.Close()
				h, err := readRules(ctx, c)
				if err != nil {
					return err
				}
				harbors = append(harbors, h)
			}
			there, err := filepath.Abs(dir) // the files are read later, perhaps elsewhere
			if err != nil {
				return err
			}
			files, err := rules.ConvertInto(there, harbors)
			if errors.Is(err, rules.ErrNoRules) {
				return &advice.Problem{What: err.Error(), Hint: "If other Harbors have the rules, give their addresses, too.", Err: err}
			}
			if err != nil {
				return err
			}
			doc, err := writeRules(dir, files)
			if err != nil {
				return err
			}
			return a.print(doc)
		},
	}
	f = a.harborLogins(cmd)
	cmd.Flags().StringVar(&dir, "dir", "fanout-rules", "directory to write to")
	return cmd
}

// readRules reads the replication rules of a Harbor, and what their names are about.
func readRules(ctx context.Context, c *harbor.Client) (h rules.Harbor, err error) {
	h.URL = c.URL()
	if h.Policies, err = c.Policies(ctx); err != nil {
		return h, err
	}
	if h.Registries, err = c.Registries(ctx); err != nil {
		return h, err
	}
	if h.ExternalURL, err = c.ExternalURL(ctx); err != nil {
		return h, err
	}
	h.Repositories, err = c.Repositories(ctx)
	return h, err
}

// writeRules writes the files, and overwrites none.
func writeRules(dir string, files []rules.File) (view.ImportedRules, error) {
	doc := view.ImportedRules{SchemaVersion: view.SchemaVersion}
	for _, f := range files {
		path := filepath.Join(dir, f.Name())
		if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
			return doc, &advice.Problem{What: path + " exists; it is not overwritten", Hint: "Choose another directory with --dir.", Err: err}
		}
		doc.Files = append(doc.Files, view.ImportedFile{File: path, Site: f.Site, Group: f.Group, Registry: f.Registry, Rules: f.Rules, Notes: f.Notes})
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return doc, err
	}
	for i, f := range files {
		if err := atomicfile.Create(doc.Files[i].File, f.Text, 0o644); err != nil {
			return doc, err
		}
	}
	return doc, nil
}
