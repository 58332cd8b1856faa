package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/rename"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/harbor/rules"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// talkWithHarbor runs f with a client for the Harbor that the flags name, and one for the fabric.
func (a *app) talkWithHarbor(cmd *cobra.Command, flags *harborFlags, f func(context.Context, *harbor.Client, *client.Client) error) error {
	clients, err := a.harborClients(flags, flags.url)
	if err != nil {
		return err
	}
	defer clients[0].Close()
	return a.talk(cmd.Context(), func(ctx context.Context, c *client.Client) error { return f(ctx, clients[0], c) })
}

// fabric is what the agents know.
type fabric struct {
	view.Tree
	names map[string][]rename.Rule // registry.names by site
}

func readFabric(ctx context.Context, c *client.Client) (f fabric, err error) {
	f.names = map[string][]rename.Rule{}
	err = client.Each(ctx, client.Silence, c.Tree, &adminv1.TreeRequest{}, func(r *adminv1.TreeResponse) error {
		f.Tree = view.TreeOf(r)
		for _, g := range r.GetGroups() {
			for _, m := range g.GetMembers() {
				for _, n := range m.GetRegistryNames() {
					f.names[m.GetSite()] = append(f.names[m.GetSite()], rename.Rule{Match: n.GetMatch(), As: n.GetAs()})
				}
			}
		}
		return partly(false, r.GetNoRoot())
	})
	return f, err
}

// members returns all sites.
func (f *fabric) members() (out []view.Member) {
	for _, g := range f.Groups {
		out = append(out, g.Members...)
	}
	return out
}

// sitesAt returns the sites beside a registry as Harbor knows it; none if it may be one of several.
func (f *fabric) sitesAt(r harbor.Registry) (names []string) {
	at := ""
	for _, m := range f.members() {
		if !r.MayBeAt(m.Registry) {
			continue
		}
		if address := cleanURL(m.Registry); at == "" {
			at = address
		} else if address != at {
			return nil
		}
		names = append(names, m.Site)
	}
	return names
}

// below reports whether a site is below headquarters.
func (f *fabric) below(site string) bool {
	return slices.ContainsFunc(f.Groups, func(g view.Group) bool {
		return strings.Contains(g.Group, "/") && slices.ContainsFunc(g.Members, func(m view.Member) bool { return m.Site == site })
	})
}

// live returns those of some sites that are not in shadow mode.
func (f *fabric) live(sites []string) (live []string) {
	for _, m := range f.members() {
		if m.Mode == "" && m.Registry != "" && slices.Contains(sites, m.Site) {
			live = append(live, m.Site)
		}
	}
	return live
}

// replication is that of a Harbor, beside a fabric.
type replication struct {
	harbor   *harbor.Client
	agents   *client.Client
	policies []harbor.Policy
	fabric   fabric
	supply   supply
	images   []catalog.Ref // at headquarters
	here     []string      // repositories of the Harbor, without those of proxy caches
	rules    []rule        // one for each policy
	// takeovers are those of all Harbors.
	takeovers []takeover
	// publish is what headquarters publishes; nil: not known.
	publish *catalogv1.PublishSettings
}

func readReplication(ctx context.Context, h *harbor.Client, c *client.Client) (r *replication, err error) {
	r = &replication{harbor: h, agents: c}
	if r.policies, err = h.Policies(ctx); err != nil {
		return nil, err
	}
	if r.fabric, err = readFabric(ctx, c); err != nil {
		return nil, err
	}
	if r.images, err = readImages(ctx, c); err != nil {
		return nil, err
	}
	table, err := accessTable(ctx, c)
	if err != nil {
		return nil, err
	}
	r.supply = supply{access: table.GetAccess(), groups: map[string]*adminv1.DescribeResponse{}}
	r.takeovers = readTakeovers(table.GetAccess(), r.fabric.members())
	projects, err := h.Projects(ctx)
	if err != nil {
		return nil, err
	}
	r.here, err = h.Repositories(ctx)
	r.here = slices.DeleteFunc(r.here, func(name string) bool {
		project, _, _ := strings.Cut(name, "/")
		return !slices.ContainsFunc(projects, func(p harbor.Project) bool { return p.Name == project })
	})
	if err != nil {
		return nil, err
	}
	known := r.repositories()
	for i := range r.policies {
		r.rules = append(r.rules, r.rule(&r.policies[i], known))
	}
	r.publish, err = r.published(ctx)
	return r, err
}

// published returns what headquarters publishes; nil: the agent that answers does not know it.
func (r *replication) published(ctx context.Context) (*catalogv1.PublishSettings, error) {
	i := slices.IndexFunc(r.fabric.Groups, func(g view.Group) bool { return !strings.Contains(g.Group, "/") })
	if i < 0 {
		return nil, nil
	}
	d, err := client.Call(ctx, r.agents.Describe, &adminv1.DescribeRequest{Name: "group/" + r.fabric.Groups[i].Group})
	return d.GetSettings().GetPublish(), err
}

// readImages returns the images of headquarters.
func readImages(ctx context.Context, c *client.Client) (refs []catalog.Ref, err error) {
	err = client.Each(ctx, client.Silence, c.Images, &adminv1.ImagesRequest{}, func(r *adminv1.ImagesResponse) error {
		ref, err := catalog.ParseRef(r.GetRef())
		refs = append(refs, ref)
		return err
	})
	return refs, err
}

// rule is a replication rule, with what the fabric knows of its two ends.
type rule struct {
	policy *harbor.Policy
	name   string // in the fabric
	*rules.Selection
	from        []string        // sites with the registry that sends
	destination string          // address of the registry that receives
	sites       []string        // those with that registry
	names       map[string]bool // that it gives to repositories of headquarters there
}

// rule returns a rule. known are the repositories of headquarters.
func (r *replication) rule(p *harbor.Policy, known []string) rule {
	source, destination := harbor.Registry{URL: r.harbor.URL()}, p.Destination
	if p.Pulls() {
		source, destination = p.Source, source
	}
	x := rule{policy: p, name: r.nameOf(p), from: r.fabric.sitesAt(source), destination: cleanURL(destination.URL), sites: r.fabric.sitesAt(destination), names: map[string]bool{}}
	var names []rename.Rule
	if len(x.from) > 0 {
		names = r.fabric.names[x.from[0]]
	}
	x.Selection = rules.Select(p, names)
	if len(x.sites) == 0 { // a person may have named them
		x.sites, _ = r.takenOver(x.name)
	}
	for _, repository := range known {
		if name, ok := x.Destination(repository); ok && x.Repository(repository) {
			x.names[name] = true
		}
	}
	return x
}

// overlapping returns the other rules that overlap with a rule, if match is true for them.
func (r *replication) overlapping(x rule, match func(rule) bool) (found []rule) {
	for _, other := range r.rules {
		if other.policy.ID != x.policy.ID && match(other) && x.overlaps(other) {
			found = append(found, other)
		}
	}
	return found
}

// overlaps reports whether two rules send the same repositories to the same place, now or later.
func (x rule) overlaps(other rule) bool {
	if x.destination != other.destination {
		return false
	}
	for name := range x.names {
		if other.names[name] {
			return true
		}
	}
	return rules.Overlap(x.policy, other.policy)
}

// replaced reports whether fanout has replaced a rule.
func (r *replication) replaced(x rule) bool {
	if _, ok := r.takenOver(x.name); ok && x.policy.ReplacedAs() != "" {
		return true
	}
	// Without the note, somebody may have created it again, and for something else.
	return slices.ContainsFunc(r.delivering(x), func(t takeover) bool { return t.of(x) })
}

// namesOf returns the names of rules.
func namesOf(list []rule) (names []string) {
	for _, x := range list {
		names = append(names, x.policy.Name)
	}
	return names
}

// takenOver returns the sites at which fanout delivers in place of a rule, given the name under which it has replaced it;
// false: at none.
func (r *replication) takenOver(name string) (sites []string, ok bool) {
	if i := slices.IndexFunc(r.takeovers, func(t takeover) bool { return t.name == name }); i >= 0 {
		return r.takeovers[i].sites, true
	}
	return nil, false
}

// cleanURL returns an address in a form that can be compared, if it is one.
func cleanURL(address string) string {
	if clean, err := harbor.CleanURL(address); err == nil {
		return clean
	}
	return address
}

// repositories returns those of headquarters.
func (r *replication) repositories() (names []string) {
	for _, ref := range r.images {
		names = append(names, ref.Repository)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// differences says what fanout does otherwise than a rule, so that nobody replaces the rule without knowing it. unseen
// means that its sites may show other images than they have reported.
func (r *replication) differences(ctx context.Context, x rule) (notes []string, unseen bool, err error) {
	note := func(format string, args ...any) { notes = append(notes, fmt.Sprintf(format, args...)) }
	for _, m := range r.fabric.members() {
		if text := doubt(m); text != "" && slices.Contains(x.sites, m.Site) {
			notes, unseen = append(notes, text), true
		}
	}
	known := r.repositories()
	selected := slices.DeleteFunc(slices.Clone(known), func(name string) bool { return !x.Repository(name) })
	if len(selected) == 0 && (len(x.from) == 0 || r.fabric.below(x.from[0])) {
		note("headquarters has no image in %s, so fanout would deliver nothing", strings.Join(rules.Repositories(x.policy), ", "))
		if len(x.from) == 0 {
			note("no site has the registry that sends, so its names for images are not known. fanoutctl tree --wide shows the addresses")
		}
	}
	if earlier := r.earlier(x); len(earlier) > 0 {
		text := "fanout still delivers %s, which a rule of this name sent earlier, and a cutover of this rule ends that"
		if x.policy.ReplacedAs() == "" {
			text += ". To keep it, give this rule another name in Harbor first"
		}
		note(text, some(earlier))
	}
	for _, text := range rules.Differences(x.policy) {
		note("the rule %s", text)
	}
	notes = append(notes, r.deletions(x)...)
	if masters := r.masters(x); len(masters) > 0 {
		note("users also push to %s. If that Harbor has a rule that sends images back, it may move tags back to older images: replace it right afterwards",
			strings.Join(masters, ", "))
	}
	var more []string
	for _, ref := range r.images {
		if x.Repository(ref.Repository) && !x.Tag(ref.Tag) {
			more = append(more, ref.String())
		}
	}
	if len(more) > 0 {
		note("fanout would also deliver %s", some(more))
	}
	patterns, beyond, alone := x.Patterns(known)
	if len(beyond) > 0 {
		note("fanout would also deliver %s, since no pattern leaves them out", some(beyond))
	}
	if len(alone) > 0 {
		note("of the repositories like %s, fanout would only deliver those that exist now", some(alone))
	}
	if text := r.otherNames(x, selected); text != "" {
		note("%s", text)
	}
	lacking, uncompared, err := r.lacking(ctx, x, patterns, selected)
	if err != nil {
		return nil, false, err
	}
	notes, unseen = append(notes, lacking...), unseen || uncompared
	unpublished, err := r.unpublished(ctx, x, known)
	unseen = unseen || len(unpublished) > 0
	switch {
	case len(unpublished) == 0:
	case len(x.from) > 0 && !r.fabric.below(x.from[0]):
		note("nobody would deliver %s, which headquarters has not published: see fanoutctl publish --existing", some(unpublished))
	default:
		note("nobody would deliver %s, which headquarters does not have: push such images there", some(unpublished))
	}
	return notes, unseen, err
}

// deletions says how a rule and fanout differ when headquarters deletes an image, as far as that is known.
func (r *replication) deletions(x rule) []string {
	switch everywhere := r.publish.GetDeletes() == "propagate"; {
	case r.publish == nil || everywhere == x.policy.Deletes():
		return nil
	case everywhere:
		return []string{"the rule keeps what headquarters deletes, and fanout deletes it everywhere: see publish.deletes"}
	}
	return []string{"the rule deletes what headquarters deletes, and fanout keeps it, unless headquarters has publish: {deletes: propagate}"}
}

// masters returns the sites of a rule that are at headquarters, so that their users push there, too. Usually their Harbor
// has a rule that sends images back, which can't be seen here. It is left out if fanout has replaced a rule to this Harbor.
func (r *replication) masters(x rule) (sites []string) {
	for _, t := range catalog.Takeovers(r.supply.access) {
		if slices.ContainsFunc(x.from, func(site string) bool { return slices.Contains(t.Sites, site) }) {
			return nil
		}
	}
	for _, site := range x.sites {
		if !r.fabric.below(site) {
			sites = append(sites, site)
		}
	}
	return sites
}

// maxNamed is how many names a note has.
const maxNamed = 3

// some returns the first names of a list, and the number of the others.
func some(names []string) string {
	if len(names) <= maxNamed {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNamed], ", "), len(names)-maxNamed)
}

// otherNames reports if an image would get another name at a site than from the rule. The rule can give two repositories
// the same name, and fanout can't.
func (r *replication) otherNames(x rule, selected []string) (mixed string) {
	for _, site := range x.sites {
		m, _ := rename.New(r.fabric.names[site])
		owners := map[string]string{} // the repositories that have their names from the rule
		for _, repository := range selected {
			if want, ok := x.Destination(repository); ok && m.Name(repository) == want {
				owners[want] = repository
			}
		}
		for _, repository := range selected {
			want, ok := x.Destination(repository)
			have := m.Name(repository)
			switch {
			case !ok || have == want:
			case owners[want] != "":
				mixed = fmt.Sprintf("the rule mixes %s and %s in %s; fanout does not: at %s, the first is %s", repository, owners[want], want, site, have)
			default:
				return fmt.Sprintf("at %s, fanout names a repository %s, and the rule %s. Set registry.names there; fanoutctl harbor import-rules writes it",
					site, have, want)
			}
		}
	}
	return mixed
}

// unpublished returns repositories that the rule sends and headquarters does not have. There may be more.
func (r *replication) unpublished(ctx context.Context, x rule, known []string) (names []string, err error) {
	if x.policy.Pulls() { // the other Harbor may have another login
		return nil, nil
	}
	published := map[string]bool{x.Source(registry.MarkerRepository): true, x.Source(registry.ScratchRepository): true}
	for _, repository := range known {
		published[x.Source(repository)] = true
	}
	for _, name := range r.here {
		if !x.Sends(name) || published[name] {
			continue
		}
		switch tagged, err := r.harbor.HasTags(ctx, name); { // what was deleted may still be listed
		case err != nil:
			return nil, err
		case tagged:
			names = append(names, name)
		}
		if len(names) == maxNamed {
			break
		}
	}
	return names, nil
}
