// Package known remembers the addresses of other agents. A site's configuration file has the addresses from the day
// on which the site joined, but groups grow and replace their machines.
//
// Each member of a group has one address book, of type Book, and only its tree.Node changes it. The book has three
// lists:
//
//   - The members of the parent group. The leader gets them from the parent, and passes them to the other members.
//   - The members of the fallback parent, which is the group higher up that is used while the parent is down. They
//     are learned in the same way. The list describes the fallback parent in use, or else the parent's own parent.
//   - The other voters of the site's own group, from raft. A member needs them when it has lost its log.
//
// A new list replaces the old one, so removed members are forgotten. Each list is stored with the configuration
// under which it was learned, and is dropped when a person changes that configuration.
//
// The book is not in the raft log, because it is needed when the log is lost, and when the group has no leader, for
// example because its certificates have expired. An address is only a hint, since each connection verifies the
// identity of its peer. So the file is written in the background, and a damaged file counts as empty. Addresses that
// are lost in a crash are learned again with the next connection.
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

// Config is the part of a site's configuration file that the book depends on.
type Config struct {
	Group              string   // the path of the site's own group
	Parents, Fallbacks []string // the fabric addresses of the parent, and of the fallback parent
	Members            []string // the names in raft.members, sorted
}

// Role selects one of the two groups above a site to which the site may connect.
type Role int

// These are the roles of a group above.
const (
	Parent   Role = iota // the parent of the site's group
	Fallback             // the group higher up that is used while the parent is down
)

// Book holds the addresses that one member has learned. It is safe for concurrent use.
type Book struct {
	path    string
	changed wait.Notifier
	// saved is the encoded state as it was last loaded or written. Only Save uses it, so it needs no lock.
	saved []byte

	mu    sync.Mutex
	state state
}

// state is the content of the book's file.
type state struct {
	Group    string     `json:"group"` // the path of the site's own group
	Parent   groupAbove `json:"parent"`
	Fallback groupAbove `json:"fallback"`
	// ConfiguredMembers is the value of Config.Members under which Members was learned.
	ConfiguredMembers []string `json:"configuredMembers"`
	// Members has the raft addresses of the other voters, by site.
	Members map[string]string `json:"members,omitempty"`
}

// groupAbove holds the addresses of the parent, or of the fallback parent.
//
// A member can have two addresses: the one that it advertises, and a configured one that leads to it. For
// example, a site is configured with gateway:7443, and the agent that answers there advertises 10.0.0.5:7443.
// The route to that member, which is the address that the site dials, is then gateway:7443. The route to any
// other member is its advertised address.
type groupAbove struct {
	// Configured has the addresses from the configuration file, under which the other fields were learned.
	Configured []string `json:"configured,omitempty"`
	// Group is the path of the group.
	Group string `json:"group,omitempty"`
	// Members has the addresses that the group's members advertise.
	Members []string `json:"members,omitempty"`
	// Departed has the addresses of former members, the most recent first, and the addresses of an earlier
	// configuration. They are kept because a headquarters that was replaced may come back at one of them.
	Departed []string `json:"departed,omitempty"`
	// LeadsTo maps a configured address, which may belong to a gateway, to the address that the agent behind
	// it advertises.
	LeadsTo map[string]string `json:"leadsTo,omitempty"`
	// Enabled is true if the site dials the learned members even though no address is configured. Only the
	// fallback parent has it, from EnableFallback.
	Enabled bool `json:"enabled,omitempty"`
}

// Open loads the book from the file at path, and drops the lists that were learned under another configuration
// than cfg. A missing or damaged file gives an empty book.
func Open(path string, cfg Config) *Book {
	loaded, err := readState(path)
	if err != nil || loaded.Group != cfg.Group {
		loaded = state{Group: cfg.Group}
	}

	if !slices.Equal(loaded.Parent.Configured, cfg.Parents) {
		// A person may configure a standby that has become headquarters as the new parent. The old addresses
		// are kept, because the old headquarters must be notified if it comes back.
		departed := slices.Concat(loaded.Parent.Configured, loaded.Parent.Departed)
		loaded.Parent = groupAbove{
			Configured: cfg.Parents,
			Departed:   departed[:min(len(departed), maxDeparted)],
		}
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

func readState(path string) (state, error) {
	data, err := files.ReadFile(path)
	if err != nil {
		return state{}, err
	}
	var s state
	err = json.Unmarshal(data, &s)
	return s, err
}

func (s *state) encode() []byte {
	data, _ := json.Marshal(s) // This can't fail: the state has only strings and booleans.
	return data
}

// Path returns the name of the book's file.
func (b *Book) Path() string { return b.path }

// Changed returns a channel that receives a value when the book may have changed, so that Save should be
// called.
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

// above returns the addresses of the group with the given role.
func (s *state) above(role Role) *groupAbove {
	if role == Fallback {
		return &s.Fallback
	}
	return &s.Parent
}

// Learn replaces the addresses of the members of a group above. group is the path of that group. An empty list
// changes nothing, since it means only that its sender does not know the members.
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
	above.Group = group
	above.replaceMembers(addrs)
}

// replaceMembers sets the advertised addresses of the group's members. The earlier addresses that are not among
// them count as departed.
func (g *groupAbove) replaceMembers(addrs []string) {
	isMember := func(addr string) bool { return slices.Contains(addrs, addr) }
	departed := slices.DeleteFunc(slices.Concat(g.Members, g.Departed), isMember)
	g.Members = addrs
	g.Departed = departed[:min(len(departed), maxDeparted)]

	// A configured address that a member advertises leads to that member, unless it is known to lead elsewhere.
	for _, configured := range g.Configured {
		if isMember(configured) && g.LeadsTo[configured] == "" {
			g.noteRoute(configured, configured)
		}
	}
}

// maxDeparted is the maximum number of addresses of former members that the book keeps.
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

// NoteRoute records that a dial of addr has reached a member. advertised is the address that this member gives
// for itself. If addr is a configured address, the site dials addr for that member from now on, because a person
// has chosen this route.
func (b *Book) NoteRoute(addr, advertised string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.state.Parent.noteRoute(addr, advertised)
	b.state.Fallback.noteRoute(addr, advertised)
	b.changed.Set()
}

// noteRoute implements Book.NoteRoute for one group. It ignores an address that is not configured for that
// group.
func (g *groupAbove) noteRoute(addr, advertised string) {
	if advertised == "" || !slices.Contains(g.Configured, addr) {
		return
	}
	if g.LeadsTo == nil {
		g.LeadsTo = map[string]string{}
	}
	g.LeadsTo[addr] = advertised
}

// routeTo returns the address that this site dials for a member. That is the configured address that leads to
// the member if there is one, and otherwise the advertised address.
func (g *groupAbove) routeTo(advertised string) string {
	for _, addr := range g.Configured {
		if g.LeadsTo[addr] == advertised {
			return addr
		}
	}
	return advertised
}

// Addresses lists the addresses at which a site can reach a group above it. Callers must not modify the
// slices.
type Addresses struct {
	// Configured has the addresses from the site's configuration file.
	Configured []string
	// Learned has the addresses of the members to which no configured address leads. It is empty if no address is
	// configured, unless EnableFallback has enabled the group.
	Learned []string
	// Former is the part of Configured that led to members which have since left the group, or have moved.
	Former []string

	// Group is the path of the group whose members were learned.
	Group string
	// Advertised has the addresses of all members as they advertise them.
	Advertised []string
	// Routes has the addresses of all members as this site dials them: a configured address that leads to the
	// member, or else the advertised one.
	Routes []string
}

// Addresses returns the addresses of the parent, or of the fallback parent.
func (b *Book) Addresses(role Role) Addresses {
	b.mu.Lock()
	defer b.mu.Unlock()

	above := b.state.above(role)
	out := Addresses{Configured: above.Configured, Group: above.Group, Advertised: above.Members}

	usesLearned := len(above.Configured) > 0 || above.Enabled
	for _, member := range above.Members {
		addr := above.routeTo(member)
		out.Routes = append(out.Routes, addr)
		if usesLearned && !slices.Contains(above.Configured, addr) {
			out.Learned = append(out.Learned, addr)
		}
	}

	for _, addr := range above.Configured {
		if above.ledToFormerMember(addr) {
			out.Former = append(out.Former, addr)
		}
	}
	return out
}

// ledToFormerMember reports whether a configured address once led to a member that is no longer listed.
func (g *groupAbove) ledToFormerMember(configured string) bool {
	advertised := g.LeadsTo[configured]
	switch {
	case advertised == "":
		return false // The address is not known to have led to any member.
	case len(g.Members) == 0:
		return false // The members were not learned yet.
	case slices.Contains(g.Members, configured):
		return false // A current member advertises this very address.
	}
	return !slices.Contains(g.Members, advertised)
}

// Above has the addresses of both groups to which a site may connect.
type Above struct {
	Parent, Fallback Addresses
	// InUse has the addresses of the members that are up, according to the parent to which the group is
	// currently attached.
	InUse []string
}

// Above returns the addresses of the parent and of the fallback parent. It leaves InUse empty, because the
// book does not have that information.
func (b *Book) Above() Above {
	return Above{Parent: b.Addresses(Parent), Fallback: b.Addresses(Fallback)}
}

// Configured returns the configured addresses, beginning with the parent's.
func (a Above) Configured() []string {
	return slices.Concat(a.Parent.Configured, a.Fallback.Configured)
}

// Learned returns the learned addresses, beginning with the parent's.
func (a Above) Learned() []string { return slices.Concat(a.Parent.Learned, a.Fallback.Learned) }

// InOrder returns all addresses in the order in which to try them: first the addresses in InUse, and then the
// others. Within both parts, the configured addresses come first.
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

// EnableFallback sets whether the learned members of the fallback parent are used even though no address of a
// fallback parent is configured.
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

// Members returns the addresses that SetMembers has stored. Callers must not modify the map.
func (b *Book) Members() map[string]string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.state.Members
}
