package userconf

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"

	"github.com/fanout-io/fanout/internal/files"
)

// Members are the fabric addresses of a group's members.
type Members struct {
	Group     string   `json:"group"`
	Addresses []string `json:"addresses"`
}

// MemberCache has the members that a context has learned. Each context has its own file, so commands never write the
// configuration, and can't undo each other's changes of it. The file may be lost or read-only: the next command
// learns the members again.
type MemberCache struct {
	path    string
	context Context
}

// cachedMembers is the content of the file. It counts only while the context has the same addresses and CA.
type cachedMembers struct {
	Server string `json:"server"`
	CA     string `json:"ca"`
	Members
}

// MembersOf returns the cache of a context in a configuration file.
func MembersOf(config, name string, c Context) *MemberCache {
	return &MemberCache{filepath.Join(filepath.Dir(config), "members", name+".json"), c}
}

// Load returns what was learned, which may be nothing.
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

// Store replaces what was learned, if it can.
func (c *MemberCache) Store(m Members) {
	if old := c.Load(); old.Group == m.Group && slices.Equal(old.Addresses, m.Addresses) {
		return
	}
	if b, err := json.Marshal(cachedMembers{c.context.Server, c.context.TLS.CA, m}); err == nil {
		_ = replaceFile(c.path, append(b, '\n'))
	}
}

// Forget removes what was learned, if it can.
func (c *MemberCache) Forget() {
	_ = os.Remove(c.path)
	_ = os.Remove(filepath.Dir(c.path)) // only if no other context has a file there
}
