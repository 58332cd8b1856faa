// Package known remembers where the other agents are. A configuration file has the addresses of the day on which its
// site joined, but groups grow and replace their machines.
//
// Each member has one Book, and only its tree.Node changes it. The book has three lists:
//
//   - The members of the parent group. The leader gets them from the parent, and passes them to the other members.
//   - The members of the fallback parent, in the same way. That is the parent's own parent, unless the group is
//     attached to a fallback parent now.
//   - The other voters of the site's own group, from raft. A member needs them when it has lost its log.
//
// A new list replaces the old one, so removed members are forgotten. Each list is stored with the configuration under
// which it was learned, and is dropped when a person has changed that.
//
// The book is not in the raft log. It is needed when the group has no leader, as with expired certificates, and when
// the log is lost. An address is only a hint, since each connection checks who answers. So the file is written in
// the background, and a damaged one counts as empty. What a crash loses arrives again with the next connection.
package known

import (
	"bytes"
	"encoding/json"
	"maps"
	"slices"
	"sync"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/wait"
)

// Config is what the configuration file of a site says.
type Config struct {
	Group              string
	Parents, Fallbacks []string // fabric addresses
	Members            []string // the names in raft.members, sorted
}

// Role is what a group above is to this site.
type Role int

// The roles.
const (
	Parent Role = iota
	Fallback
)

// Book has the addresses that one member has learned. It is safe for concurrent use.
type Book struct {
	path    string
	changed wait.Notifier
	saved   []byte // the encoded state that the file stands for; only Save uses it

	mu    sync.Mutex
	state state
}

// state is the content of the file.
type state struct {
	Group             string            `json:"group"`
	Parent            groupAbove        `json:"parent"`
	Fallback          groupAbove        `json:"fallback"`
	ConfiguredMembers []string          `json:"configuredMembers"`
	Members           map[string]string `json:"members,omitempty"` // raft addresses by site
}

type groupAbove struct {
	Configured []string `json:"configured,omitempty"`
	Group      string   `json:"group,omitempty"`
	Members    []string `json:"members,omitempty"`
	// Departed are the last addresses that have left Members. A headquarters that was replaced may return there.
	Departed []string `json:"departed,omitempty"`
	// LeadsTo maps a configured address to the one that the agent behind it advertises.
	LeadsTo map[string]string `json:"leadsTo,omitempty"`
	// Enabled means that the members are used although no address is configured.
	Enabled bool `json:"enabled,omitempty"`
}

// Open reads a book, and keeps what still applies under a configuration.
func Open(path string, cfg Config) *Book {
	var loaded state
	data, err := files.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(data, &loaded)
	}
	if err != nil || loaded.Group != cfg.Group {
		loaded = state{Group: cfg.Group}
	}
	if !slices.Equal(loaded.Parent.Configured, cfg.Parents) {
		// After a takeover, a person may name the new headquarters. The old one must still be told if it returns.
		departed := slices.Concat(loaded.Parent.Configured, loaded.Parent.Departed)
		loaded.Parent = groupAbove{Configured: cfg.Parents, Departed: departed[:min(len(departed), maxDeparted)]}
	}
	if !slices.Equal(loaded.Fallback.Configured, cfg.Fallbacks) {
		loaded.Fallback = groupAbove{Configured: cfg.Fallbacks}
	}
	if !slices.Equal(loaded.ConfiguredMembers, cfg.Members) {
		loaded.ConfiguredMembers = cfg.Members
		loaded.Members = nil
	}
	return &Book{path: path, changed: wait.NewNotifier(), state: loaded, saved: loaded.encode()}
}

func (s *state) encode() []byte {
	data, _ := json.Marshal(s) // it has only strings
	return data
}

// Path returns the name of the book's file.
func (b *Book) Path() string { return b.path }

// Changed returns a channel that receives when Save may have something to write.
func (b *Book) Changed() <-chan struct{} { return b.changed }

// Save writes the file if the book has changed. Only one goroutine may call it.
func (b *Book) Save() error {
	b.mu.Lock()
	data := b.state.encode()
	b.mu.Unlock()
	if bytes.Equal(data, b.saved) {
		return nil
	}
	if err := atomicfile.Replace(b.path, data, 0o600); err != nil {
		return err
	}
	b.saved = data
	return nil
}

func (s *state) above(role Role) *groupAbove {
	if role == Fallback {
		return &s.Fallback
	}
	return &s.Parent
}

// Learn replaces the members of a group above. An empty list changes nothing, since its sender does not know them.
func (b *Book) Learn(role Role, group string, addrs []string) {
	if len(addrs) == 0 {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	above := b.state.above(role)
	if above.Group == group && slices.Equal(above.Members, addrs) {
		return
	}
	b.changed.Set()
	departed := slices.DeleteFunc(slices.Concat(above.Members, above.Departed), func(addr string) bool { return slices.Contains(addrs, addr) })
	above.Group = group
	above.Members = addrs
	above.Departed = departed[:min(len(departed), maxDeparted)]
	for _, addr := range addrs {
		if above.LeadsTo[addr] == "" {
			above.noteRoute(addr, addr)
		}
	}
}

// maxDeparted bounds the addresses that Departed returns.
const maxDeparted = 8

// Departed returns the addresses of former members of the parent group, as this site dials them.
func (b *Book) Departed() (addrs []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, addr := range b.state.Parent.Departed {
		addrs = append(addrs, b.state.Parent.routeTo(addr))
	}
	return addrs
}

// NoteRoute records which address the agent advertises that has answered at addr. If addr is configured, it stands for
// that member from now on: a person has chosen this route, and the site does not bypass it.
func (b *Book) NoteRoute(addr, advertised string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.state.Parent.noteRoute(addr, advertised)
	b.state.Fallback.noteRoute(addr, advertised)
	b.changed.Set()
}

func (g *groupAbove) noteRoute(addr, advertised string) {
	if advertised == "" || !slices.Contains(g.Configured, addr) {
		return
	}
	if g.LeadsTo == nil {
		g.LeadsTo = map[string]string{}
	}
	g.LeadsTo[addr] = advertised
}

// routeTo returns the address that this site dials for a member.
func (g *groupAbove) routeTo(advertised string) string {
	for _, addr := range g.Configured {
		if g.LeadsTo[addr] == advertised {
			return addr
		}
	}
	return advertised
}

// Addresses says where a site looks for a group above it. The slices are read only.
type Addresses struct {
	// Configured are those in the site's file. Learned are those of the other members; none if none is configured,
	// except after EnableFallback.
	Configured, Learned []string
	// Former are the configured addresses of members that have left the group, or have moved.
	Former []string
	// Group is the path of the group whose members were learned.
	Group string
	// Advertised has all its members as they were named, and Routes has them as this site dials them.
	Advertised, Routes []string
}

// Addresses returns those of the parent, or of the fallback parent.
func (b *Book) Addresses(role Role) Addresses {
	b.mu.Lock()
	defer b.mu.Unlock()
	above := b.state.above(role)
	out := Addresses{Configured: above.Configured, Group: above.Group, Advertised: above.Members}
	for _, member := range above.Members {
		addr := above.routeTo(member)
		out.Routes = append(out.Routes, addr)
		if (len(above.Configured) > 0 || above.Enabled) && !slices.Contains(above.Configured, addr) {
			out.Learned = append(out.Learned, addr)
		}
	}
	for _, addr := range above.Configured {
		wasMember := above.LeadsTo[addr] != "" && len(above.Members) > 0
		isMember := slices.Contains(above.Members, above.LeadsTo[addr]) || slices.Contains(above.Members, addr)
		if wasMember && !isMember {
			out.Former = append(out.Former, addr)
		}
	}
	return out
}

// Above has the addresses of both groups that a site may ask.
type Above struct {
	Parent, Fallback Addresses
	// InUse are the addresses of members that are up, according to the parent to which the group is attached now.
	InUse []string
}

// Above returns the addresses of both groups. The book does not know which are in use.
func (b *Book) Above() Above {
	return Above{Parent: b.Addresses(Parent), Fallback: b.Addresses(Fallback)}
}

// Configured returns the configured addresses, those of the parent first.
func (a Above) Configured() []string {
	return slices.Concat(a.Parent.Configured, a.Fallback.Configured)
}

// Learned returns the learned addresses, those of the parent first.
func (a Above) Learned() []string { return slices.Concat(a.Parent.Learned, a.Fallback.Learned) }

// InOrder returns all addresses in the order in which to ask them: first those in use, and then the others. In both
// parts, the configured ones come first.
func (a Above) InOrder() []string {
	var inUse, others []string
	for _, addr := range slices.Concat(a.Configured(), a.Learned()) {
		if slices.Contains(a.InUse, addr) {
			inUse = append(inUse, addr)
		} else {
			others = append(others, addr)
		}
	}
	return append(inUse, others...)
}

// EnableFallback sets whether the members of the fallback parent are used although none is configured.
func (b *Book) EnableFallback(on bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.state.Fallback.Enabled = on
	b.changed.Set()
}

// SetMembers replaces the raft addresses of the other voters of the site's own group, by site.
func (b *Book) SetMembers(members map[string]string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !maps.Equal(b.state.Members, members) {
		b.state.Members = maps.Clone(members)
		b.changed.Set()
	}
}

// Members returns what SetMembers has stored. It is read only.
func (b *Book) Members() map[string]string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.state.Members
}
