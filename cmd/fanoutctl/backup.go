package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/app/install/backup"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/view"
)

func (a *app) backupCommand() *cobra.Command {
	var configFile string
	cmd := &cobra.Command{
		Use:   "backup FILE",
		Short: "Save the catalog, configuration and keys of headquarters",
		Long: `Save what a new headquarters needs to the tar archive FILE: the catalog, the configuration and the
files that it names, the certificate authority, and the signing key. It contains neither root.key
nor images. An existing file is replaced only when the new one is complete.

FILE is secret: anybody who has it can act as headquarters. It gets mode 0600. If FILE is "-", the
archive goes to stdout, which must not be a terminal, and all text goes to stderr.

Run the command on the machine or in the pod of an agent of headquarters, as root or as the agent's
user. To restore, run "fanoutctl restore FILE" on the new machine, start the agent, and run
"fanoutctl restore --finish". docs/operate/backup.md has all steps.`,
		Example: `  fanoutctl backup /backup/headquarters.tar
  kubectl -n fanout exec hq-0 -- fanoutctl backup - > headquarters.tar`,
		Args:              argsBetween(1, 1, "one FILE"),
		ValidArgsFunction: completeFiles,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.backUp(cmd.Context(), configFile, args[0])
		},
	}
	cmd.Flags().StringVar(&configFile, "config", "/etc/fanout/fanoutd.yaml", "configuration file of the agent")
	return cmd
}

// backupWhereHint is the hint for errors that come from running the command on the wrong machine.
const backupWhereHint = "Run the command on a machine of headquarters, as root or as the agent's user. " +
	"--config names the agent's file."

// backUp writes a backup of the agent with configFile to the named file, or to stdout if name is "-". If
// writing fails, it records the failure in the agent's data directory, so that the agent can report it.
func (a *app) backUp(ctx context.Context, configFile, name string) error {
	if name == "-" && screen.IsTerminal(a.stdout) {
		return wrongUsage("a backup is not written to a terminal", `Add "> FILE". With kubectl exec, leave out -t.`)
	}

	contents, err := backup.List(configFile, os.LookupEnv)
	if err != nil {
		return &advice.Error{What: err.Error(), Hint: backupWhereHint, Err: err}
	}
	socket := "unix:" + contents.Config.Fabric.Socket
	if err := a.checkCanBackUp(contents, socket, name); err != nil {
		return err
	}

	// Connect to the local agent, so that the catalog and the files come from the same agent.
	a.flags.server = socket
	if err := a.writeBackup(ctx, contents, name); err != nil {
		if recordErr := backup.RecordFailure(contents.Config.DataDir, err); recordErr != nil {
			a.printWarnings([]string{"status and the chats will not show that this backup has failed: " + recordErr.Error()})
		}
		return err
	}
	return nil
}

// checkCanBackUp returns an error if the local agent, which listens at socket, can't be backed up to the named
// file.
func (a *app) checkCanBackUp(contents *backup.Contents, socket, name string) error {
	cfg := contents.Config
	if !cfg.Headquarters() {
		return &advice.Error{What: cfg.Group + " is not headquarters, and gets its catalog from its parent", Hint: backupWhereHint}
	}
	if cfg.Raft.Standby {
		return &advice.Error{
			What: cfg.Site + " is a standby, whose configuration can't run a headquarters",
			Hint: "Back up another member, or save only the catalog: fanoutctl catalog save FILE",
		}
	}

	namesOtherServer := a.flags.server != "" && a.flags.server != socket
	if a.flags.context != "" || namesOtherServer {
		return wrongUsage("a backup uses only the agent on this machine", "Leave out --server and --context.")
	}

	// The backup must not overwrite one of the files that it saves.
	backupPath, _ := filepath.Abs(name)
	if slices.Contains(contents.Files, backupPath) {
		return wrongUsage("a backup needs a file of its own", "Name one, such as /backup/headquarters.tar.")
	}
	return nil
}

// writeBackup downloads the catalog, packs it into an archive together with the files in contents, and prints
// a summary. It writes the archive to the named file, or to stdout if name is "-".
func (a *app) writeBackup(ctx context.Context, contents *backup.Contents, name string) error {
	cfg := contents.Config

	// A tar archive needs the size of the catalog before its content, so the catalog goes to a temporary file
	// first.
	catalogFile, cleanUp, err := createTempCatalog(cfg.DataDir)
	if err != nil {
		return err
	}
	defer cleanUp()

	var saved *checkedCatalog
	err = a.withClient(ctx, func(ctx context.Context, c *client.Client) (err error) {
		saved, err = a.downloadCatalog(ctx, c, catalogFile)
		return err
	})
	if err != nil {
		return err
	}

	fabricHasOwnCA := saved.Access().GetAuthority() != nil
	siteHasCAFiles := cfg.Authority.Dir != ""
	if fabricHasOwnCA && !siteHasCAFiles {
		fmt.Fprintln(a.stderr, "Warning: this site does not have the certificate authority. Back up a member that has authority.dir.")
	}

	if err := a.writeBackupArchive(name, contents, catalogFile, saved); err != nil {
		return err
	}
	a.recordBackupTime(cfg.DataDir, saved)
	return a.printBackupSummary(name, saved)
}

// writeBackupArchive packs contents and catalogFile into the named file, or to stdout if name is "-". saved
// describes the catalog in catalogFile.
func (a *app) writeBackupArchive(name string, contents *backup.Contents, catalogFile *os.File, saved *checkedCatalog) error {
	if name == "-" {
		return contents.Write(a.stdout, catalogFile)
	}

	// replaceFile replaces the named file only after this function has succeeded.
	return replaceFile(name, func(w io.Writer) error {
		if err := contents.Write(w, catalogFile); err != nil {
			return err
		}
		// Refuse to replace an older backup that a restore may need, or move that backup aside.
		return a.protectFile(name, saved)
	})
}

// recordBackupTime records in dataDir, for "fanoutctl doctor", that a backup was made now. A backup does not
// count if the agent could not catch up with the leader of its group.
func (a *app) recordBackupTime(dataDir string, saved *checkedCatalog) {
	if saved.mayBeStale {
		fmt.Fprintln(a.stderr, "fanoutctl doctor does not count this backup, since it may be out of date.")
		return
	}
	if err := backup.RecordSuccess(dataDir); err != nil {
		fmt.Fprintf(a.stderr, "Warning: fanoutctl doctor will not know of this backup: %v\n", err)
	}
}

// printBackupSummary describes the finished backup. If the archive went to stdout, all text goes to stderr.
func (a *app) printBackupSummary(name string, saved *checkedCatalog) error {
	fmt.Fprintln(a.stderr, "The backup is secret: it has the configuration and the keys of headquarters. Keep it safe, on another machine.\n"+
		"It has neither root.key nor images.")

	doc := view.SavedCatalog{
		SchemaVersion: view.SchemaVersion,
		File:          name,
		Epoch:         saved.Position().GetEpoch(),
		Revision:      saved.Position().GetRevision(),
		Records:       saved.records,
	}
	if name == "-" {
		doc.File = "stdout"
		fmt.Fprint(a.stderr, doc.Text(a.style()))
		return nil
	}
	return a.print(doc)
}
