package desired

import (
	"fmt"
	"hash/fnv"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/config"
)

// This file determines which members of a group share a storage: they use the same registry, or registries
// with the same storage behind them.
//
// This site learns about sharing in two ways:
//
//   - Each member announces the name of its storage in the catalog (Member.Shared), and equal names mean a shared
//     storage. A name consists of a word and, optionally, the member's Layout, as in "nfs1, own 3fa2c901".
//   - This site probes other members, which tests whether they really see the same storage.

// layoutSeparator separates the two parts of the name that StorageName returns.
const layoutSeparator = ", own "

// Sharing describes which members share the storage of this site. Package sharing determines it with probes.
type Sharing struct {
	// Name is the StorageName of this site. Members that have announced the same name share the storage. It is
	// empty if the site has no name for a shared storage.
	Name string
	// Probed records, for each member that was probed, whether it shares the storage. It takes precedence over
	// the announced names, because it is newer.
	Probed map[string]bool
}

// SetSharing replaces the information about the members that share this site's storage.
func (v *View) SetSharing(s Sharing) { v.sharing.Store(&s) }

// currentSharing returns the value from SetSharing. Before the first call of SetSharing, it derives the value
// from the configuration.
func (v *View) currentSharing() Sharing {
	if s := v.sharing.Load(); s != nil {
		return *s
	}
	return Sharing{Name: StorageName(v.config, v.config.Registry.Shared)}
}

// IsStorageShared reports whether other members of the group may change this site's storage.
func (v *View) IsStorageShared() bool {
	return v.currentSharing().Name != "" || len(v.SharingMembers()) > 0
}

// SharesWith reports whether another site of this group uses the same storage as this site.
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

// Storage returns an identifier for the storage of a site's registry. Sites that share a storage get the same
// identifier.
func (v *View) Storage(site string) string {
	name := v.Catalog().Member(site).GetShared()
	ownName := v.currentSharing().Name

	if site == v.config.Site || v.SharesWith(site) {
		// The site uses this site's storage, so it gets this site's identifier.
		return storageID(v.config.Site, ownName)
	}
	if name == ownName {
		// The member does not share this site's storage, so it must not get this site's identifier. It can have
		// the same name nevertheless, because a probe takes precedence over the names.
		const noName = ""
		return storageID(site, noName)
	}
	return storageID(site, name)
}

// storageID returns the identifier of a site's storage. name is the name of a shared storage, or empty.
func storageID(site, name string) string {
	if name != "" {
		return "shared " + name
	}
	return "site " + site
}

// ProbablySharesWith guesses whether a member shares this site's storage, if the member has announced no name
// and could not be probed. The guess is true if one of the SharingMembers has the same registry addresses. A
// member can't be probed if it is down, has an older version, or has no account yet.
//
// Equal addresses are no proof, so the result is used only to keep commands from waiting for that member.
func (v *View) ProbablySharesWith(site string) bool {
	snap := v.Catalog()
	m := snap.Member(site)
	_, probed := v.currentSharing().Probed[site]
	isSharingKnown := probed || m.GetShared() != "" || site == v.config.Site
	if isSharingKnown || len(m.GetRegistryUrls()) == 0 {
		return false
	}

	return slices.ContainsFunc(v.SharingMembers(), func(other string) bool {
		return slices.Equal(snap.Member(other).GetRegistryUrls(), m.GetRegistryUrls())
	})
}

// SharesDifferently reports whether another member uses the same storage, but with a different Layout.
func (v *View) SharesDifferently() bool {
	own := v.currentSharing().Name
	if own == "" {
		return false
	}

	for _, m := range v.Catalog().Members() {
		sameStorage := StorageWord(m.GetShared()) == StorageWord(own)
		otherLayout := m.GetShared() != own
		if m.GetSite() != v.config.Site && sameStorage && otherLayout {
			return true
		}
	}
	return false
}

// Layout returns a checksum of the configuration keys registry.names and subscribe.platforms, which determine
// how a site stores images. It is empty if neither key is set.
//
// Members with different layouts do not count as sharing a storage. One of them would not find the images that
// the other stores, or would find only a part of them.
func Layout(c *config.Config) string {
	if c.Registry.Names == "" && len(c.Subscribe.Platforms) == 0 {
		return ""
	}
	h := fnv.New32a()
	_, _ = fmt.Fprintf(h, "%s%q", c.Registry.Names, c.Subscribe.Platforms)
	return fmt.Sprintf("%08x", h.Sum32())
}

// StorageName returns the name of a site's storage that the site announces to the other members. It consists
// of word, such as the value of registry.shared, and the Layout if there is one. It is empty if word is empty.
func StorageName(c *config.Config, word string) string {
	if word == "" || Layout(c) == "" {
		return word
	}
	return word + layoutSeparator + Layout(c)
}

// StorageWord returns the word from which StorageName has built a name, without the Layout.
func StorageWord(name string) string {
	word, _, _ := strings.Cut(name, layoutSeparator)
	return word
}

// OtherRegistries returns the members that have a registry which does not share this site's storage.
func (v *View) OtherRegistries() (sites []string) {
	for _, m := range v.Catalog().Members() {
		if hasKnownRegistry(m) && v.Storage(m.GetSite()) != v.Storage(v.config.Site) {
			sites = append(sites, m.GetSite())
		}
	}
	return sites
}

// hasKnownRegistry reports whether a member is known to have a registry.
func hasKnownRegistry(m *catalogv1.Member) bool {
	hasRun := m.GetIncarnation() != "" // The incarnation is the ID of the member's data directory.
	isWitness := m.GetRegistryType() == "none"
	return hasRun && !isWitness
}

// Registries returns the distinct registries of this group. Each element lists the members that use one
// registry. It leaves out witnesses, and members that were added but have never run, because their registry is
// unknown.
func (v *View) Registries() (registries [][]string) {
	index := map[string]int{} // maps a storage to its position in registries
	for _, m := range v.Catalog().Members() {
		if !hasKnownRegistry(m) {
			continue
		}

		storage := v.Storage(m.GetSite())
		if i, known := index[storage]; known {
			registries[i] = append(registries[i], m.GetSite())
		} else {
			index[storage] = len(registries)
			registries = append(registries, []string{m.GetSite()})
		}
	}
	return registries
}

// HasOtherMaster reports whether this site belongs to a headquarters that also has another, separate registry.
func (v *View) HasOtherMaster() bool { return v.config.Headquarters() && len(v.OtherRegistries()) > 0 }
