package userconf

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"

	"github.com/fanout-io/fanout/internal/files"
)

// Members contains the addresses of a group's members.
type Members struct {
	Group     string   `json:"group"`
	Addresses []string `json:"addresses"`
}

// MemberCache stores the members that fanoutctl has discovered through one context. Each context has its own
// cache file, because concurrent commands could undo each other's changes in the shared configuration file. A
// lost or read-only cache file does no harm: the next command discovers the members again.
type MemberCache struct {
	path    string
	context Context
}

// cachedMembers is the content of a cache file. It is valid only while the context still has the same Server
// and CA.
type cachedMembers struct {
	Server string `json:"server"`
	CA     string `json:"ca"`
	Members
}

// MembersOf returns the cache for the context c, which has the given name in the configuration file config.
func MembersOf(config, name string, c Context) *MemberCache {
	path := filepath.Join(filepath.Dir(config), "members", name+".json")
	return &MemberCache{path: path, context: c}
}

// Load returns the cached members. It returns the zero value if the cache is missing, unreadable or out of
// date.
func (c *MemberCache) Load() Members {
	var cached cachedMembers
	b, err := files.ReadFile(c.path)
	if err != nil || json.Unmarshal(b, &cached) != nil {
		return Members{}
	}
	if cached.Server != c.context.Server || cached.CA != c.context.TLS.CA {
		return Members{}
	}
	return cached.Members
}

// Store replaces the cached members. It ignores errors.
func (c *MemberCache) Store(m Members) {
	if old := c.Load(); old.Group == m.Group && slices.Equal(old.Addresses, m.Addresses) {
		return
	}

	cached := cachedMembers{Server: c.context.Server, CA: c.context.TLS.CA, Members: m}
	if b, err := json.Marshal(cached); err == nil {
		_ = replaceFile(c.path, append(b, '\n'))
	}
}

// Forget removes the cache file. It ignores errors.
func (c *MemberCache) Forget() {
	_ = os.Remove(c.path)
	_ = os.Remove(filepath.Dir(c.path)) // succeeds only if no other context has a file there
}
