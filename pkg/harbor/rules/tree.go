package rules

import (
	"cmp"
	"fmt"

	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// This file turns Harbor's replication rules into a tree of groups.
//
// The rules form a directed graph: each registry is a place, and each rule is a link between two places.
// Places that get images from each other form one group. The group that receives nothing and reaches the most
// places is headquarters, and each group that receives images gets one of its senders as its parent. For
// example, the rules a → b, b → a and b → c give the group hq with the sites a and b, and the group hq/c below
// it.

// place is a registry that takes part in replication. It becomes a site if its group is headquarters or
// receives images.
type place struct {
	url string
	// name is the name of the site.
	name string
	// hasDerivedName is true if the field name was derived from the address, because no Harbor names the
	// registry.
	hasDerivedName bool
	// externalURL is the address that a Harbor gives to its users. It is empty if it is not known.
	externalURL string
	// kind is the value of registry.type: "harbor" or "oci".
	kind     string
	insecure bool
	// isAPIAddress is true if url is the address of a provider's API, and the registry's own address is not known.
	isAPIAddress bool
	// repositories are the repositories of a Harbor whose rules were read. It is nil if they are not known.
	repositories []string

	// incoming and outgoing are the rules that send images to this place and from it.
	incoming, outgoing []*link
	group              *group

	// renames map the names at headquarters to the names in this registry, where the two differ.
	renames []rename.Rule
	// notes describe, for the site's file, where fanout behaves differently from the rules.
	notes []string
}

func (p *place) addNote(format string, args ...any) {
	p.notes = append(p.notes, fmt.Sprintf(format, args...))
}

// path returns the path of the place's group in the fabric.
func (p *place) path() string { return p.group.path() }

// link is a Harbor rule that sends images from one place to another.
type link struct {
	policy   *harbor.Policy
	from, to *place
	// selected are the patterns of the repositories that the rule sends, by their names at headquarters.
	selected []string
}

// isReplaced reports whether fanout has taken over the rule's work and disabled the rule. Checking Enabled is
// enough, because newLink creates no link for a rule that somebody else has disabled.
func (l *link) isReplaced() bool { return !l.policy.Enabled }

// group is a set of places that all get images from each other, directly or through other places.
type group struct {
	places []*place
	// parent is nil for headquarters, and for a group that gets no images.
	parent *group
	// depth is the length of the longest path from headquarters. It is also 0 for a group that is not below
	// headquarters.
	depth          int
	isHeadquarters bool
}

// headquartersName is the name of headquarters' group.
const headquartersName = "hq"

// path returns the group's path in the fabric, such as hq/guangdong. A group below headquarters is named after
// its first place.
func (g *group) path() string {
	if g.isHeadquarters {
		return headquartersName
	}
	return g.parent.path() + "/" + g.places[0].name
}

// tree contains the places of all rules, arranged in groups below headquarters.
type tree struct {
	// places contains the places by their addresses.
	places map[string]*place
	// addressByExternalURL maps the address that a Harbor gives to its users to its key in places.
	addressByExternalURL map[string]string

	groups       []*group
	headquarters *group
	// replaced are the rules that fanout has already replaced.
	replaced []*link
}

// newTree builds the tree from the rules of all Harbors. It returns an error that wraps ErrNoRules if no rule
// is left to convert.
func newTree(harbors []Harbor) (*tree, error) {
	t := &tree{places: map[string]*place{}, addressByExternalURL: externalURLs(harbors)}

	links, skippedNotes, err := t.createPlacesAndLinks(harbors)
	if err != nil {
		return nil, err
	}

	slices.SortStableFunc(links, func(a, b *link) int { return cmp.Compare(a.policy.Name, b.policy.Name) })
	for _, l := range links {
		l.from.outgoing = append(l.from.outgoing, l)
		l.to.incoming = append(l.to.incoming, l)
		if l.isReplaced() {
			t.replaced = append(t.replaced, l)
		}
	}

	// No rule is left to convert if fanout has replaced them all, or if there are none.
	if len(links) == len(t.replaced) {
		for _, l := range t.replaced {
			skippedNotes = append(skippedNotes, l.policy.Name+" is replaced by fanout already")
		}
		return nil, fmt.Errorf("%w: %s", ErrNoRules, cmp.Or(strings.Join(skippedNotes, "; "), "there is none"))
	}

	// The order matters. formGroups sorts the places by their names, and the notes of assignParents contain the
	// final name of headquarters.
	t.namePlaces(harbors)
	t.formGroups()
	t.nameHeadquarters()
	t.assignParents()
	for _, p := range t.sites() {
		t.nameRepositories(p)
	}

	t.headquarters.places[0].notes = append(t.headquarters.places[0].notes, skippedNotes...)
	return t, nil
}

// createPlacesAndLinks creates a place for each registry, and returns a link for each rule that can be
// converted. skippedNotes explain why the other rules can't.
func (t *tree) createPlacesAndLinks(harbors []Harbor) (links []*link, skippedNotes []string, err error) {
	for i := range harbors {
		h := &harbors[i]
		own, err := t.ensurePlace(harbor.Registry{URL: h.URL, Type: "harbor"})
		if err != nil {
			return nil, nil, err
		}
		own.repositories = h.Repositories
		own.externalURL = h.ExternalURL

		for j := range h.Policies {
			l, note, err := t.newLink(own, &h.Policies[j])
			if err != nil {
				return nil, nil, err
			}
			if l == nil {
				skippedNotes = append(skippedNotes, note)
				continue
			}
			links = append(links, l)
		}
	}
	return links, skippedNotes, nil
}

// externalURLs returns the map for tree.addressByExternalURL. A Harbor has up to two addresses: Harbor.URL, at
// which its rules were read, and Harbor.ExternalURL, which it gives to its users. Both map to Harbor.URL, so
// that they lead to the same place.
func externalURLs(harbors []Harbor) map[string]string {
	// Errors for Harbor.URL are ignored here, since ensurePlace reports them later.
	out := map[string]string{}
	for _, h := range harbors {
		external, err := harbor.CleanURL(h.ExternalURL)
		if err != nil {
			continue
		}
		if _, isShared := out[external]; isShared {
			// An external address that two Harbors share is ambiguous, so it maps to itself.
			out[external] = external
			continue
		}
		out[external], _ = harbor.CleanURL(h.URL)
	}

	// The URLs are added last, so that one Harbor's URL wins over another Harbor's external address.
	for _, h := range harbors {
		url, _ := harbor.CleanURL(h.URL)
		out[url] = url
	}
	return out
}

// address returns the key of a registry in t.places.
func (t *tree) address(r harbor.Registry) (string, error) {
	address, err := harbor.CleanURL(r.URL)
	return cmp.Or(t.addressByExternalURL[address], address), err
}

// ensurePlace returns the place of a registry, and creates it if necessary. It adds the details in r to the
// place, since several rules can describe the same registry.
func (t *tree) ensurePlace(r harbor.Registry) (*place, error) {
	address, err := t.address(r)
	if err != nil {
		return nil, fmt.Errorf("registry %s: %w", r.Name, err)
	}

	p := t.places[address]
	if p == nil {
		p = &place{url: address, kind: "oci"}
		t.places[address] = p
	}

	if r.Type == "harbor" {
		p.kind = "harbor"
	}
	if r.Insecure && strings.HasPrefix(address, "https:") {
		p.insecure = true
	}
	p.name = cmp.Or(p.name, siteName(r.Name))

	// For some providers, Harbor stores the address of an API, which serves no images. Note that only once.
	if !r.HasImages() && !p.isAPIAddress {
		p.isAPIAddress = true
		p.addNote("%s is not the registry's own address: set registry.url to the one that docker push uses", address)
	}
	return p, nil
}

// newLink returns the link for a rule that is stored in the Harbor ruleOwner. If the rule cannot be converted,
// it returns nil and a note with the reason.
func (t *tree) newLink(ruleOwner *place, policy *harbor.Policy) (_ *link, note string, err error) {
	remoteRegistry := policy.Destination
	if policy.Pulls() {
		remoteRegistry = policy.Source
	}

	isReplacedByFanout := policy.ReplacedAs() != ""
	switch {
	case !policy.Enabled && !isReplacedByFanout:
		return nil, policy.Name + " is disabled in Harbor, and was left out", nil
	case policy.Pulls() && remoteRegistry.Type != "harbor":
		return nil, fmt.Sprintf("%s fetches images from %s (%s), which is no site: leave this rule enabled", policy.Name, remoteRegistry.Name, remoteRegistry.Type), nil
	}

	remote, err := t.ensurePlace(remoteRegistry)
	if err != nil {
		return nil, "", fmt.Errorf("rule %s: %w", policy.Name, err)
	}
	// Use the address from the rule, because fanoutctl finds the rule's site by that address. CleanURL cannot
	// fail here, since ensurePlace has accepted the address.
	remote.url, _ = harbor.CleanURL(remoteRegistry.URL)
	if remote == ruleOwner {
		return nil, policy.Name + " copies images within one registry, which fanout does not: leave this rule enabled", nil
	}

	if policy.Pulls() {
		return &link{policy: policy, from: remote, to: ruleOwner}, "", nil
	}
	return &link{policy: policy, from: ruleOwner, to: remote}, "", nil
}

// sortedPlaces returns all places, sorted by name and then by address.
func (t *tree) sortedPlaces() []*place {
	out := make([]*place, 0, len(t.places))
	for _, p := range t.places {
		out = append(out, p)
	}
	slices.SortFunc(out, func(a, b *place) int {
		return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.url, b.url))
	})
	return out
}

// reachableFrom returns the places that get images from the given place, directly or through other places.
func reachableFrom(from *place) map[*place]bool {
	seen := map[*place]bool{}
	queue := []*place{from}
	for len(queue) > 0 {
		p := queue[0]
		queue = queue[1:]
		for _, l := range p.outgoing {
			if !seen[l.to] {
				seen[l.to] = true
				queue = append(queue, l.to)
			}
		}
	}
	return seen
}

// formGroups puts places that get images from each other into one group, and chooses headquarters.
func (t *tree) formGroups() {
	reached := map[*place]map[*place]bool{}
	for _, p := range t.places {
		reached[p] = reachableFrom(p)
	}

	for _, p := range t.sortedPlaces() {
		hasLinks := len(p.incoming) > 0 || len(p.outgoing) > 0
		if p.group != nil || !hasLinks {
			continue
		}

		g := &group{places: []*place{p}}
		for _, q := range t.sortedPlaces() {
			if q != p && reached[p][q] && reached[q][p] {
				g.places = append(g.places, q)
			}
		}
		for _, q := range g.places {
			q.group = g
		}
		t.groups = append(t.groups, g)
	}

	t.chooseHeadquarters(reached)
}

// chooseHeadquarters chooses, among the groups that receive no images, the one whose images reach the most
// places. reached has the result of reachableFrom for each place.
func (t *tree) chooseHeadquarters(reached map[*place]map[*place]bool) {
	maxReached := -1
	for _, g := range t.groups {
		// The places of a group all reach the same places, so its first place stands for the group.
		n := len(reached[g.places[0]])
		if len(g.senders()) == 0 && n > maxReached {
			t.headquarters = g
			maxReached = n
		}
	}
	t.headquarters.isHeadquarters = true
}

// senders returns the other groups from which g gets images directly.
func (g *group) senders() (out []*group) {
	for _, p := range g.places {
		for _, l := range p.incoming {
			if l.from.group != g && !slices.Contains(out, l.from.group) {
				out = append(out, l.from.group)
			}
		}
	}
	return out
}

// onlySends reports whether g gets no images although it is not headquarters. Such a group has no parent, and
// its places do not become sites.
func (g *group) onlySends() bool { return !g.isHeadquarters && len(g.senders()) == 0 }

// assignParents gives each group its parent. Among the groups from which it gets images, the parent is the one
// that is farthest from headquarters.
func (t *tree) assignParents() {
	for _, g := range t.groups {
		if g.onlySends() {
			t.headquarters.places[0].addNote("%s sends images and gets none, so it is no site: push these images to headquarters instead", g.places[0].name)
			continue
		}

		t.assignParent(g)
		for _, sender := range g.senders() {
			if sender != g.parent && !sender.onlySends() {
				g.places[0].addNote("it also gets images from %s; a group has one parent, so all come from %s", sender.places[0].name, g.parent.places[0].name)
			}
		}
	}
}

// assignParent sets the parent and the depth of g, after those of the groups from which g gets images.
func (t *tree) assignParent(g *group) {
	isAssigned := g.depth > 0
	if g.isHeadquarters || isAssigned {
		return
	}

	for _, sender := range g.senders() {
		// A sender that only sends does not become a site. Its images must be pushed to headquarters, so
		// headquarters counts as the sender.
		if sender.onlySends() {
			sender = t.headquarters
		}

		t.assignParent(sender)
		if depth := sender.depth + 1; depth > g.depth {
			g.parent = sender
			g.depth = depth
		}
	}
}

// sites returns the places that become sites. Headquarters comes first, and each group comes before the groups
// below it.
func (t *tree) sites() (out []*place) {
	var groups []*group
	for _, g := range t.groups {
		if g.isHeadquarters || g.parent != nil {
			groups = append(groups, g)
		}
	}
	slices.SortStableFunc(groups, func(a, b *group) int {
		return cmp.Or(cmp.Compare(a.depth, b.depth), cmp.Compare(a.path(), b.path()))
	})

	for _, g := range groups {
		out = append(out, g.places...)
	}
	return out
}
