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

// These limits keep shell completion fast, because the user is waiting for it.
const (
	completionTimeout = time.Second
	maxCompletions    = 500
)

// completer is cobra's type for a shell completion function. Its arguments are the command, the arguments so
// far, and the prefix of the word that is being completed.
type completer = func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective)

// noFiles keeps the shell from offering file names.
const noFiles = cobra.ShellCompDirectiveNoFileComp

// fixedCompletion returns a completer that always offers the same words.
func fixedCompletion(words ...string) completer {
	return func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
		return words, noFiles
	}
}

// completeFlag registers f as the completer of a flag. It panics if the flag does not exist.
func (a *app) completeFlag(cmd *cobra.Command, flag string, f completer) {
	if err := cmd.RegisterFlagCompletionFunc(flag, f); err != nil {
		panic(err)
	}
}

// registerPathCompletion registers the completion of file names for all flags of cmd and its subcommands that take a
// path and have no completer yet.
func registerPathCompletion(cmd *cobra.Command) {
	cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
		_, hasCompleter := cmd.GetFlagCompletionFunc(f.Name)
		if !hasCompleter && takesPath(f) {
			_ = cmd.RegisterFlagCompletionFunc(f.Name, completeFiles) // This fails only for a flag that does not exist.
		}
	})
	for _, c := range cmd.Commands() {
		registerPathCompletion(c)
	}
}

// takesPath reports whether the name or the help of a flag shows that its value is a file or a directory.
func takesPath(f *pflag.Flag) bool {
	return strings.HasSuffix(f.Name, "-file") ||
		strings.HasPrefix(f.Usage, "file ") ||
		strings.HasPrefix(f.Usage, "directory ")
}

// completeSettingNames returns a completer for the names of the settings that list returns, such as plans or
// budgets. It leaves out names that are already on the command line.
func completeSettingNames[T interface{ GetName() string }](
	a *app, list func(context.Context, *client.Client) ([]T, error),
) completer {
	// This is no method of app only because a method can't have a type parameter.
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

// completeContexts completes the name of a context. It needs no agent.
func (a *app) completeContexts(_ *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
	conf, err := userconf.Load(userconf.Path(a.env))
	if err != nil || len(args) > 0 {
		return nil, noFiles
	}
	return withPrefix(conf.Names(), prefix), noFiles
}

// completeRefs returns a completer for the refs in the catalog. The completer offers nothing once the command
// has maxArgs arguments.
func (a *app) completeRefs(maxArgs int) completer {
	return func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		if len(args) >= maxArgs {
			return nil, noFiles
		}
		return withPrefix(a.refsWithPrefix(cmd.Context(), prefix), prefix), noFiles
	}
}

// completeRepositories completes the first argument with the repositories in the catalog.
func (a *app) completeRepositories(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
	if len(args) > 0 {
		return nil, noFiles
	}

	var repositories []string
	for _, ref := range a.refsWithPrefix(cmd.Context(), prefix) {
		repository := ""
		if colon := strings.LastIndexByte(ref, ':'); colon >= 0 {
			repository = ref[:colon]
		}
		repositories = append(repositories, repository)
	}
	// The refs are sorted, so equal repositories are next to each other.
	repositories = slices.Compact(repositories)
	return withPrefix(repositories, prefix), noFiles
}

// completeGroups completes the first argument with the paths of the groups that the agent knows.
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

// refsWithPrefix returns up to maxCompletions refs of the agent's catalog that start with prefix.
func (a *app) refsWithPrefix(ctx context.Context, prefix string) (refs []string) {
	a.withCompletionClient(ctx, func(ctx context.Context, c *client.Client) error {
		// Local lets the agent answer without asking the leader of its group.
		req := &adminv1.ImagesRequest{Local: true, Repository: repositoryPatternFor(prefix)}

		// The call needs no timeout of its own, because ctx ends after completionTimeout.
		return client.ReceiveEach(ctx, 0 /* timeout */, c.Images, req, func(r *adminv1.ImagesResponse) error {
			if strings.HasPrefix(r.GetRef(), prefix) {
				refs = append(refs, r.GetRef())
			}
			if len(refs) >= maxCompletions {
				return errStopReading
			}
			return nil
		})
	})
	return refs
}

// repositoryPatternFor returns a pattern for the repositories whose refs can start with prefix. The empty
// pattern selects all repositories.
func repositoryPatternFor(prefix string) string {
	if prefix == "" {
		return ""
	}
	if repository, _, hasTag := strings.Cut(prefix, ":"); hasTag {
		return repository
	}
	// "*" does not match a slash, so the second alternative adds the deeper repositories.
	return "{" + prefix + "*," + prefix + "*/**}"
}

// errStopReading is returned by a callback to stop reading a stream once it has enough results.
var errStopReading = &exitError{}

// withCompletionClient is like withClient, but gives up after completionTimeout and ignores errors, because a
// completion must not print messages.
func (a *app) withCompletionClient(ctx context.Context, f func(context.Context, *client.Client) error) {
	if ctx == nil {
		ctx = context.Background()
	}
	ctx, cancel := context.WithTimeout(ctx, completionTimeout)
	defer cancel()
	_ = a.withClient(ctx, f)
}

// withPrefix returns the words that start with prefix, up to maxCompletions of them.
func withPrefix(words []string, prefix string) []string {
	var out []string
	for _, w := range words {
		if strings.HasPrefix(w, prefix) && len(out) < maxCompletions {
			out = append(out, w)
		}
	}
	return out
}
