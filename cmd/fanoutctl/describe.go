package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// describedKind is a kind of thing that "describe" shows.
type describedKind struct {
	// name is the word that the agent knows.
	name string
	// listCommand lists the things of this kind.
	listCommand string
}

var (
	groupKind = describedKind{name: "group", listCommand: "tree"}
	siteKind  = describedKind{name: "site", listCommand: "get sites"}
	refKind   = describedKind{name: "ref", listCommand: "images"}
)

// describedKinds maps each word that "describe" accepts before a name to its kind.
var describedKinds = map[string]describedKind{
	"group":  groupKind,
	"groups": groupKind,
	"site":   siteKind,
	"sites":  siteKind,
	"ref":    refKind,
	"refs":   refKind,
	"image":  refKind,
	"images": refKind,
}

func (a *app) describeCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "describe [group|site|ref] NAME",
		Short: "Show details of a group, a site or an image",
		Long: `Show everything that the agent's group knows about
  a group  its state, leader, position, parents, subscription and freeze; its members with their vote,
           registry, disk, certificate and version; current transfers, attached groups and rollouts
  a site   the same for one site, and each image that is not delivered, with the cause and the fix
  a ref    its record (digest, publisher, time, site, previous digest, signatures), size, platforms
           and policy, its state at each site, its conflicts and rollouts
and the latest events about it.

The kind is needed only if a name is ambiguous. You can also write group/NAME, site/NAME or ref/NAME.
Any agent can describe what is in its group and below, even if headquarters is unreachable.`,
		Example: `  fanoutctl describe hq/guangdong
  fanoutctl describe site gd-a
  fanoutctl describe team/app:1.4
  fanoutctl describe site/gd-a -o json | jq '.pending[] | {ref, cause, mend}'`,
		Args:              argsBetween(1, 2, "one GROUP, SITE or REF, which may follow its kind"),
		ValidArgsFunction: a.completeDescribe,
		RunE: func(cmd *cobra.Command, args []string) error {
			name, err := parseDescribeArgs(args)
			if err != nil {
				return err
			}

			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				r, err := client.Call(ctx, c.Describe, &adminv1.DescribeRequest{Name: name})

				// A single word such as "site" can be a name, so only the agent can tell that the name is missing.
				kind, isKind := describedKinds[name]
				if isKind && status.Code(err) == codes.NotFound {
					return wrongUsage(fmt.Sprintf("fanoutctl describe %s needs a NAME", name), "To list the names, run: fanoutctl "+kind.listCommand)
				}
				if err != nil {
					return err
				}
				return a.print(view.DescribeOf(r))
			})
		},
	}
}

// parseDescribeArgs returns the name for the agent from the arguments [KIND] NAME.
func parseDescribeArgs(args []string) (string, error) {
	if len(args) == 1 {
		return args[0], nil
	}

	word := strings.ToLower(args[0])
	name := args[1]
	if kind, ok := describedKinds[word]; ok {
		return kind.name + "/" + name, nil
	}

	hint := "Use group, site or ref, and one NAME."
	if _, isSetting := kindNames[word]; isSetting {
		hint = "Run: fanoutctl get " + word + " " + phrase.ShellQuote(name) + " -o yaml"
	} else if strings.TrimSuffix(word, "s") == "rollout" {
		hint = "Run: fanoutctl rollout describe " + phrase.ShellQuote(name)
	}
	return "", wrongUsage(fmt.Sprintf("%q is no kind that fanoutctl can describe", args[0]), hint)
}

// completeDescribe completes a kind or any name, and after a kind only the names of that kind.
func (a *app) completeDescribe(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
	if len(args) == 0 {
		kinds := withPrefix([]string{groupKind.name, siteKind.name, refKind.name}, prefix)
		names, _ := a.completeAnyName(cmd, args, prefix)
		return append(kinds, names...), noFiles
	}

	afterKind := args[1:]
	switch describedKinds[strings.ToLower(args[0])] {
	case groupKind:
		return a.completeGroups(cmd, afterKind, prefix)
	case siteKind:
		return a.completeSites(1)(cmd, afterKind, prefix)
	case refKind:
		return a.completeRefs(1)(cmd, afterKind, prefix)
	}
	return nil, noFiles
}

// completeAnyName completes the first argument with groups, sites and refs.
func (a *app) completeAnyName(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
	groups, _ := a.completeGroups(cmd, args, prefix)
	sites, _ := a.completeSites(1)(cmd, args, prefix)
	refs, _ := a.completeRefs(1)(cmd, args, prefix)
	return slices.Concat(groups, sites, refs), noFiles
}
