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
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/settings"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/view"
)

type applyFlags struct {
	paths                                    []string
	dryRun, prune, yes, force, allowRemovals bool
}

func (a *app) applyCommand() *cobra.Command {
	var o applyFlags
	cmd := &cobra.Command{
		Use:   "apply -f PATH",
		Short: "Apply the settings of the fabric from files",
		Long: `Give headquarters the settings in PATH: a file, a directory with its subdirectories, or "-" for stdin.
A file may have documents of the kinds Group, Budget, Policy, Plan and Access. The command checks all
of them before it changes anything. It says what groups will fetch and remove. A group that would
remove much waits until you apply the files with --allow-removals.

The order of the documents of one kind is that of the files, sorted by their names. Those that
headquarters has and the files lack come after them. --prune deletes these instead, but only of the
kinds that the files have. It shows them and asks first. It never deletes the roles.`,
		Example: `  fanoutctl apply -f fabric/ --dry-run
  fanoutctl apply -f fabric/ --prune --yes
  fanoutctl get -o yaml > fabric.yaml`,
		Args: noArgs, ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			files, err := a.readSettings(o.paths)
			if err != nil {
				return err
			}
			return a.talk(cmd.Context(), func(ctx context.Context, c *client.Client) error { return a.apply(ctx, c, files, o) })
		},
	}
	f := cmd.Flags()
	f.StringArrayVarP(&o.paths, "file", "f", nil, "file or directory, or - for stdin; may be repeated (required)")
	f.BoolVar(&o.dryRun, "dry-run", false, "check the files and show the differences, but change nothing")
	f.BoolVar(&o.prune, "prune", false, "delete what the files lack, of the kinds that they have")
	f.BoolVar(&o.yes, "yes", false, "do not ask before deleting")
	f.BoolVar(&o.allowRemovals, "allow-removals", false, "approve all tags that the Group documents remove from registries")
	f.BoolVar(&o.force, "force", false, "apply the roles even if you lose the role admin, or no roles are left")
	require(cmd, "file")
	return cmd
}

func (a *app) readSettings(paths []string) (settings.Settings, error) {
	var r settings.Reader
	var errs []error
	for _, path := range paths {
		files, err := settings.Files(path)
		errs = append(errs, err)
		for _, file := range files {
			data, err := a.readInput(file)
			if err == nil {
				err = r.Add(file, data)
			}
			errs = append(errs, err)
		}
	}
	if err := errors.Join(errs...); err != nil {
		return r.Settings, err
	} else if len(r.Documents()) == 0 {
		return r.Settings, errors.New("the files have no settings; to print the current ones, run: fanoutctl get -o yaml")
	}
	return a.warnOf(r), nil
}

// warnOf prints the warnings about some files, and returns their settings.
func (a *app) warnOf(r settings.Reader) settings.Settings {
	for _, w := range r.Warnings {
		a.printWarnings([]string{w.String()})
	}
	return r.Settings
}

// applyKind completes a command that applies one file of one kind. what names its content in the help.
func (a *app) applyKind(cmd *cobra.Command, kind, what string, send func(context.Context, settings.Settings) error) *cobra.Command {
	file := cmd.Flags().StringP("file", "f", "", "file with the "+what+", or - for stdin (required)")
	require(cmd, "file")
	cmd.Args, cmd.ValidArgsFunction = noArgs, cobra.NoFileCompletions
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		var r settings.Reader
		data, err := a.readInput(*file)
		if err == nil {
			_, err = r.Parse(kind, *file, data)
		}
		if err != nil {
			return err
		}
		return send(cmd.Context(), a.warnOf(r))
	}
	return cmd
}

// storedSettings returns the settings that the agent has, and the name of the user.
func storedSettings(ctx context.Context, c *client.Client) (s settings.Settings, user string, err error) {
	if s.Budgets, err = budgets(ctx, c); err != nil {
		return s, "", err
	}
	if s.Policies, err = policies(ctx, c); err != nil {
		return s, "", err
	}
	list, err := plans(ctx, c)
	if err != nil {
		return s, "", err
	}
	groups, err := client.Call(ctx, c.GroupConfigs, &adminv1.GroupConfigsRequest{})
	if err != nil && status.Code(err) != codes.Unimplemented { // an older agent has none
		return s, "", err
	}
	s.Groups, s.RemovalsAllowed = groups.GetConfigs().GetConfigs(), groups.GetConfigs().GetAllowRemovals()
	table, err := accessTable(ctx, c)
	s.Plans, s.Access = settings.StoredPlans(list), table.GetAccess()
	return s, table.GetCaller(), err
}

func (a *app) apply(ctx context.Context, c *client.Client, files settings.Settings, o applyFlags) error {
	stored, user, err := storedSettings(ctx, c)
	if err != nil {
		return err
	}
	next := settings.Merge(stored, files, o.prune)
	doc := view.Applied{SchemaVersion: view.SchemaVersion, DryRun: true, Changes: settings.Compare(stored, next)}
	req := requestsFor(next, doc.Changes)
	if req.GetAccess() != nil { // a viewer's dry run has no role admin to lose
		viewer := access.Check(stored.Access, access.Person{Name: user}, access.Action{Verb: access.Administer}) != nil
		req.Access.Force = o.force || o.dryRun && viewer
	}
	// Changed Group documents end an earlier approval of removals. Unchanged ones are checked for their warnings, and are
	// sent only to allow removals.
	setsGroups := slices.ContainsFunc(doc.Changes, func(c view.SettingChange) bool {
		return c.Kind == settings.KindGroup && c.Action != view.SettingUnchanged
	})
	allowed := stored.RemovalsAllowed && !setsGroups
	if len(files.Groups) > 0 {
		doc.AllowsRemovals = o.allowRemovals && !allowed
		req.Groups = &adminv1.SetGroupConfigsRequest{Configs: &catalogv1.GroupConfigs{Configs: next.Groups, AllowRemovals: o.allowRemovals || allowed}}
	}
	checked, err := client.Call(ctx, c.CheckSettings, req)
	if err != nil {
		return err
	}
	if doc.Effects = view.EffectsOf(checked); !setsGroups && !doc.AllowsRemovals {
		req.Groups = nil
	}
	if a.printWarnings(checked.GetWarnings()); o.dryRun {
		return a.print(doc)
	}
	if slices.ContainsFunc(doc.Changes, func(c view.SettingChange) bool { return c.Action == view.SettingDeleted }) && !o.yes {
		if fmt.Fprint(a.stderr, a.textOf(doc, a.err)); !a.asks {
			return wrongUsage("confirmation is required, but this is not a terminal", "To delete these without confirmation, use --yes.")
		} else if err := a.confirm(ctx, "Make these changes?", "nothing was changed"); err != nil {
			return err
		}
	}
	if err := a.send(ctx, c, req); err != nil {
		if status.Code(err) != codes.PermissionDenied { // all changes need the same role
			fmt.Fprintln(a.stderr, "Some changes may have been made. The same command makes the rest.")
		}
		return err
	}
	doc.DryRun = false
	return a.print(doc)
}

// requestsFor returns the requests that make some changes, except those of groups. next has the settings after them.
func requestsFor(next settings.Settings, changes []view.SettingChange) *adminv1.CheckSettingsRequest {
	req := &adminv1.CheckSettingsRequest{}
	for _, c := range changes {
		switch {
		case c.Action == view.SettingUnchanged, c.Kind == settings.KindGroup:
		case c.Kind == settings.KindBudget:
			req.Budgets = &adminv1.SetBudgetsRequest{Budgets: next.Budgets}
		case c.Kind == settings.KindPolicy:
			req.Policies = &adminv1.SetPoliciesRequest{Policies: next.Policies}
		case c.Kind == settings.KindAccess:
			req.Access = &adminv1.SetAccessRequest{Access: next.Access}
		case c.Action == view.SettingDeleted:
			req.Plans = append(req.Plans, &adminv1.SetPlanRequest{Remove: []string{c.Name}})
		default:
			p := next.Plans[slices.IndexFunc(next.Plans, func(p settings.Plan) bool { return p.Name == c.Name })]
			req.Plans = append(req.Plans, &adminv1.SetPlanRequest{File: p.Text, FileName: p.File})
		}
	}
	return req
}

// send makes the requests in the order of settings.Kinds. It prints the warnings that the check does not have.
func (a *app) send(ctx context.Context, c *client.Client, req *adminv1.CheckSettingsRequest) error {
	if req.GetBudgets() != nil {
		if _, err := client.Call(ctx, c.SetBudgets, req.GetBudgets()); err != nil {
			return err
		}
	}
	if req.GetPolicies() != nil {
		r, err := client.Call(ctx, c.SetPolicies, req.GetPolicies())
		if a.printWarnings(r.GetWarnings()); err != nil {
			return err
		}
	}
	for _, one := range req.GetPlans() {
		if _, err := client.Call(ctx, c.SetPlan, one); err != nil {
			return err
		}
	}
	if req.GetGroups() != nil {
		if _, err := client.Call(ctx, c.SetGroupConfigs, req.GetGroups()); err != nil {
			return err
		}
	}
	if req.GetAccess() == nil {
		return nil
	}
	r, err := client.Call(ctx, c.SetAccess, req.GetAccess())
	a.printWarnings(r.GetWarnings())
	return err
}
