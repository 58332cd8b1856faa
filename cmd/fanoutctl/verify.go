package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) verifyCommand() *cobra.Command {
	req := &adminv1.VerifyRequest{}
	cmd := &cobra.Command{
		Use:   "verify [SITE]",
		Short: "Check that registries match the catalog",
		Long: `Check that SITE, or every site that the agent can reach, matches the catalog. The command compares
the site's catalog, then asks its registry for each tag and for each manifest and blob of its
image. It relies on nothing that the agent remembers. With --deep, every manifest and blob is read
and hashed. An image with lost or damaged content no longer counts as delivered.

With --repair, missing or damaged content is delivered again from other sites. The command waits
until that succeeds or fails, and checks again. Tags that someone deleted or changed are left
alone if the site's configuration says so. With "drift: accept" they are listed, and the site is
"accepted".

Exit codes: 0 equal, or different only where the configuration accepts it; 4 different; 3 no
difference found, but a site was not checked completely because it, its registry or its group's
leader doesn't answer; 1 unknown site, or the agent can't answer.`,
		Example: `  fanoutctl verify
  fanoutctl verify gd-a --deep --repair --timeout 1h
  fanoutctl verify -o json | jq '.sites[] | select(.state != "equal") | .differences[]'`,
		Args:              argsBetween(0, 1, "at most one SITE"),
		ValidArgsFunction: a.completeSites(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				req.Site = args[0]
			}
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				doc, err := a.verify(ctx, c, req)
				if err != nil {
					return err
				}
				if err := a.print(doc); err != nil {
					return err
				}
				return verifyVerdict(doc)
			})
		},
	}

	f := cmd.Flags()
	f.BoolVar(&req.Deep, "deep", false, "read and hash every manifest and blob")
	f.BoolVar(&req.Repair, "repair", false, "deliver missing or damaged content again")
	return cmd
}

// verifyVerdict returns an error with the exit code if a site differs from the catalog or was not checked
// completely. Otherwise it returns nil.
func verifyVerdict(doc *view.Verify) error {
	different := doc.Count(view.VerifyDifferent)
	unreachable := doc.Count(view.VerifyUnreachable)
	partlyChecked := doc.Count(view.VerifyUnknown)

	switch {
	case different > 0:
		return &exitError{
			code: exitNotEqual,
			text: fmt.Sprintf("%d of %s differ from the catalog",
				different, view.Plural(len(doc.Sites), "site")),
		}
	case partlyChecked > 0:
		// An unreachable site was not checked completely either, so one message counts both kinds.
		return &exitError{
			code: exitPartial,
			text: fmt.Sprintf("%d of %s could not be checked completely",
				unreachable+partlyChecked, view.Plural(len(doc.Sites), "site")),
		}
	case unreachable > 0:
		return &exitError{
			code: exitPartial,
			text: fmt.Sprintf("%d of %s could not be checked", unreachable,
				view.Plural(len(doc.Sites), "site")),
		}
	}
	return nil
}

// verify asks the agent to check the sites, and collects the results in one document. It prints the progress
// meanwhile.
func (a *app) verify(ctx context.Context, c *client.Client, req *adminv1.VerifyRequest) (*view.Verify, error) {
	doc := &view.Verify{SchemaVersion: view.SchemaVersion, Sites: []view.VerifiedSite{}}
	err := client.ReceiveEach(ctx, client.ResponseTimeout, c.Verify, req, func(m *adminv1.VerifyResponse) error {
		if p := m.GetProgress(); p != nil {
			a.printVerifyProgress(m.GetSite(), p)
			return nil
		}
		doc.Add(m)
		return nil
	})

	doc.Sort()
	return doc, err
}

// printVerifyProgress prints a line about the progress at a site to stderr. It prints nothing if the output is
// JSON or YAML.
func (a *app) printVerifyProgress(site string, p *adminv1.VerifyProgress) {
	if a.flags.output != "table" {
		return
	}

	verb := "checked"
	if p.GetRepairing() {
		verb = "repaired"
	}
	text := fmt.Sprintf("%s: %d of %s %s", screen.Clean(site), p.GetRefs(), view.Plural(int(p.GetRefsTotal()), "ref"), verb)
	if n := p.GetBytes(); n > 0 {
		text += ", " + phrase.Bytes(n) + " read"
	}
	fmt.Fprintln(a.stderr, text)
}

// completeSites returns a shell completion that offers the names of sites, for a command that takes up to
// maxArgs arguments.
func (a *app) completeSites(maxArgs int) completer {
	return func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		if len(args) >= maxArgs {
			return nil, noFiles
		}

		var sites []string
		a.withCompletionClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			t, err := getTree(ctx, c)
			for _, g := range t.GetGroups() {
				for _, m := range g.GetMembers() {
					sites = append(sites, m.GetSite())
				}
			}
			return err
		})
		return withPrefix(sites, prefix), noFiles
	}
}

// getTree returns the groups and sites that the user may view. If the agent's group has no leader, it returns
// both an error and the partial tree.
func getTree(ctx context.Context, c *client.Client) (tree *adminv1.TreeResponse, err error) {
	req := &adminv1.TreeRequest{}
	// For a user who may view only one region, retryInRegion sets req.Group to that region.
	err = retryInRegion(ctx, c, &req.Group, func() error {
		return client.ReceiveEach(ctx, client.ResponseTimeout, c.Tree, req, func(t *adminv1.TreeResponse) error {
			tree = t
			noLeaderReason := t.GetNoRoot()
			return client.PartialAnswerError(noLeaderReason)
		})
	})
	return tree, err
}
