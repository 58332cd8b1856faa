package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/app/settings"
	"github.com/fanout-io/fanout/pkg/view"
)

// applyFlags holds the flags of "fanoutctl apply".
type applyFlags struct {
	paths         []string
	dryRun        bool
	prune         bool
	pruneAll      bool
	yes           bool
	force         bool
	allowRemovals bool
}

func (a *app) applyCommand() *cobra.Command {
	var opts applyFlags
	cmd := &cobra.Command{
		Use:   "apply -f PATH",
		Short: "Apply the settings of the fabric from files",
		Long: `Give headquarters the settings in PATH: a file, a directory with its subdirectories, or "-" for stdin.
A file may have documents of the kinds Group, Budget, Policy, Plan and Access. The command makes all
changes or none. It warns of each protection that it removes, and says what groups will fetch and
remove. A group that would remove much waits until you apply the files with --allow-removals.

Documents that the files lack keep their places. The others take the order of the files, sorted by
their names, and a new one comes as early as that order allows.

--prune deletes the documents that the files lack, but only of the kinds that the files have.
--prune-all deletes those of all kinds. Both show them and ask first, and never delete the roles.`,
		Example: `  fanoutctl apply -f fabric/ --dry-run
  fanoutctl apply -f fabric/ --prune-all --yes
  fanoutctl get -o yaml > fabric.yaml`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			files, err := a.readSettings(opts)
			if err != nil {
				return err
			}
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				return a.apply(ctx, c, files, opts)
			})
		},
	}

	f := cmd.Flags()
	f.StringArrayVarP(&opts.paths, "file", "f", nil, "file or directory, or - for stdin; may be repeated (required)")
	f.BoolVar(&opts.dryRun, "dry-run", false, "check the files and show the differences, but change nothing")
	f.BoolVar(&opts.prune, "prune", false, "delete what the files lack, of the kinds that they have")
	f.BoolVar(&opts.pruneAll, "prune-all", false, "the files are everything: delete what they lack, of all kinds except Access")
	f.BoolVar(&opts.yes, "yes", false, "do not ask before deleting")
	f.BoolVar(&opts.allowRemovals, "allow-removals", false, "approve all tags that the Group documents remove from registries")
	f.BoolVar(&opts.force, "force", false, "apply the roles even if you lose the role admin, or no roles are left")
	requireFlags(cmd, "file")
	return cmd
}

// readSettings reads the documents in all files that opts.paths names. It continues after an invalid file, so
// that the user sees all errors at once. If there is no error, it prints the warnings about the documents.
func (a *app) readSettings(opts applyFlags) (settings.Settings, error) {
	var reader settings.Reader
	var errs []error
	for _, path := range opts.paths {
		// Files needs all paths to skip a linked file that another path includes, too.
		files, err := reader.Files(path, opts.paths...)
		if err != nil {
			errs = append(errs, err)
		}

		for _, file := range files {
			if err := a.addSettingsFile(&reader, file); err != nil {
				errs = append(errs, err)
			}
			// The limits apply to all files together, so further files would exceed them, too.
			if err := reader.CheckLimits(); err != nil {
				return reader.Settings, fmt.Errorf("%s: %w", file, err)
			}
		}
	}

	if opts.pruneAll {
		for _, link := range reader.BrokenLinks {
			errs = append(errs, fmt.Errorf("%s is a broken link, and --prune-all would delete the documents behind it; "+
				"check out its target, or remove the link", link))
		}
	}

	if err := errors.Join(errs...); err != nil {
		return reader.Settings, err
	}
	if len(reader.Documents()) == 0 {
		return reader.Settings, errors.New("the files have no settings; to print the current ones, run: fanoutctl get -o yaml")
	}
	return a.warnAndGetSettings(reader), nil
}

// addSettingsFile adds the documents in file to reader. The file "-" is stdin.
func (a *app) addSettingsFile(reader *settings.Reader, file string) error {
	data, err := a.readInput(file)
	if err != nil {
		return err
	}
	return reader.Add(file, data)
}

// warnAndGetSettings prints the warnings that reader has collected, and returns the settings that it has read.
func (a *app) warnAndGetSettings(reader settings.Reader) settings.Settings {
	for _, w := range reader.Warnings {
		a.printWarnings([]string{w.String()})
	}
	return reader.Settings
}

// makeApplyCommand turns cmd into a command such as "plan apply", which reads one file with documents of one
// kind and passes them to send. contentName describes the content of the file in the help of the flag --file.
func (a *app) makeApplyCommand(
	cmd *cobra.Command, kind, contentName string, send func(context.Context, settings.Settings) error,
) *cobra.Command {
	file := cmd.Flags().StringP("file", "f", "", "file with the "+contentName+", or - for stdin (required)")
	requireFlags(cmd, "file")
	cmd.Args = noArgs
	cmd.ValidArgsFunction = cobra.NoFileCompletions

	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		var reader settings.Reader
		data, err := a.readInput(*file)
		if err != nil {
			return err
		}
		if _, err := reader.Parse(kind, *file, data); err != nil {
			return err
		}
		return send(cmd.Context(), a.warnAndGetSettings(reader))
	}
	return cmd
}

// fetchSettings returns the settings of all kinds that the agent has stored, and the name of the calling user.
func fetchSettings(ctx context.Context, c *client.Client) (stored settings.Settings, user string, err error) {
	if stored.Budgets, err = fetchBudgets(ctx, c); err != nil {
		return stored, "", err
	}
	if stored.Policies, err = fetchPolicies(ctx, c); err != nil {
		return stored, "", err
	}

	storedPlans, err := fetchPlans(ctx, c)
	if err != nil {
		return stored, "", err
	}

	groups, err := client.Call(ctx, c.GroupConfigs, &adminv1.GroupConfigsRequest{})
	// An older agent answers Unimplemented. It has no Group documents, so continue with none.
	if err != nil && status.Code(err) != codes.Unimplemented {
		return stored, "", err
	}
	stored.Groups = groups.GetConfigs().GetConfigs()
	stored.RemovalsAllowed = groups.GetConfigs().GetAllowRemovals()

	accessResp, err := fetchAccess(ctx, c)
	stored.Plans = settings.StoredPlans(storedPlans)
	stored.Access = accessResp.GetAccess()
	return stored, accessResp.GetCaller(), err
}

// applyFunc calls the gRPC method ApplySettings, or applyByKind if headquarters is too old for that method.
type applyFunc func(*adminv1.ApplySettingsRequest) (*adminv1.ApplySettingsResponse, error)

// apply sends the settings in files to headquarters. It starts again if somebody else changes the settings
// between the preview and the real call.
func (a *app) apply(ctx context.Context, c *client.Client, files settings.Settings, opts applyFlags) error {
	if err := checkHeadquartersKnows(ctx, c, files); err != nil {
		return err
	}

	call := func(req *adminv1.ApplySettingsRequest) (*adminv1.ApplySettingsResponse, error) {
		resp, err := client.Call(ctx, c.ApplySettings, req)
		if status.Code(err) == codes.Unimplemented {
			return a.applyByKind(ctx, c, req)
		}
		return resp, err
	}

	for {
		if err := a.applyOnce(ctx, call, files, opts); status.Code(err) != codes.Aborted {
			return err
		}
		fmt.Fprintln(a.stderr, "Somebody has changed the settings meanwhile. Comparing the files with them again.")
	}
}

// applyOnce makes a dry run, asks for confirmation if documents would be deleted, and then applies the files.
// It returns the gRPC code Aborted if the dry run has become outdated, and the caller must start again.
func (a *app) applyOnce(ctx context.Context, call applyFunc, files settings.Settings, opts applyFlags) error {
	req := files.Request()
	req.Prune = opts.prune
	req.PruneAll = opts.pruneAll
	req.AllowRemovals = opts.allowRemovals
	req.Force = opts.force
	req.DryRun = true

	preview, err := call(req)
	if err != nil {
		return err
	}

	if opts.allowRemovals && changesGroups(preview) {
		a.printWarnings([]string{"--allow-removals approves all that the changed Group documents remove, even a live release; " +
			"do not keep this flag in a pipeline, where it approves every mistake"})
	}
	if opts.dryRun || !changesSettings(preview) {
		a.printWarnings(preview.GetWarnings())
		return a.print(view.AppliedOf(preview, opts.dryRun))
	}

	// Without --yes, the command may delete only what the user has seen and confirmed. With Expect, the real
	// call fails with Aborted if the stored settings have changed since the dry run.
	var displayedWarnings []string
	switch {
	case opts.yes:
		// The user accepts all deletions.
	case deletesDocuments(preview):
		if err := a.confirmApply(ctx, preview); err != nil {
			return err
		}
		displayedWarnings = preview.GetWarnings()
		req.Expect = preview.GetChecksum()
	case opts.prune || opts.pruneAll:
		// There is nothing to confirm, but pruning would delete a document that somebody adds meanwhile.
		req.Expect = preview.GetChecksum()
	}

	req.DryRun = false
	resp, err := call(req)
	if err != nil {
		return err
	}

	// Do not repeat the warnings that the user saw before confirming.
	var newWarnings []string
	for _, warning := range resp.GetWarnings() {
		if !slices.Contains(displayedWarnings, warning) {
			newWarnings = append(newWarnings, warning)
		}
	}
	a.printWarnings(newWarnings)
	return a.print(view.AppliedOf(resp, false /* dryRun */))
}

// changesSettings reports whether the response changes a document, or approves the tags that Group documents
// remove from registries (--allow-removals).
func changesSettings(r *adminv1.ApplySettingsResponse) bool {
	return r.GetAllowsRemovals() || slices.ContainsFunc(r.GetChanges(), func(c *adminv1.SettingChange) bool {
		return c.GetAction() != view.SettingUnchanged
	})
}

// deletesDocuments reports whether the response deletes a document.
func deletesDocuments(r *adminv1.ApplySettingsResponse) bool {
	return slices.ContainsFunc(r.GetChanges(), func(c *adminv1.SettingChange) bool {
		return c.GetAction() == view.SettingDeleted
	})
}

// changesGroups reports whether the response changes a document of the kind Group.
func changesGroups(r *adminv1.ApplySettingsResponse) bool {
	return slices.ContainsFunc(r.GetChanges(), func(c *adminv1.SettingChange) bool {
		return c.GetKind() == settings.KindGroup && c.GetAction() != view.SettingUnchanged
	})
}

// confirmApply prints the result of a dry run and asks the user to confirm it. The warnings come last, so that
// they are next to the question.
func (a *app) confirmApply(ctx context.Context, preview *adminv1.ApplySettingsResponse) error {
	fmt.Fprint(a.stderr, a.textOf(view.AppliedOf(preview, true /* dryRun */), a.stderrCaps))
	a.printWarnings(preview.GetWarnings())
	if !a.canAsk {
		return wrongUsage("confirmation is required, but this is not a terminal", "To delete these without confirmation, use --yes.")
	}
	return a.confirm(ctx, "Make these changes?", "nothing was changed")
}
