package rules

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// maxSiteNameLength is the length at which siteName cuts a name.
const maxSiteNameLength = 60

var invalidNameChars = regexp.MustCompile(`[^a-z0-9._-]+`)

// siteName converts name into a valid name of a site. The result is empty if name has no usable character.
func siteName(name string) string {
	name = invalidNameChars.ReplaceAllString(strings.ToLower(name), "-")
	return strings.Trim(name[:min(len(name), maxSiteNameLength)], "._-")
}

// namePlaces names the places (the registries) that got no name from a rule. It prefers the name under which
// some Harbor lists the registry, and otherwise derives a name from the address. It also makes all names
// unique.
func (t *tree) namePlaces(harbors []Harbor) {
	for _, h := range harbors {
		for _, r := range h.Registries {
			address, err := t.address(r)
			if err != nil {
				continue
			}
			if p := t.places[address]; p != nil && p.name == "" {
				p.name = siteName(r.Name)
			}
		}
	}

	taken := map[string]bool{}
	for _, p := range t.sortedPlaces() {
		p.hasDerivedName = p.name == ""
		if p.hasDerivedName {
			p.name = cmp.Or(hostName(p.url), hostName(p.externalURL), addressName(p.url))
		}
		p.name = uniqueName(p.name, taken)
		taken[p.name] = true
	}
}

// uniqueName returns the first of "name", "name-2", "name-3" and so on that is not taken.
func uniqueName(name string, taken map[string]bool) string {
	unique := name
	for n := 2; taken[unique]; n++ {
		unique = fmt.Sprintf("%s-%d", name, n)
	}
	return unique
}

// nameHeadquarters renames the first place of headquarters to "hq" if its name comes from addressName, such as
// "10-0-0-1". People would not recognize such a name. It does nothing if another place is named "hq".
func (t *tree) nameHeadquarters() {
	p := t.headquarters.places[0]
	taken := slices.ContainsFunc(t.sortedPlaces(), func(other *place) bool { return other.name == headquartersName })
	if p.hasDerivedName && p.name == addressName(p.url) && !taken {
		p.name = headquartersName
	}
}

// addressName returns a site name for an address without a useful host name, such as an IP address.
func addressName(address string) string {
	_, host, _ := strings.Cut(address, "://")
	return siteName(strings.ReplaceAll(host, ".", "-"))
}

// hostName returns a site name for the host of an address. That is the first label of the host, or the second
// if the first is a generic word: harbor.beijing.example.com gives "beijing". It returns "" for an IP address
// and for localhost.
func hostName(address string) string {
	u, err := url.Parse(address)
	if err != nil || u.Hostname() == "localhost" || net.ParseIP(u.Hostname()) != nil {
		return ""
	}

	labels := strings.Split(u.Hostname(), ".")
	// A generic first label is skipped, unless only the domain would be left, as in harbor.example.
	if slices.Contains([]string{"harbor", "registry", "docker", "hub", "images"}, labels[0]) && len(labels) > 2 {
		return siteName(labels[1])
	}
	return siteName(labels[0])
}
