package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/names/tagorder"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// existingFlags are the flags of "publish --existing", which publishes the images that were in the registries
// of headquarters before fanout was installed.
type existingFlags struct {
	enabled, dryRun bool
}

func (f *existingFlags) add(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&f.enabled, "existing", false, "publish images from before fanout was installed; arguments are repository patterns")
	cmd.Flags().BoolVar(&f.dryRun, "dry-run", false, "with --existing: list the images without publishing them")
}

// wrapArgsCheck returns the check of the command's arguments. With --existing, the arguments must be
// repository patterns. Otherwise checkRefs checks them.
func (f *existingFlags) wrapArgsCheck(checkRefs cobra.PositionalArgs) cobra.PositionalArgs {
	return func(cmd *cobra.Command, given []string) error {
		if !f.enabled {
			if f.dryRun {
				return errors.New("--dry-run requires --existing")
			}
			return checkRefs(cmd, given)
		}

		for _, p := range given {
			if err := pattern.Repositories.Check(p); err != nil {
				return err
			}
		}
		return nil
	}
}

// publishExisting publishes the images from before fanout was installed, in the repositories that match the
// patterns. The agent does not list images that are published already, so an interrupted command can be run
// again.
func (a *app) publishExisting(ctx context.Context, patterns []string, dryRun bool, options *adminv1.PublishRequest) error {
	refs, incompleteReason, err := a.listExisting(ctx, patterns)
	if err != nil {
		return err
	}

	switch {
	case dryRun:
		err = a.print(view.Existing{SchemaVersion: view.SchemaVersion, Refs: refs})
	case len(refs) == 0:
		fmt.Fprintln(a.stderr, "All images from before fanout was installed are published.")
	default:
		// Sites create the tags in the order in which they arrive, so publish the lowest versions first.
		slices.SortStableFunc(refs, compareRefsByVersion)
		err = a.publish(ctx, refs, options)
	}
	if err != nil {
		return err
	}

	if incompleteReason != "" {
		return &exitError{
			code: exitPartial,
			text: screen.Clean(incompleteReason),
			hint: "Run the command again when all registries at headquarters are available.",
		}
	}
	return nil
}

// compareRefsByVersion orders refs by repository, and then by the version in the tag, the lowest first.
func compareRefsByVersion(a, b string) int {
	repoA, tagA, _ := strings.Cut(a, ":")
	repoB, tagB, _ := strings.Cut(b, ":")
	return cmp.Or(strings.Compare(repoA, repoB), tagorder.Compare(tagA, tagB))
}

// listExisting returns the unpublished refs from before fanout was installed. incompleteReason is empty unless
// the list may be incomplete.
func (a *app) listExisting(ctx context.Context, patterns []string) (refs []string, incompleteReason string, err error) {
	refs = []string{}
	err = a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		done := false
		// With Existing, the method Publish only lists refs. It sends one in each response, and then a last
		// one with Done. The message of the last one says why the list may be incomplete.
		req := &adminv1.PublishRequest{Existing: true, Repositories: patterns}
		err := client.ReceiveEach(ctx, 0 /* no timeout */, c.Publish, req, func(r *adminv1.PublishResponse) error {
			done = r.GetDone()
			incompleteReason = r.GetMessage()
			if r.GetRef() != "" {
				refs = append(refs, r.GetRef())
			}
			return nil
		})

		if err == nil && !done {
			return errors.New("the agent closed the connection before the list was complete")
		}
		return err
	})
	return refs, incompleteReason, err
}
