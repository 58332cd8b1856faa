package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/advice"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/install/backup"
	"github.com/fanout-io/fanout/internal/install/pod"
	"github.com/fanout-io/fanout/internal/install/service"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/view"
)

func (a *app) restoreCommand() *cobra.Command {
	var dirs []string
	var noService, finish bool
	var finishing finishFlags
	cmd := &cobra.Command{
		Use:   "restore FILE",
		Short: "Restore the configuration and keys of headquarters from a backup",
		Long: `Put the files of a backup back at their old paths, on a new machine or in a new pod. FILE is from
"fanoutctl backup", and "-" is stdin. The command needs no agent. It checks the whole backup first,
never overwrites a file, and writes the configuration last. If it is interrupted, run it again.

The agent must start alone and publish nothing. So the command removes the other members from
raft.members, and sets publish.existing to ignore. As root under systemd it also sets up the service
fanoutd, but does not start it.

Afterwards start the agent, and run "fanoutctl catalog restore" with the same FILE. docs/backup.md
has all steps.`,
		Example: `  fanoutctl restore /backup/headquarters.tar
  kubectl -n fanout exec -i hq-0 -- fanoutctl restore - < headquarters.tar`,
		Args: func(cmd *cobra.Command, given []string) error {
			if finish {
				return noArgs(cmd, given)
			}
			if finishing.order.DryRun {
				return errors.New("--dry-run needs --finish")
			}
			return args(1, 1, "one FILE")(cmd, given)
		},
		ValidArgsFunction: completeFiles,
		RunE: func(cmd *cobra.Command, args []string) error {
			if finish {
				return a.talk(cmd.Context(), func(ctx context.Context, c *client.Client) error { return a.finishRestore(ctx, c, &finishing) })
			}
			return a.restoreFiles(cmd.Context(), args[0], dirs, noService)
		},
	}
	cmd.Flags().StringArrayVar(&dirs, "dir", []string{service.ConfigDir, service.DataDir},
		"directory below which files may be written; repeat it for several")
	cmd.Flags().BoolVar(&noService, "no-service", false, "do not set up a service")
	cmd.Flags().BoolVar(&finish, "finish", false, "take back what the tree knows beyond the backup, and let the groups follow")
	finishing.add(cmd)
	return cmd
}

func (a *app) restoreFiles(ctx context.Context, name string, dirs []string, noService bool) error {
	archive, saved, err := a.readBackup(name)
	if err != nil {
		return err
	}
	file := archive.Config.Path
	changes, err := archive.StartAlone()
	if err != nil {
		return &advice.Problem{What: "reading " + file + " in the backup: " + err.Error(), Hint: useAnotherBackup, Err: err}
	}
	own := pod.Find(a.env)
	if own != nil {
		if err := checkBackupOfPod(archive, own); err != nil {
			return err
		}
	}
	plan, err := planRestore(archive, dirs)
	if err != nil {
		return err
	}
	doc := view.RestoredFiles{
		SchemaVersion: view.SchemaVersion, Config: file, Written: []string{}, Kept: plan.Kept, Changes: changes,
		Start: "fanoutd --config " + phrase.ShellQuote(file),
		Next:  "fanoutctl catalog restore " + phrase.ShellQuote(name),
	}
	if name == "-" {
		doc.Next += " < FILE"
	}
	var dataDirs []string
	if cfg, err := config.Parse(file, archive.Config.Data, os.LookupEnv); err != nil {
		fmt.Fprintln(a.stderr, "Warning: correct this before you start the agent: "+screen.Clean(err.Error()))
	} else {
		dataDirs = []string{cfg.DataDir, cfg.Registry.Data}
		hasUsualSocket := cfg.Fabric.Socket == dataSocket || cfg.Fabric.Socket == runSocket
		if !hasUsualSocket {
			doc.Next += " --server " + phrase.ShellQuote("unix:"+cfg.Fabric.Socket)
		}
	}
	if systemd := service.Find(filepath.Dir(file)); systemd != nil && !noService {
		// The service comes before the files, because its account must exist to own them.
		if err := prepareService(ctx, systemd, dataDirs); err != nil {
			return err
		}
		doc.Start, _ = systemd.StartCommand()
	}
	for _, f := range plan.Missing {
		if err := f.Create(); err != nil {
			return &advice.Problem{What: "restoring " + f.Path + ": " + err.Error(), Err: err,
				Hint: "On a machine, run the command as root. In a pod, mount the secret that had this file. Then run the command again."}
		}
		doc.Written = append(doc.Written, f.Path)
	}
	a.warnOfRevocations(saved)
	if own == nil {
		return a.print(doc)
	}
	doc.Start = "" // the pod does that
	if err := a.print(doc); err != nil {
		return err
	}
	return a.awaitPod(ctx)
}

// checkBackupOfPod refuses a backup with which a pod would not start, or would publish before its catalog is back. Nobody
// could remove its files again.
func checkBackupOfPod(archive *backup.Archive, own *pod.Pod) error {
	release, err := own.Release()
	if err != nil {
		return err
	}
	publishes, err := own.PublishesExisting()
	if err != nil {
		return err
	}
	if publishes {
		return &advice.Problem{What: "the value config.publish.existing would let this pod publish before its catalog is back",
			Hint: "Nothing was changed. Set it to ignore with helm upgrade, and run the command again."}
	}
	cfg, err := config.Parse(archive.Config.Path, archive.Config.Data, os.LookupEnv)
	if err != nil {
		return &advice.Problem{What: err.Error(), Hint: useAnotherBackup, Err: err}
	}
	if cfg.Site != own.Name || cfg.Group != release.Group || archive.Config.Path != own.ConfigFile() {
		return &advice.Problem{Hint: useAnotherBackup, What: fmt.Sprintf("the backup has %s of site %s in group %s, but this pod needs "+
			"%s of site %s in group %s", archive.Config.Path, cfg.Site, cfg.Group, own.ConfigFile(), own.Name, release.Group)}
	}
	return nil
}

const useAnotherBackup = "Nothing was changed. Use another backup."

// readBackup reads a backup to its end, so that a damaged one is noticed before anything is written.
func (a *app) readBackup(name string) (*backup.Archive, checkedCatalog, error) {
	var saved checkedCatalog
	in, err := a.openBackup(name)
	if err != nil {
		return nil, saved, err
	}
	defer in.Close()
	archive, err := backup.Read(in)
	if err == nil {
		saved, err = checkCatalog(archive.Catalog)
	}
	if err != nil {
		return nil, saved, &advice.Problem{What: inputName(name) + ": " + err.Error(), Hint: useAnotherBackup, Err: err}
	}
	return archive, saved, nil
}

// openBackup opens a backup or a saved catalog. "-" is stdin.
func (a *app) openBackup(name string) (io.ReadCloser, error) {
	if name != "-" {
		return os.Open(name)
	}
	const hint = `Give the file with "< FILE". kubectl exec needs -i for that, and no -t.`
	if screen.Keyboard(a.stdin) {
		return nil, wrongUsage("stdin is a terminal", hint)
	}
	in := bufio.NewReader(a.stdin)
	if _, err := in.Peek(1); errors.Is(err, io.EOF) {
		return nil, &advice.Problem{What: "stdin is empty", Hint: hint}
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

// planRestore returns the plan for a backup, or why it can't be restored here.
func planRestore(archive *backup.Archive, dirs []string) (*backup.Plan, error) {
	for i := range dirs {
		if err := files.Abs(&dirs[i]); err != nil {
			return nil, err
		}
	}
	plan, err := archive.Plan(dirs)
	switch {
	case err != nil:
		return nil, &advice.Problem{What: err.Error(), Hint: "Nothing was changed. Run the command as root, or as the agent's user.", Err: err}
	case len(plan.Conflicts) > 0:
		return nil, &advice.Problem{What: "these files differ from the backup, and are not overwritten: " + strings.Join(plan.Conflicts, ", "),
			Hint: "Nothing was changed. If they are those of this headquarters, only run: fanoutctl catalog restore\n" +
				"Otherwise move them away, or use a new machine or an empty volume."}
	case len(plan.Outside) > 0:
		return nil, &advice.Problem{
			What: "the backup has files that are not below " + strings.Join(dirs, " or ") + ": " + strings.Join(plan.Outside, ", "),
			Hint: "Nothing was changed. To write them there, use: " + screen.Clean(dirFlags(plan))}
	}
	return plan, nil
}

// dirFlags returns the flags that allow all missing files of a plan.
func dirFlags(plan *backup.Plan) string {
	paths := slices.Clone(plan.Outside)
	for _, f := range plan.Missing {
		paths = append(paths, f.Path)
	}
	for i := range paths {
		paths[i] = filepath.Dir(paths[i])
	}
	slices.Sort(paths) // a directory comes before those below it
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

// prepareService creates the agent's account and unit, as init does.
func prepareService(ctx context.Context, systemd *service.Systemd, dataDirs []string) error {
	err := os.MkdirAll(service.ConfigDir, 0o700)
	if err == nil {
		err = systemd.Install(ctx, service.ConfigDir, dataDirs...)
	}
	if err != nil {
		return &advice.Problem{What: "preparing the service: " + err.Error(), Err: err,
			Hint: "Correct that, and run the command again. Or run the agent without a service: add --no-service."}
	}
	return nil
}
