package desired

import (
	"fmt"
	"hash/fnv"
	"strings"

	"github.com/fanout-io/fanout/pkg/config"
)

// SharesWith reports whether another site of this group has its registry over the same storage.
func (v *View) SharesWith(site string) bool {
	return v.config.Registry.Shared != "" && site != v.config.Site &&
		v.Catalog().Member(site).GetShared() == SharedStorage(v.config)
}

// Storage returns a name for the storage of a site's registry. Sites that share a storage have the same.
func (v *View) Storage(site string) string {
	shared := v.Catalog().Member(site).GetShared()
	if site == v.config.Site {
		shared = SharedStorage(v.config)
	}
	if shared != "" {
		return "shared " + shared
	}
	return "site " + site
}

// SharedStorage returns registry.shared as other members see it. Members with other registry.names or
// subscribe.platforms get another value, so they do not share: they would not find what this one puts, or
// would miss a part of it.
func SharedStorage(c *config.Config) string {
	r, wants := c.Registry, c.Subscribe.Platforms
	if r.Shared == "" || r.Names == "" && len(wants) == 0 {
		return r.Shared
	}
	h := fnv.New32a()
	_, _ = fmt.Fprintf(h, "%s%q", r.Names, wants)
	return fmt.Sprintf("%s, own %08x", r.Shared, h.Sum32())
}

// SharesDifferently reports whether another member has the same registry.shared with other registry.names or
// subscribe.platforms.
func (v *View) SharesDifferently() bool {
	r := v.config.Registry
	if r.Shared == "" {
		return false
	}
	for _, m := range v.Catalog().Members() {
		word, _, _ := strings.Cut(m.GetShared(), ", own ")
		if m.GetSite() != v.config.Site && word == r.Shared && m.GetShared() != SharedStorage(v.config) {
			return true
		}
	}
	return false
}
