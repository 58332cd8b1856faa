package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/app/install/backup"
	"github.com/fanout-io/fanout/internal/app/install/pod"
	"github.com/fanout-io/fanout/internal/app/install/service"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// This file implements "fanoutctl restore", which rebuilds headquarters after it was lost. It has four forms:
//
//	restore FILE            writes the files of a backup, before the agent runs (restoreFiles)
//	restore --finish        lets the groups follow the restored agent (finishRestore)
//	restore --fresh         starts an empty catalog in place of a restore (startFresh)
//	restore --from-standby  turns a standby into headquarters (restoreFromStandby)

func (a *app) restoreCommand() *cobra.Command {
	var dirs []string
	var noService, finish, fresh bool
	var finishOptions finishFlags

	cmd := &cobra.Command{
		Use:   "restore FILE",
		Short: "Restore headquarters from a backup",
		Long: `Restore headquarters on a new machine or in a new pod. You can interrupt and repeat each step.

1. Run "fanoutctl restore FILE". FILE is from "fanoutctl backup", and "-" is stdin. The command checks
   the backup, puts the configuration and the keys at their old paths, and the catalog into dataDir.
   It overwrites no configuration and no key. It removes the other members from raft.members, and
   sets publish.existing to ignore. As root under systemd it also sets up the service fanoutd.
2. Restore the registry if you have a copy, which may be older or newer than FILE. Then start the
   agent. It loads the catalog, and changes nothing in the registry. Pushes and groups wait.
3. Apply the settings that have changed since the backup, and run "fanoutctl restore --finish". It
   shows what the tree knows beyond the backup, asks, and lets the groups follow. No tag moves back
   there. It refuses while the old headquarters answers.

A headquarters that finds its dataDir empty waits for its disk or for a restore. With --fresh it
starts an empty catalog instead, without policies, roles and revocations. docs/operate/backup.md says more.`,
		Example: `  fanoutctl restore /backup/headquarters.tar
  fanoutctl restore --finish
  kubectl -n fanout exec -i hq-0 -- fanoutctl restore - < headquarters.tar`,
		Args: func(cmd *cobra.Command, given []string) error {
			// The message finishOptions.order is empty unless one of the flags for --finish has set a field.
			hasFinishFlags := proto.Size(&finishOptions.order) > 0
			switch {
			case finish && fresh:
				return errors.New("use either --finish or --fresh")
			case hasFinishFlags && !finish:
				return errors.New("--dry-run, --skip-offline, --replace and --without-policies need --finish")
			case finish || fresh:
				return noArgs(cmd, given)
			}
			return argsBetween(1, 1, "one FILE")(cmd, given)
		},
		ValidArgsFunction: completeFiles,
		RunE: func(cmd *cobra.Command, args []string) error {
			if finish {
				return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
					return a.finishRestore(ctx, c, &finishOptions)
				})
			}
			if fresh {
				return a.withClient(cmd.Context(), a.startFresh)
			}
			return a.restoreFiles(cmd.Context(), args[0], dirs, noService)
		},
	}

	cmd.Flags().StringArrayVar(&dirs, "dir", []string{service.ConfigDir, service.DataDir},
		"directory below which files may be written; repeat it for several")
	cmd.Flags().BoolVar(&noService, "no-service", false, "do not set up a service")
	cmd.Flags().BoolVar(&finish, "finish", false, "take back what the tree knows beyond the backup, and let the groups follow")
	cmd.Flags().BoolVar(&fresh, "fresh", false, "start an empty catalog at a headquarters that has lost its data")
	finishOptions.add(cmd)
	a.addFromStandbyFlags(cmd, &finishOptions) // This also adds the fourth form to the command.
	return cmd
}

// restoreFiles is the first step of a restore. It writes the configuration, the keys and the catalog of a
// backup to this machine, and prints what to do next. backupFile is a path, or "-" for stdin. The
// configuration and the keys must lie below allowedDirs. When run as root under systemd, it also sets up the
// service, unless noService is true.
func (a *app) restoreFiles(ctx context.Context, backupFile string, allowedDirs []string, noService bool) error {
	// Check everything that can be checked before anything is written.
	archive, savedCatalog, err := a.readBackup(backupFile)
	if err != nil {
		return err
	}

	// The restored agent must start without the other members of its former group. It must also not treat the old
	// tags of its registry as pushes. StartAlone edits the configuration in the archive accordingly.
	configFile := archive.Config.Path
	changes, err := archive.StartAlone()
	if err != nil {
		return &advice.Error{
			What: "reading " + configFile + " in the backup: " + err.Error(),
			Hint: useAnotherBackupHint,
			Err:  err,
		}
	}

	ownPod := pod.Find(a.env)
	runsInPod := ownPod != nil // a pod of the Helm chart
	if runsInPod {
		if err := checkBackupOfPod(archive, ownPod); err != nil {
			return err
		}
	}

	plan, err := planRestore(archive, allowedDirs)
	if err != nil {
		return err
	}

	doc := view.RestoredFiles{
		SchemaVersion: view.SchemaVersion,
		Config:        configFile,
		Written:       []string{},
		Kept:          plan.Kept,
		Changes:       changes,
		Start:         "fanoutd --config " + phrase.ShellQuote(configFile),
	}

	cfg := a.parseRestoredConfig(archive) // nil if it is invalid
	doc.Next = nextRestoreCommand(cfg, backupFile)

	// Set up the service before the files are written, because its account must exist to own them.
	systemd := service.Find(filepath.Dir(configFile))
	if systemd != nil && !noService {
		if err := a.setUpRestoredService(ctx, systemd, cfg); err != nil {
			return err
		}
		doc.Start, _ = systemd.StartCommand()
	}

	written, err := writeRestoredFiles(archive, plan, cfg, savedCatalog)
	if err != nil {
		return err
	}
	doc.Written = append(doc.Written, written...)

	if !runsInPod {
		a.warnOfMissingAddress(cfg)
		return a.print(doc)
	}

	// A pod starts its agent by itself, so there is no command to print.
	doc.Start = ""
	if err := a.print(doc); err != nil {
		return err
	}
	return a.awaitPod(ctx)
}

// parseRestoredConfig returns the agent's configuration in a backup. If that is invalid, it warns and returns
// nil. The files are then still restored, but the catalog is not, because the data directory is unknown.
func (a *app) parseRestoredConfig(archive *backup.Archive) *config.Config {
	cfg, err := config.Parse(archive.Config.Path, archive.Config.Data, os.LookupEnv)
	if err != nil {
		fmt.Fprintln(a.stderr, "Warning: the catalog is not restored. Correct this before you start the agent: "+screen.Clean(err.Error()))
		return nil
	}
	return cfg
}

// setUpRestoredService installs the agent's service, and enables its backups. cfg is nil if the restored
// configuration is not valid.
func (a *app) setUpRestoredService(ctx context.Context, systemd *service.Systemd, cfg *config.Config) error {
	var dataDirs []string
	if cfg != nil {
		dataDirs = []string{cfg.DataDir, cfg.Registry.Data}
	}
	if err := prepareService(ctx, systemd, dataDirs); err != nil {
		return err
	}
	if err := systemd.EnableBackups(ctx); err != nil {
		fmt.Fprintln(a.stderr, "Warning: "+err.Error())
	}
	return nil
}

// writeRestoredFiles writes the catalog, and the files of the backup that this machine lacks (plan.Missing).
// It returns the paths that it has written. cfg is nil if the restored configuration is not valid, and the
// catalog is then left out.
func writeRestoredFiles(
	archive *backup.Archive, plan *backup.Plan, cfg *config.Config, savedCatalog []byte,
) (written []string, _ error) {
	// Write the catalog first, because an agent may start as soon as its configuration exists.
	if cfg != nil {
		path, err := archive.PlaceCatalog(cfg, savedCatalog)
		if err != nil {
			return nil, &advice.Error{
				What: "restoring the catalog: " + err.Error(),
				Err:  err,
				Hint: "Check the disk of " + screen.Clean(cfg.DataDir) + ", and run the command again, as root or as the agent's user.",
			}
		}
		// The path is empty if the same catalog was already there.
		if path != "" {
			written = append(written, path)
		}
	}

	for _, f := range plan.Missing {
		if err := f.Create(); err != nil {
			return nil, &advice.Error{
				What: "restoring " + f.Path + ": " + err.Error(),
				Err:  err,
				Hint: "On a machine, run the command as root. In a pod, mount the secret that had this file. Then run the command again.",
			}
		}
		written = append(written, f.Path)
	}
	return written, nil
}

// warnOfMissingAddress warns if a restored configuration listens on an IP address that this machine does not have.
func (a *app) warnOfMissingAddress(cfg *config.Config) {
	if cfg == nil {
		return
	}
	address, err := netip.ParseAddrPort(cfg.Fabric.Listen)
	if err != nil {
		// The address is probably a host name, which may still be pointed at this machine.
		return
	}

	// Listening on a free port shows whether the machine has the address.
	l, err := net.Listen("tcp", netip.AddrPortFrom(address.Addr(), 0).String())
	if err == nil {
		_ = l.Close() // The listener was never used, so an error does not matter.
	}
	if errors.Is(err, syscall.EADDRNOTAVAIL) {
		fmt.Fprintf(a.stderr, "Warning: this machine lacks the address %s, so the agent can't start, and the provinces can't find it.\n"+
			"Give it that address. Or correct its configuration, and fabric.parents in each province: see docs/operate/members.md#change-addresses\n",
			address.Addr())
	}
}

// nextRestoreCommand returns the command that the user must run after starting the agent.
//
// cfg is nil if the restored configuration is not valid. The catalog was then not restored, so the command
// sends backupFile to the agent. Otherwise the command finishes the restore.
func nextRestoreCommand(cfg *config.Config, backupFile string) string {
	switch {
	case cfg == nil && backupFile == "-":
		return "fanoutctl catalog restore - < FILE"
	case cfg == nil:
		return "fanoutctl catalog restore " + phrase.ShellQuote(backupFile)
	case cfg.Fabric.Socket == dataSocket || cfg.Fabric.Socket == runSocket:
		// fanoutctl finds these two sockets without --server.
		return "fanoutctl restore --finish"
	}
	return "fanoutctl restore --finish --server " + phrase.ShellQuote("unix:"+cfg.Fabric.Socket)
}

// startFresh runs "restore --fresh": a headquarters that has lost its data stops waiting for a restore, and
// starts with an empty catalog.
func (a *app) startFresh(ctx context.Context, c *client.Client) error {
	if _, err := client.Call(ctx, c.FinishRestore, &adminv1.FinishRestoreRequest{Fresh: true}); err != nil {
		return err
	}
	fmt.Fprintln(a.stderr, "Headquarters has an empty catalog. Apply your policies, roles and revocations again.\n"+
		"Only then run 'fanoutctl epoch accept' at each group that has the old catalog.")
	return nil
}

// checkBackupOfPod checks that the backup can be restored in this pod. The backup must be of the pod's own
// site and group, and the pod must not be set to publish the old tags of its registry as new pushes.
//
// Call it before any file is written, because nobody could remove the files from a pod that does not start.
func checkBackupOfPod(archive *backup.Archive, ownPod *pod.Pod) error {
	helmRelease, err := ownPod.Release()
	if err != nil {
		return err
	}

	publishes, err := ownPod.PublishesExisting()
	if err != nil {
		return err
	}
	if publishes {
		return &advice.Error{
			What: "the value config.publish.existing could let this pod take the old tags of its registry for pushes",
			Hint: "Nothing was changed. Set it to ignore with helm upgrade, and run the command again.",
		}
	}

	cfg, err := config.Parse(archive.Config.Path, archive.Config.Data, os.LookupEnv)
	if err != nil {
		return &advice.Error{What: err.Error(), Hint: useAnotherBackupHint, Err: err}
	}
	if cfg.Site != ownPod.Name || cfg.Group != helmRelease.Group || archive.Config.Path != ownPod.ConfigFile() {
		return &advice.Error{
			Hint: useAnotherBackupHint,
			What: fmt.Sprintf("the backup has %s of site %s in group %s, but this pod needs "+
				"%s of site %s in group %s",
				archive.Config.Path, cfg.Site, cfg.Group, ownPod.ConfigFile(), ownPod.Name, helmRelease.Group),
		}
	}
	return nil
}

const useAnotherBackupHint = "Nothing was changed. Use another backup."

// readBackup reads a backup to its end, so that damage is noticed before anything is written. It returns the
// archive, and the bytes of the catalog in it.
func (a *app) readBackup(name string) (*backup.Archive, []byte, error) {
	in, err := a.openBackup(name)
	if err != nil {
		return nil, nil, err
	}
	defer in.Close()

	var savedCatalog bytes.Buffer // receives the catalog while checkCatalog reads it
	archive, err := backup.Read(in)
	if err == nil {
		_, err = checkCatalog(io.TeeReader(archive.Catalog, &savedCatalog))
	}
	if err != nil {
		return nil, nil, &advice.Error{What: inputName(name) + ": " + err.Error(), Hint: useAnotherBackupHint, Err: err}
	}
	return archive, savedCatalog.Bytes(), nil
}

// openBackup opens the file of a backup or of a saved catalog. The name "-" stands for stdin.
func (a *app) openBackup(name string) (io.ReadCloser, error) {
	if name != "-" {
		return os.Open(name)
	}

	const hint = `Give the file with "< FILE". kubectl exec needs -i for that, and no -t.`
	if screen.IsTerminal(a.stdin) {
		return nil, wrongUsage("stdin is a terminal", hint)
	}

	in := bufio.NewReader(a.stdin)
	if _, err := in.Peek(1); errors.Is(err, io.EOF) {
		return nil, &advice.Error{What: "stdin is empty", Hint: hint}
	} else if err != nil {
		return nil, fmt.Errorf("reading stdin: %w", err)
	}
	return io.NopCloser(in), nil
}

// inputName returns the name of the argument FILE for messages.
func inputName(name string) string {
	if name == "-" {
		return "stdin"
	}
	return name
}

// planRestore determines which files of a backup must be written. It returns an error if a file would be
// overwritten, or lies outside of dirs. It makes the paths in dirs absolute in place.
func planRestore(archive *backup.Archive, dirs []string) (*backup.Plan, error) {
	for i := range dirs {
		if err := files.Abs(&dirs[i]); err != nil {
			return nil, err
		}
	}

	plan, err := archive.Plan(dirs)
	switch {
	case err != nil:
		return nil, &advice.Error{
			What: err.Error(),
			Hint: "Nothing was changed. Run the command as root, or as the agent's user.",
			Err:  err,
		}
	case len(plan.Conflicts) > 0:
		return nil, &advice.Error{
			What: "these files differ from the backup, and are not overwritten: " + strings.Join(plan.Conflicts, ", "),
			Hint: "Nothing was changed. If they are those of this headquarters, only run: fanoutctl catalog restore\n" +
				"Otherwise move them away, or use a new machine or an empty volume.",
		}
	case len(plan.Outside) > 0:
		return nil, &advice.Error{
			What: "the backup has files that are not below " + strings.Join(dirs, " or ") + ": " + strings.Join(plan.Outside, ", "),
			Hint: "Nothing was changed. To write them there, use: " + screen.Clean(dirFlags(plan)),
		}
	}
	return plan, nil
}

// dirFlags returns the --dir flags with which all missing files of a plan may be written.
func dirFlags(plan *backup.Plan) string {
	paths := slices.Clone(plan.Outside)
	for _, f := range plan.Missing {
		paths = append(paths, f.Path)
	}
	for i := range paths {
		paths[i] = filepath.Dir(paths[i])
	}

	// Keep only the topmost directories. After sorting, a directory comes before those below it.
	slices.Sort(paths)
	var dirs, flags []string
	for _, path := range paths {
		covers := func(dir string) bool { return path == dir || strings.HasPrefix(path, dir+"/") }
		if !slices.ContainsFunc(dirs, covers) {
			dirs = append(dirs, path)
			flags = append(flags, "--dir "+phrase.ShellQuote(path))
		}
	}
	return strings.Join(flags, " ")
}

// prepareService creates the agent's user account and systemd unit, as "fanoutctl init" does.
func prepareService(ctx context.Context, systemd *service.Systemd, dataDirs []string) error {
	err := os.MkdirAll(service.ConfigDir, 0o700)
	if err == nil {
		err = systemd.Install(ctx, service.ConfigDir, dataDirs...)
	}
	if err != nil {
		return &advice.Error{
			What: "preparing the service: " + err.Error(),
			Err:  err,
			Hint: "Correct that, and run the command again. Or run the agent without a service: add --no-service.",
		}
	}
	return nil
}
