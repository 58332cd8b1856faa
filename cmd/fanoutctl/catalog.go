package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/restored"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/app/install/backup"
	"github.com/fanout-io/fanout/internal/app/install/service"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file has the commands that save and restore the catalog. "catalog save" downloads it from an agent,
// "catalog restore" uploads it to a new headquarters, and "catalog adopt" does both.
//
// Only headquarters is sure to have the whole catalog. A saved catalog of another group can be limited in two ways:
//
//   - It has only the repositories that the group has asked of its parent. These are the group's demand.
//   - It has only some tags of each repository, because of subscribe.keep or subscribe.tags. That is a partial catalog.
//
// The position of a catalog is its epoch together with its latest revision.

func (a *app) catalogCommand() *cobra.Command {
	return parentCommand(&cobra.Command{
		Use:   "catalog",
		Short: "Save and restore the catalog",
		Long: `The catalog records which image every site should have. Headquarters writes it; other groups have
the part that they subscribe to. It is small and contains no image content.`,
		Example: `  fanoutctl catalog save /backup/catalog
  fanoutctl catalog restore /backup/catalog`,
	}, a.catalogSaveCommand(), a.catalogRestoreCommand(), a.catalogAdoptCommand())
}

func (a *app) catalogSaveCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "save FILE",
		Short: "Save the agent's catalog to a file",
		Long: `Save the agent's catalog to FILE, or to stdout if FILE is "-". An existing file is replaced only
after the whole catalog was received and checked. An agent at headquarters has the whole catalog;
other agents have the part that their group subscribes to. A group with subscribe.keep or
subscribe.tags, and no groups below it, has only the tags that it keeps.

Save the catalog regularly and before each upgrade. It contains no keys: "fanoutctl backup" saves
those, too.`,
		Example: `  fanoutctl catalog save /backup/catalog
  fanoutctl catalog save - | gzip > /backup/catalog.gz`,
		Args:              argsBetween(1, 1, "one FILE"),
		ValidArgsFunction: completeFiles,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				return a.saveCatalog(ctx, c, args[0])
			})
		},
	}
}

func (a *app) catalogRestoreCommand() *cobra.Command {
	var yes bool
	cmd := &cobra.Command{
		Use:   "restore FILE",
		Short: "Restore a saved catalog at a new headquarters",
		Long: `Restore the catalog in FILE, or from stdin if FILE is "-", at a new headquarters. FILE is from
"fanoutctl backup" or from "fanoutctl catalog save". Of a backup, only the catalog is sent.
Headquarters must not have published anything yet.

The restored catalog starts a new epoch with its records. The command waits up to a minute for
the groups, takes back the signed changes that they know, and lets them follow. No tag moves back.
Policies, plans and budgets are those of the file, so apply later ones again. To review all that
before the groups follow, use "fanoutctl restore" and "fanoutctl restore --finish" instead.

The leader of headquarters needs free space for a copy of the catalog in its dataDir.
If the restore is interrupted, nothing can be published until you run it again.`,
		Example: `  fanoutctl --server hq-a:7400 catalog restore /backup/catalog
  gunzip < /backup/catalog.gz | fanoutctl catalog restore -
  kubectl -n fanout exec -i hq-0 -- fanoutctl catalog restore - < headquarters.tar`,
		Args:              argsBetween(1, 1, "one FILE"),
		ValidArgsFunction: completeFiles,
		RunE: func(cmd *cobra.Command, args []string) error {
			in, err := a.openBackup(args[0])
			if err != nil {
				return err
			}
			defer in.Close()

			saved, err := backup.CatalogIn(in)
			if err != nil {
				return damagedCatalogError(inputName(args[0]), err)
			}
			return a.restoreCatalog(cmd.Context(), saved, inputName(args[0]), yes)
		},
	}

	cmd.Flags().BoolVar(&yes, "yes", false, "restore FILE even if it has only a part of the catalog")
	return cmd
}

func (a *app) catalogAdoptCommand() *cobra.Command {
	var from string
	var yes bool
	cmd := &cobra.Command{
		Use:   "adopt --from SERVER",
		Short: "Restore the catalog from another group at a new headquarters",
		Long: `Copy the catalog of the agent at --from, for example at a province, to the new headquarters at
--server. Use it if headquarters was lost and no backup is as recent as that group's catalog. It
does the same as "catalog save" there and "catalog restore" here.

A group has only what it and the groups below it subscribe to. If that is not the whole catalog,
the command reports which part it is and requires --yes.`,
		Example:           `  fanoutctl --server hq-a:7400 catalog adopt --from gd-a:7400`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.adoptCatalog(cmd.Context(), from, yes)
		},
	}

	cmd.Flags().StringVar(&from, "from", "", "address of the agent that has the catalog: HOST:PORT or unix:PATH (required)")
	cmd.Flags().BoolVar(&yes, "yes", false, "restore the catalog even if the group has only a part of it")
	requireFlags(cmd, "from")
	return cmd
}

// adoptCatalog downloads the catalog of the agent at the address from, and restores it at headquarters.
func (a *app) adoptCatalog(ctx context.Context, from string, yes bool) error {
	ctx, cancel := a.withTimeout(ctx)
	defer cancel()

	file, cleanUp, err := createTempCatalog(service.DataDir)
	if err != nil {
		return err
	}
	defer cleanUp()

	// withClient connects to the agent that --server names, so point that flag at the source during the
	// download.
	headquarters := a.flags.server
	a.flags.server = from
	err = a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		_, err := a.downloadCatalog(ctx, c, file)
		return err
	})
	a.flags.server = headquarters
	if err != nil {
		return err
	}

	if _, err := file.Seek(0, io.SeekStart); err != nil {
		return err
	}
	return a.restoreCatalog(ctx, file, from, yes)
}

// completeFiles lets the shell complete file names.
func completeFiles(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	return nil, cobra.ShellCompDirectiveDefault
}

// checkedCatalog is a saved catalog that checkCatalog has read to its end. To save memory, its Snapshot lacks
// most records. The field records counts all of them.
type checkedCatalog struct {
	*catalog.Snapshot
	records uint64
	// mayBeStale is set if the agent that sent the catalog could not catch up with the leader of its group.
	mayBeStale bool
}

// checkCatalog reads a saved catalog from r. It returns an error if the catalog is incomplete or damaged.
func checkCatalog(r io.Reader) (c checkedCatalog, err error) {
	c.Snapshot, err = catalog.Scan(r, func(*catalogv1.Record) error {
		c.records++
		return nil
	})
	return c, err
}

// catalogCheckResult holds the results of checkCatalog.
type catalogCheckResult struct {
	saved checkedCatalog
	err   error
}

// startCatalogCheck runs checkCatalog in a goroutine, on the data that the caller writes to the returned pipe.
// The caller must close the pipe, and can then receive the result.
func startCatalogCheck() (*io.PipeWriter, <-chan catalogCheckResult) {
	pipeReader, pipeWriter := io.Pipe()
	result := make(chan catalogCheckResult, 1)
	go func() {
		saved, err := checkCatalog(pipeReader)
		// Closing the pipe unblocks the writer if the check has stopped early. It never fails.
		pipeReader.CloseWithError(err)
		result <- catalogCheckResult{saved, err}
	}()
	return pipeWriter, result
}

// downloadCatalog writes the agent's catalog to w, and checks at the same time that it is complete.
func (a *app) downloadCatalog(ctx context.Context, c *client.Client, w io.Writer) (*checkedCatalog, error) {
	// The agent first catches up with the leader of its group, if it can.
	mayBeStale := a.catchUp(ctx, c)

	checkInput, checkResult := startCatalogCheck()
	writePart := func(r *adminv1.SaveCatalogResponse) error {
		if _, err := w.Write(r.GetData()); err != nil {
			return err
		}
		_, err := checkInput.Write(r.GetData())
		return err
	}
	err := client.ReceiveEach(ctx, client.ResponseTimeout, c.SaveCatalog, &adminv1.SaveCatalogRequest{}, writePart)

	// End the check and wait for it, even if the download has failed.
	checkInput.CloseWithError(err) // This never fails. If err is nil, the check reads io.EOF.
	checked := <-checkResult
	if err != nil {
		return nil, err
	}
	if checked.err != nil {
		return nil, fmt.Errorf("the agent sent an incomplete or damaged catalog: %w", checked.err)
	}

	checked.saved.mayBeStale = mayBeStale
	return &checked.saved, nil
}

// saveCatalog writes the agent's catalog to the named file, or to stdout if name is "-", and prints a summary.
func (a *app) saveCatalog(ctx context.Context, c *client.Client, name string) error {
	saved, err := a.downloadCatalogTo(ctx, c, name)
	if err != nil {
		return err
	}
	if saved.Partial() != nil {
		fmt.Fprintf(a.stderr, "Warning: this catalog has only %s. Save that of a group above to get all tags.\n",
			screen.Clean(describeKeptTags(saved.Partial())))
	}

	summary := view.SavedCatalog{
		SchemaVersion: view.SchemaVersion,
		File:          name,
		Epoch:         saved.Position().GetEpoch(),
		Revision:      saved.Position().GetRevision(),
		Records:       saved.records,
	}
	if name == "-" {
		// The catalog itself is on stdout.
		fmt.Fprint(a.stderr, summary.Text(a.style()))
		return nil
	}
	return a.print(summary)
}

// downloadCatalogTo writes the agent's catalog to the named file, or to stdout if name is "-". An existing file
// is replaced only by a complete catalog.
func (a *app) downloadCatalogTo(ctx context.Context, c *client.Client, name string) (*checkedCatalog, error) {
	if name == "-" {
		return a.downloadCatalog(ctx, c, a.stdout)
	}

	var saved *checkedCatalog
	err := replaceFile(name, func(w io.Writer) (err error) {
		saved, err = a.downloadCatalog(ctx, c, w)
		if err != nil {
			return err
		}
		// Refuse to replace an older file that a restore may need, or move that file aside.
		return a.protectFile(name, saved)
	})
	return saved, err
}

// createTempCatalog creates a temporary file for a catalog. It uses dataDir if the system's temporary
// directory is not writable, as in a read-only container. cleanUp closes and removes the file.
func createTempCatalog(dataDir string) (f *os.File, cleanUp func(), err error) {
	const prefix = "fanout-catalog-"
	f, err = os.CreateTemp("", prefix)
	if err != nil {
		var dataDirErr error
		f, dataDirErr = os.CreateTemp(dataDir, prefix)
		if dataDirErr != nil {
			return nil, nil, &advice.Error{
				What: "creating a temporary file: " + err.Error(),
				Err:  err,
				Hint: "Set TMPDIR to a directory that you can write to.",
			}
		}
	}

	// Remove the file at once, so that a killed process leaves nothing behind. Some systems can't remove an
	// open file, so cleanUp tries again.
	_ = os.Remove(f.Name())
	return f, func() {
		// The error does not matter, because the file is being discarded.
		_ = f.Close()
		_ = os.Remove(f.Name())
	}, nil
}

// restoreCatalog sends the saved catalog from in to headquarters, and prints the result. name identifies the
// source in messages. A catalog that has only a part of the records is refused unless yes is set.
func (a *app) restoreCatalog(ctx context.Context, in io.Reader, name string, yes bool) error {
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		// warnOfOtherAuthority needs the current CA. Fetch it before the restore, because the restored roles
		// may forbid this user to read it.
		currentCA := currentAuthority(ctx, c)

		// uploadCatalog sends the data while check reads it. If check fails, the agent changes nothing.
		var saved checkedCatalog
		check := func(data io.Reader) (err error) {
			if saved, err = checkCatalog(data); err != nil {
				return damagedCatalogError(name, err)
			}
			return a.checkRestorable(saved, name, yes)
		}
		resp, err := uploadCatalog(ctx, c, in, check)
		if err != nil {
			return err
		}

		a.printChangesSinceBackup(resp, saved)
		a.listStoppedRollouts(saved)
		a.warnOfOtherAuthority(saved.Access().GetAuthority(), currentCA)
		return a.print(view.RestoredOf(resp))
	})
}

// printChangesSinceBackup tells the user which changes since the backup headquarters has recovered from the
// groups, and which are lost.
func (a *app) printChangesSinceBackup(resp *adminv1.RestoreCatalogResponse, saved checkedCatalog) {
	if report := resp.GetReport(); report != nil {
		fmt.Fprint(a.stderr, a.textOf(restored.Of(report), a.stderrCaps))
		fmt.Fprintln(a.stderr, "Warning: policies, plans and budgets since the backup are lost. Apply them again.")
		return
	}

	// Only an older agent sends no report. It recovers nothing.
	usesRolloutsOrSettings := len(saved.Rollouts()) > 0 || saved.Access() != nil
	if usesRolloutsOrSettings {
		fmt.Fprintln(a.stderr, "Warning: headquarters has an older agent, so settings, promotions and rollbacks since the backup are lost.\n"+
			"Repeat them before the groups accept the epoch.")
	}
}

// damagedCatalogError returns the error for a saved catalog that can't be read. name identifies its source.
func damagedCatalogError(name string, err error) error {
	return &advice.Error{
		What: name + ": " + err.Error(),
		Hint: "Nothing was changed. Use another backup, or run: fanoutctl catalog adopt",
		Err:  err,
	}
}

// checkRestorable decides whether a saved catalog may be restored. It refuses a catalog that lacks records,
// unless yes is set. For an accepted catalog, it prints warnings about the missing data.
func (a *app) checkRestorable(saved checkedCatalog, name string, yes bool) error {
	if part := describeCatalogPart(saved.Snapshot); part != "" {
		warning := fmt.Sprintf("%s has only a part of the catalog: %s. Headquarters will lose everything else", screen.Clean(name), screen.Clean(part))
		if !yes {
			return &advice.Error{What: warning, Hint: "Nothing was changed. To restore it anyway, use --yes."}
		}
		fmt.Fprintln(a.stderr, "Warning: "+warning+".")
	}

	// Founded is true only for a catalog that was saved at headquarters.
	if !saved.Founded() {
		fmt.Fprintln(a.stderr, "Warning: "+screen.Clean(name)+" is the catalog of a group below headquarters. It has no policies and no rollouts.\n"+
			"Apply your policies again.")
	}
	return nil
}

// describeCatalogPart describes which repositories and tags a saved catalog has. The result is empty if it is
// the whole catalog.
func describeCatalogPart(saved *catalog.Snapshot) string {
	if saved.Whole() {
		return ""
	}

	var subscriptions []string
	for _, s := range saved.Demand().GetAnyOf() {
		text := strings.Join(s.GetRepositories(), " ")
		if len(s.GetExclude()) > 0 {
			text += " except " + strings.Join(s.GetExclude(), " ")
		}
		subscriptions = append(subscriptions, text)
	}
	if len(subscriptions) == 0 {
		return "its repositories are unknown"
	}

	text := strings.Join(subscriptions, ", ") + ", as far as the groups above it had them"
	if p := saved.Partial(); p != nil {
		text += ", and of these only " + describeKeptTags(p)
	}
	return text
}

// describeKeptTags describes the tags in a partial catalog, which is the catalog of a group that keeps only
// some tags of each repository.
func describeKeptTags(p *catalogv1.Partial) string {
	text := "the tags"
	if p.GetKeep() > 0 {
		text = "the newest " + view.Plural(int(p.GetKeep()), "image") + " of each repository"
	}
	if p.GetTags() != nil {
		return text + " that subscribe.tags of " + p.GetGroup() + " selects"
	}
	return text + " (subscribe.keep of " + p.GetGroup() + ")"
}
