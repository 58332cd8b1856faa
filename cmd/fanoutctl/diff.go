package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func (a *app) diffCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "diff A B",
		Short: "Compare two sites or groups",
		Long: `Compare the catalogs of two sites, and the tags and referrers in their registries. Refs that
differ are listed with the digest in each site's catalog and registry. Manifests and blobs are not
checked; use "fanoutctl verify" for that.

A group is represented by its leader, or by its first member with a registry. If two sites subscribe
to different repositories, only the repositories that both have are compared. A witness has no
registry, so only its catalog is compared.

Exit codes: 0 equal, 4 different, 3 one of the sites could not be checked.`,
		Example: `  fanoutctl diff hq-a hq-b
  fanoutctl diff hq hq/guangdong -o json`,
		Args:              argsBetween(2, 2, "two sites or groups"),
		ValidArgsFunction: a.completeSites(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				doc, err := a.diff(ctx, c, args[0], args[1])
				if err != nil {
					return err
				}

				if err := a.print(doc); err != nil {
					return err
				}
				if !doc.Equal {
					return &exitError{code: exitNotEqual}
				}
				return nil
			})
		},
	}
}

// diff compares two sites or groups. Only the repositories that both subscribe to are compared.
func (a *app) diff(ctx context.Context, c *client.Client, nameA, nameB string) (view.Diff, error) {
	tree, err := getTree(ctx, c)
	if err != nil {
		return view.Diff{}, err
	}

	var sites [2]string
	for i, name := range []string{nameA, nameB} {
		if sites[i], err = resolveSite(tree, name); err != nil {
			return view.Diff{}, err
		}
	}

	scopes, err := a.differingScopes(ctx, c, sites)
	if err != nil {
		return view.Diff{}, err
	}

	// Each site reports one digest that covers all its refs. Compare only these first, and fetch the lists of
	// refs only if the comparison finds a difference.
	d, err := a.compareSites(ctx, c, sites, scopes, false /* listRefs */)
	if err != nil || d.Equal {
		return d, err
	}
	return a.compareSites(ctx, c, sites, scopes, true /* listRefs */)
}

// compareSites compares the tags of two sites in the repositories that all scopes include.
func (a *app) compareSites(
	ctx context.Context, c *client.Client, sites [2]string, scopes []*catalogv1.Scope, listRefs bool,
) (view.Diff, error) {
	var answers [2]view.VerifiedSite
	for i, site := range sites {
		answer, err := a.fetchSiteTags(ctx, c, &adminv1.VerifyRequest{Site: site, List: listRefs, Within: scopes})
		if err != nil {
			return view.Diff{}, err
		}
		answers[i] = answer
	}
	return view.DiffOf(answers[0], answers[1]), nil
}

// fetchSiteTags asks the site that req names to compare the tags in its registry with its catalog, without
// checking any content. It sets req.TagsOnly for that. If the site or its registry could not be checked, the
// error has the exit code exitPartial.
func (a *app) fetchSiteTags(ctx context.Context, c *client.Client, req *adminv1.VerifyRequest) (view.VerifiedSite, error) {
	req.TagsOnly = true
	doc, err := a.verify(ctx, c, req)
	if err != nil {
		return view.VerifiedSite{}, err
	}
	if len(doc.Sites) != 1 {
		return view.VerifiedSite{}, uncheckedSiteError(req.GetSite(), "its answer was incomplete")
	}

	site := doc.Sites[0]
	if site.State == view.VerifyUnknown && site.Reason == "" {
		return view.VerifiedSite{}, uncheckedSiteError(req.GetSite(), "its answer was incomplete")
	}
	if site.State == view.VerifyUnreachable {
		return view.VerifiedSite{}, uncheckedSiteError(req.GetSite(), site.Reason)
	}
	for _, d := range site.Differences {
		// An "unreadable" difference without a ref means that the registry as a whole could not be read.
		if d.Ref == "" && d.Kind == "unreadable" {
			return view.VerifiedSite{}, uncheckedSiteError(req.GetSite(), d.Reason)
		}
	}
	return site, nil
}

// uncheckedSiteError returns the error for a site that could not be compared.
func uncheckedSiteError(site, reason string) error {
	return &exitError{
		code: exitPartial,
		text: site + " could not be checked: " + reason,
		hint: "To see the state of all sites, run: fanoutctl tree",
	}
}

// resolveSite returns name if it is the name of a site. If it is the path of a group, resolveSite returns the
// member that represents the group: the leader if it has a registry, and otherwise the first member that has
// one.
func resolveSite(tree *adminv1.TreeResponse, name string) (string, error) {
	for _, g := range tree.GetGroups() {
		for _, m := range g.GetMembers() {
			if m.GetSite() == name {
				return name, nil
			}
		}
	}

	for _, g := range tree.GetGroups() {
		if g.GetGroup() != strings.TrimSuffix(name, "/") {
			continue
		}

		if site := representativeOf(g); site != "" {
			return site, nil
		}
		return "", fmt.Errorf("group %s has no member with a registry", name)
	}

	return "", &advice.Error{
		What: fmt.Sprintf("no site or group is named %q", name),
		Hint: "To list the sites and groups, run: fanoutctl tree",
	}
}

// representativeOf returns the leader of g if it has a registry, and otherwise the first member that has one. It
// returns "" if no member has a registry.
func representativeOf(g *adminv1.TreeGroup) string {
	leader := g.GetRoot() // The API calls the leader of a group its root.
	first := ""
	for _, m := range g.GetMembers() {
		if m.GetRegistryType() == "none" {
			continue // The member is a witness.
		}
		if first == "" {
			first = m.GetSite()
		}
		if leader != "" && m.GetSite() == leader {
			return leader
		}
	}
	return first
}

// differingScopes returns the scopes to which the comparison of two sites must be limited. A scope is the set
// of repositories that a site's group subscribes to. If both sites have the same scope, no limit is needed,
// and the result is nil.
func (a *app) differingScopes(ctx context.Context, c *client.Client, sites [2]string) ([]*catalogv1.Scope, error) {
	scopeA, err := a.fetchSiteScope(ctx, c, sites[0])
	if err != nil {
		return nil, err
	}
	scopeB, err := a.fetchSiteScope(ctx, c, sites[1])
	if err != nil {
		return nil, err
	}
	if proto.Equal(scopeA, scopeB) {
		return nil, nil
	}

	var limits []*catalogv1.Scope
	for _, scope := range []*catalogv1.Scope{scopeA, scopeB} {
		if scope != nil {
			limits = append(limits, scope)
		}
	}
	return limits, nil
}

// fetchSiteScope returns the scope of site. It is nil at headquarters, which has all repositories.
func (a *app) fetchSiteScope(ctx context.Context, c *client.Client, site string) (*catalogv1.Scope, error) {
	siteView, err := client.Call(ctx, c.View, &adminv1.ViewRequest{Site: site})
	if client.IsUnavailable(err) {
		// err does not tell whether the site or the called agent is unreachable. The error of fetchSiteTags
		// does, and has the right exit code for each case, so prefer that one.
		if _, siteErr := a.fetchSiteTags(ctx, c, &adminv1.VerifyRequest{Site: site}); siteErr != nil {
			return nil, siteErr
		}
	}
	if err != nil {
		return nil, err
	}
	return siteView.GetScope(), nil
}
