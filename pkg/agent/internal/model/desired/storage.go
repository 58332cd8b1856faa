package desired

import (
	"fmt"
	"hash/fnv"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/pkg/config"
)

// layoutSeparator separates the two parts of a StorageName.
const layoutSeparator = ", own "

// Sharing is what a site knows of the members that use its registry, or the same storage. Package sharing finds it out.
type Sharing struct {
	// Name is the StorageName of this site. Members with the same name in the catalog share with it.
	Name string
	// Probed says of some members whether they share. It is newer than their names.
	Probed map[string]bool
}

// SetSharing replaces what this site knows of the members that share its storage.
func (v *View) SetSharing(s Sharing) { v.sharing.Store(&s) }

func (v *View) currentSharing() Sharing {
	if s := v.sharing.Load(); s != nil {
		return *s
	}
	return Sharing{Name: StorageName(v.config, v.config.Registry.Shared)}
}

// Shared reports whether other members of the group may change this site's storage.
func (v *View) Shared() bool { return v.currentSharing().Name != "" || len(v.SharingMembers()) > 0 }

// SharesWith reports whether another site of this group has its registry over the same storage.
func (v *View) SharesWith(site string) bool {
	s := v.currentSharing()
	if shares, probed := s.Probed[site]; probed {
		return shares
	}
	return s.Name != "" && site != v.config.Site && v.Catalog().Member(site).GetShared() == s.Name
}

// SharingMembers returns the other members that share this site's storage.
func (v *View) SharingMembers() (sites []string) {
	for _, m := range v.Catalog().Members() {
		if v.SharesWith(m.GetSite()) {
			sites = append(sites, m.GetSite())
		}
	}
	return sites
}

// Storage returns a name for the storage of a site's registry. Sites that share a storage have the same.
func (v *View) Storage(site string) string {
	name := v.Catalog().Member(site).GetShared()
	own := v.currentSharing().Name
	switch {
	case site == v.config.Site || v.SharesWith(site):
		site = v.config.Site
		name = own
	case name == own: // a probe has refuted that name, and the member has not announced another one yet
		name = ""
	}
	if name != "" {
		return "shared " + name
	}
	return "site " + site
}

// ProbablySharesWith reports whether a member that could not be asked has the same address for its registry as one that
// shares this site's. It is down or older, or has no account yet. That is no proof, so it only keeps commands from
// waiting for that member.
func (v *View) ProbablySharesWith(site string) bool {
	snap := v.Catalog()
	m := snap.Member(site)
	_, probed := v.currentSharing().Probed[site]
	known := probed || m.GetShared() != "" || site == v.config.Site
	if known || len(m.GetRegistryUrls()) == 0 {
		return false
	}
	return slices.ContainsFunc(v.SharingMembers(), func(other string) bool {
		return slices.Equal(snap.Member(other).GetRegistryUrls(), m.GetRegistryUrls())
	})
}

// SharesDifferently reports whether another member uses the same storage with another Layout.
func (v *View) SharesDifferently() bool {
	own := v.currentSharing().Name
	if own == "" {
		return false
	}
	for _, m := range v.Catalog().Members() {
		sameStorage := StorageWord(m.GetShared()) == StorageWord(own)
		if m.GetSite() != v.config.Site && sameStorage && m.GetShared() != own {
			return true
		}
	}
	return false
}

// Layout returns a checksum of registry.names and subscribe.platforms; it is empty if neither is set. Members with
// different layouts do not share: one would not find what the other puts, or would miss a part of it.
func Layout(c *config.Config) string {
	if c.Registry.Names == "" && len(c.Subscribe.Platforms) == 0 {
		return ""
	}
	h := fnv.New32a()
	_, _ = fmt.Fprintf(h, "%s%q", c.Registry.Names, c.Subscribe.Platforms)
	return fmt.Sprintf("%08x", h.Sum32())
}

// StorageName returns the name of a site's storage as other members see it: a word, such as registry.shared, and the Layout.
func StorageName(c *config.Config, word string) string {
	if word == "" || Layout(c) == "" {
		return word
	}
	return word + layoutSeparator + Layout(c)
}

// StorageWord returns a StorageName without its Layout.
func StorageWord(name string) string {
	word, _, _ := strings.Cut(name, layoutSeparator)
	return word
}

// OtherRegistries returns the members that have another registry than this one's.
func (v *View) OtherRegistries() (sites []string) {
	for _, m := range v.Catalog().Members() {
		hasRegistry := m.GetIncarnation() != "" && m.GetRegistryType() != "none"
		if hasRegistry && v.Storage(m.GetSite()) != v.Storage(v.config.Site) {
			sites = append(sites, m.GetSite())
		}
	}
	return sites
}

// Registries returns the registries of this group, each as the members that use it. A member that was
// added and has never run has no known registry.
func (v *View) Registries() (registries [][]string) {
	index := map[string]int{} // by storage
	for _, m := range v.Catalog().Members() {
		if m.GetIncarnation() == "" || m.GetRegistryType() == "none" {
			continue
		}
		storage := v.Storage(m.GetSite())
		if _, known := index[storage]; !known {
			index[storage] = len(registries)
			registries = append(registries, nil)
		}
		registries[index[storage]] = append(registries[index[storage]], m.GetSite())
	}
	return registries
}

// HasOtherMaster reports whether this site is at headquarters, and that has another registry.
func (v *View) HasOtherMaster() bool { return v.config.Headquarters() && len(v.OtherRegistries()) > 0 }
