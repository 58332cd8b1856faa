package rules

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// place is a registry.
type place struct {
	url, name string
	unnamed   bool   // the name is derived, since no Harbor has one
	external  string // the address that a Harbor gives to its users, if it is known
	kind      string // harbor or oci
	insecure  bool
	noImages  bool // url is that of an API, and that of the registry is not known
	// repositories are those of a Harbor whose rules were read; nil: not known.
	repositories []string
	// in and out are the rules that send images here and from here.
	in, out []*link
	group   *group
	// names are the names in this registry that differ from those at headquarters.
	names []rename.Rule
	notes []string
}

func (p *place) note(format string, args ...any) {
	p.notes = append(p.notes, fmt.Sprintf(format, args...))
}

// path returns the path of the place's group in the fabric.
func (p *place) path() string { return p.group.path() }

// link is a rule between two places.
type link struct {
	policy   *harbor.Policy
	from, to *place
	// selects are the patterns of repositories, by their names at headquarters.
	selects []string
}

// replaced reports whether fanout has replaced the rule. Rules that somebody else has disabled are left out.
func (l *link) replaced() bool { return !l.policy.Enabled }

// group has places that replicate to each other, in whatever way.
type group struct {
	places []*place
	parent *group // nil: none was found, or it is headquarters
	depth  int    // longest way from headquarters; 0 also means not below it
	top    bool
}

// topName is the name of headquarters' group.
const topName = "hq"

func (g *group) path() string {
	if g.top {
		return topName
	}
	return g.parent.path() + "/" + g.places[0].name
}

// tree has the places of all rules.
type tree struct {
	places   map[string]*place // by address
	external map[string]string // the address by which a Harbor is in places, by the one that it gives to its users
	groups   []*group
	top      *group  // headquarters
	replaced []*link // rules that fanout has replaced
}

func newTree(harbors []Harbor) (*tree, error) {
	t := &tree{places: map[string]*place{}, external: externalURLs(harbors)}
	var left []string // rules that are not converted
	var links []*link
	for i := range harbors {
		h := &harbors[i]
		own, err := t.place(harbor.Registry{URL: h.URL, Type: "harbor"})
		if err != nil {
			return nil, err
		}
		own.repositories = h.Repositories
		own.external = h.ExternalURL
		for j := range h.Policies {
			l, note, err := t.link(own, &h.Policies[j])
			if err != nil {
				return nil, err
			}
			if note != "" {
				left = append(left, note)
			}
			if l != nil {
				links = append(links, l)
			}
		}
	}
	slices.SortStableFunc(links, func(a, b *link) int { return cmp.Compare(a.policy.Name, b.policy.Name) })
	for _, l := range links {
		l.from.out, l.to.in = append(l.from.out, l), append(l.to.in, l)
		if l.replaced() {
			t.replaced = append(t.replaced, l)
		}
	}
	if len(links) == len(t.replaced) {
		for _, l := range t.replaced {
			left = append(left, l.policy.Name+" is replaced by fanout already")
		}
		return nil, fmt.Errorf("%w: %s", ErrNoRules, cmp.Or(strings.Join(left, "; "), "there is none"))
	}
	t.nameAll(harbors)
	t.group()
	t.nameTop()
	t.arrange()
	for _, p := range t.sites() {
		t.nameRepositories(p)
	}
	t.top.places[0].notes = append(t.top.places[0].notes, left...)
	return t, nil
}

// externalURLs returns the address that was given for each Harbor, by the one that it gives to its users. If two give the
// same one, it says nothing.
func externalURLs(harbors []Harbor) map[string]string {
	out := map[string]string{}
	given := map[string]string{}
	for _, h := range harbors {
		url, _ := harbor.CleanURL(h.URL)
		given[url] = url
		if external, err := harbor.CleanURL(h.ExternalURL); err == nil {
			if _, twice := out[external]; twice {
				url = external
			}
			out[external] = url
		}
	}
	maps.Copy(out, given)
	return out
}

// address returns the address by which a registry is in places.
func (t *tree) address(r harbor.Registry) (string, error) {
	address, err := harbor.CleanURL(r.URL)
	return cmp.Or(t.external[address], address), err
}

// place returns the place of a registry, and makes it if it is new.
func (t *tree) place(r harbor.Registry) (*place, error) {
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
	p.insecure = p.insecure || r.Insecure && strings.HasPrefix(address, "https:")
	p.name = cmp.Or(p.name, siteName(r.Name))
	if !r.HasImages() && !p.noImages {
		p.noImages = true
		p.note("%s is not the registry's own address: set registry.url to the one that docker push uses", address)
	}
	return p, nil
}

// link returns the link of a rule of a Harbor, or a note why there is none.
func (t *tree) link(own *place, policy *harbor.Policy) (_ *link, note string, err error) {
	other := policy.Destination
	if policy.Pulls() {
		other = policy.Source
	}
	switch {
	case !policy.Enabled && policy.ReplacedAs() == "":
		return nil, policy.Name + " is disabled in Harbor, and was left out", nil
	case policy.Pulls() && other.Type != "harbor":
		return nil, fmt.Sprintf("%s fetches images from %s (%s), which is no site: leave this rule enabled", policy.Name, other.Name, other.Type), nil
	}
	p, err := t.place(other)
	if err != nil {
		return nil, "", fmt.Errorf("rule %s: %w", policy.Name, err)
	}
	p.url, _ = harbor.CleanURL(other.URL) // by this address, fanoutctl finds the site of the rule
	if p == own {
		return nil, policy.Name + " copies images within one registry, which fanout does not: leave this rule enabled", nil
	}
	if policy.Pulls() {
		return &link{policy: policy, from: p, to: own}, "", nil
	}
	return &link{policy: policy, from: own, to: p}, "", nil
}

var notInNames = regexp.MustCompile(`[^a-z0-9._-]+`)

// siteName returns a name as a site can have it.
func siteName(name string) string {
	name = notInNames.ReplaceAllString(strings.ToLower(name), "-")
	return strings.Trim(name[:min(len(name), 60)], "._-")
}

// nameAll names the places that no rule names: as a Harbor does that has no rule for them, or by their hosts. It makes
// all names different.
func (t *tree) nameAll(harbors []Harbor) {
	for _, h := range harbors {
		for _, r := range h.Registries {
			if address, err := t.address(r); err == nil && t.places[address] != nil {
				t.places[address].name = cmp.Or(t.places[address].name, siteName(r.Name))
			}
		}
	}
	taken := map[string]bool{}
	for _, p := range t.sorted() {
		p.unnamed = p.name == ""
		if p.unnamed {
			p.name = cmp.Or(hostName(p.url), hostName(p.external), addressName(p.url))
		}
		name := p.name
		for n := 2; taken[p.name]; n++ {
			p.name = fmt.Sprintf("%s-%d", name, n)
		}
		taken[p.name] = true
	}
}

// nameTop gives headquarters a name that people recognise if its address has none.
func (t *tree) nameTop() {
	p := t.top.places[0]
	taken := slices.ContainsFunc(t.sorted(), func(other *place) bool { return other.name == topName })
	if p.unnamed && p.name == addressName(p.url) && !taken {
		p.name = topName
	}
}

// addressName returns a name for an address without a host name.
func addressName(address string) string {
	_, host, _ := strings.Cut(address, "://")
	return siteName(strings.ReplaceAll(host, ".", "-"))
}

// hostName returns a name for the host of an address: what distinguishes it from others of its organisation. An IP
// address has none.
func hostName(address string) string {
	u, err := url.Parse(address)
	if err != nil || u.Hostname() == "localhost" || net.ParseIP(u.Hostname()) != nil {
		return ""
	}
	labels := strings.Split(u.Hostname(), ".")
	if slices.Contains([]string{"harbor", "registry", "docker", "hub", "images"}, labels[0]) && len(labels) > 2 {
		return siteName(labels[1])
	}
	return siteName(labels[0])
}

func (t *tree) sorted() []*place {
	out := make([]*place, 0, len(t.places))
	for _, p := range t.places {
		out = append(out, p)
	}
	slices.SortFunc(out, func(a, b *place) int { return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.url, b.url)) })
	return out
}

// reach returns the places that get images from one, over however many rules.
func reach(from *place) map[*place]bool {
	seen := map[*place]bool{}
	next := []*place{from}
	for len(next) > 0 {
		p := next[0]
		next = next[1:]
		for _, l := range p.out {
			if !seen[l.to] {
				seen[l.to] = true
				next = append(next, l.to)
			}
		}
	}
	return seen
}

// group puts places that replicate to each other into one group, and chooses headquarters: of the groups to which
// nobody sends, the one from which most places get images.
func (t *tree) group() {
	reached := map[*place]map[*place]bool{}
	for _, p := range t.places {
		reached[p] = reach(p)
	}
	maxReached := -1
	for _, p := range t.sorted() {
		if p.group != nil || len(p.in)+len(p.out) == 0 {
			continue
		}
		g := &group{places: []*place{p}}
		for _, q := range t.sorted() {
			if q != p && reached[p][q] && reached[q][p] {
				g.places = append(g.places, q)
			}
		}
		for _, q := range g.places {
			q.group = g
		}
		t.groups = append(t.groups, g)
	}
	for _, g := range t.groups {
		n := len(reached[g.places[0]])
		if len(g.senders()) == 0 && n > maxReached {
			t.top = g
			maxReached = n
		}
	}
	t.top.top = true
}

// senders returns the groups from which a group gets images.
func (g *group) senders() (out []*group) {
	for _, p := range g.places {
		for _, l := range p.in {
			if l.from.group != g && !slices.Contains(out, l.from.group) {
				out = append(out, l.from.group)
			}
		}
	}
	return out
}

// onlySends reports whether a group that is not headquarters gets no images, so that it has no place in the tree.
func (g *group) onlySends() bool { return !g.top && len(g.senders()) == 0 }

// arrange gives each group its parent: of those from which it gets images, the one that is farthest from headquarters.
func (t *tree) arrange() {
	var depth func(g *group) int
	depth = func(g *group) int {
		if g.top || g.depth > 0 {
			return g.depth
		}
		for _, s := range g.senders() {
			if s.onlySends() {
				s = t.top
			}
			if d := depth(s) + 1; d > g.depth {
				g.parent = s
				g.depth = d
			}
		}
		return g.depth
	}
	for _, g := range t.groups {
		if g.onlySends() {
			t.top.places[0].note("%s sends images and gets none, so it is no site: push these images to headquarters instead", g.places[0].name)
			continue
		}
		depth(g)
		for _, s := range g.senders() {
			if s != g.parent && !s.onlySends() {
				g.places[0].note("it also gets images from %s; a group has one parent, so all come from %s", s.places[0].name, g.parent.places[0].name)
			}
		}
	}
}

// sites returns the places that become sites: headquarters first, and each group before those below it.
func (t *tree) sites() (out []*place) {
	groups := slices.DeleteFunc(slices.Clone(t.groups), func(g *group) bool { return !g.top && g.parent == nil })
	slices.SortStableFunc(groups, func(a, b *group) int { return cmp.Or(cmp.Compare(a.depth, b.depth), cmp.Compare(a.path(), b.path())) })
	for _, g := range groups {
		out = append(out, g.places...)
	}
	return out
}
