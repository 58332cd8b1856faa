package main

import (
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/view"
)

func (a *app) getSitesCommand() *cobra.Command {
	var group string
	var watch, wide bool
	cmd := &cobra.Command{
		Use:     "sites [NAME…]",
		Aliases: []string{"site"},
		Short:   "List sites, one in each row",
		Long: `List the sites that the agent knows, or only those with a NAME. If you may view only your own region,
that is the default. The columns, the states and the exit codes are those of "fanoutctl tree". JSON and
YAML have the sites in the list "items".`,
		Example: `  fanoutctl get sites
  fanoutctl get sites --group hq/guangdong -o wide
  fanoutctl get site gd-a -o yaml`,
		Args:              cobra.ArbitraryArgs,
		ValidArgsFunction: a.completeSites(unlimitedArgs),
		RunE: func(cmd *cobra.Command, names []string) error {
			err := a.streamTree(cmd.Context(), group, watch, func(tree view.Tree) (document, error) {
				return selectSites(view.Picture{Tree: tree, Wide: wide}, names)
			})

			// The arguments name sites, so a region needs the flag.
			if choice, ok := errors.AsType[*advice.Error](err); ok && errors.Is(err, errSeveralRegions) {
				choice.Hint += ". Use the flag --group for that."
			}
			return err
		},
	}

	f := cmd.Flags()
	f.StringVar(&group, "group", "", "list only the sites of this group and of the groups below it")
	f.BoolVarP(&watch, "watch", "w", false, "keep running and show changes")
	f.BoolVar(&wide, "wide", false, "also show registries, disks, certificates and versions")
	a.completeFlag(cmd, "group", func(cmd *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
		return a.completeGroups(cmd, nil /* args */, prefix)
	})
	return cmd
}

// selectSites returns the list of the sites with the given names, or of all sites if there are no names. If a name is
// unknown, it returns an error, together with the list of the other names if there are any.
func selectSites(tree view.Picture, names []string) (document, error) {
	sites := tree.Sites(names...)

	// An agent without a leader does not know the other sites, and the document says so.
	if tree.NoRoot != "" {
		return sites, nil
	}

	unknown := slices.Clone(names)
	for _, site := range sites.Items {
		unknown = slices.DeleteFunc(unknown, func(name string) bool { return name == site.Site })
	}
	if len(unknown) == 0 {
		return sites, nil
	}

	err := fmt.Errorf("no site %q is known here; 'fanoutctl get sites' lists those that you may view", unknown[0])
	if len(sites.Items) == 0 {
		return nil, err
	}
	return sites, err
}
