package main

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/userconf"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Limits of a completion, because the user is waiting.
const (
	completionTimeout = time.Second
	maxCompletions    = 500
)

type completer = func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective)

const noFiles = cobra.ShellCompDirectiveNoFileComp

func fixedCompletion(words ...string) completer {
	return func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) { return words, noFiles }
}

// completeFlag registers a completion. The flag must exist.
func (a *app) completeFlag(cmd *cobra.Command, flag string, f completer) {
	if err := cmd.RegisterFlagCompletionFunc(flag, f); err != nil {
		panic(err)
	}
}

// completePaths lets all flags for files and directories complete their names.
func completePaths(cmd *cobra.Command) {
	cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
		_, given := cmd.GetFlagCompletionFunc(f.Name)
		if !given && (strings.HasSuffix(f.Name, "-file") || strings.HasPrefix(f.Usage, "file ") || strings.HasPrefix(f.Usage, "directory ")) {
			_ = cmd.RegisterFlagCompletionFunc(f.Name, completeFiles) // fails only for a flag that does not exist
		}
	})
	for _, c := range cmd.Commands() {
		completePaths(c)
	}
}

// completeSettingNames returns the names of what headquarters keeps, without those that were given already.
func completeSettingNames[T interface{ GetName() string }](a *app, list func(context.Context, *client.Client) ([]T, error)) completer {
	return func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		var names []string
		a.withCompletionClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			items, err := list(ctx, c)
			for _, item := range items {
				if !slices.Contains(args, item.GetName()) {
					names = append(names, item.GetName())
				}
			}
			return err
		})
		return withPrefix(names, prefix), noFiles
	}
}

// completeContexts returns the contexts. It needs no agent.
func (a *app) completeContexts(_ *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
	conf, err := userconf.Load(userconf.Path(a.env))
	if err != nil || len(args) > 0 {
		return nil, noFiles
	}
	return withPrefix(conf.Names(), prefix), noFiles
}

// completeRefs returns refs of the catalog, for a command with at most most arguments.
func (a *app) completeRefs(maxArgs int) completer {
	return func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		if len(args) >= maxArgs {
			return nil, noFiles
		}
		return withPrefix(a.refsWithPrefix(cmd.Context(), prefix), prefix), noFiles
	}
}

func (a *app) completeRepositories(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
	if len(args) > 0 {
		return nil, noFiles
	}
	var repositories []string
	for _, ref := range a.refsWithPrefix(cmd.Context(), prefix) {
		repository := ref[:max(strings.LastIndexByte(ref, ':'), 0)]
		if len(repositories) == 0 || repositories[len(repositories)-1] != repository { // refs are sorted
			repositories = append(repositories, repository)
		}
	}
	return withPrefix(repositories, prefix), noFiles
}

func (a *app) completeGroups(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
	if len(args) > 0 {
		return nil, noFiles
	}
	var groups []string
	a.withCompletionClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
		tree, err := getTree(ctx, c)
		for _, g := range tree.GetGroups() {
			groups = append(groups, g.GetGroup())
		}
		return err
	})
	return withPrefix(groups, prefix), noFiles
}

// refsWithPrefix returns the refs in the catalog with a prefix.
func (a *app) refsWithPrefix(ctx context.Context, prefix string) (refs []string) {
	a.withCompletionClient(ctx, func(ctx context.Context, c *client.Client) error {
		req := &adminv1.ImagesRequest{Local: true}
		if repository, _, hasTag := strings.Cut(prefix, ":"); hasTag {
			req.Repository = repository
		} else if prefix != "" {
			req.Repository = "{" + prefix + "*," + prefix + "*/**}"
		}
		return client.Each(ctx, 0, c.Images, req, func(r *adminv1.ImagesResponse) error {
			if strings.HasPrefix(r.GetRef(), prefix) {
				refs = append(refs, r.GetRef())
			}
			if len(refs) >= maxCompletions {
				return errEnough
			}
			return nil
		})
	})
	return refs
}

// errEnough ends a stream after enough results.
var errEnough = &exitError{}

// withCompletionClient is like talk, but ignores errors: a completion must not print messages.
func (a *app) withCompletionClient(ctx context.Context, f func(context.Context, *client.Client) error) {
	if ctx == nil {
		ctx = context.Background()
	}
	ctx, cancel := context.WithTimeout(ctx, completionTimeout)
	defer cancel()
	_ = a.withClient(ctx, f)
}

func withPrefix(words []string, prefix string) []string {
	var out []string
	for _, w := range words {
		if strings.HasPrefix(w, prefix) && len(out) < maxCompletions {
			out = append(out, w)
		}
	}
	return out
}
