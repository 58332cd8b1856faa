package tree

import (
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/transport/known"
	"github.com/fanout-io/fanout/pkg/tree/internal/health"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Peer is an agent from which content may be fetched.
type Peer struct {
	Site string
	// Addr is the agent's fabric address.
	Addr string
}

// Roster describes the members of a group, their roles, and the group's link to its parent. The leader computes
// it and sends it to the other members.
type Roster struct {
	// Root is the site of the leader, and RootAddr is its fabric address. They are empty if there is no leader.
	Root, RootAddr string
	// Carrier is the site that fetches content over the link to the parent. It is empty if no site can do that.
	Carrier string
	// Members are the other members that are connected to the leader and have a registry. The members whose
	// registry works come first. In a group without any registry, it has the witnesses instead.
	Members []Peer
	// Sharing are the members, including this one, whose working registries use the same storage as this
	// member's registry. The carrier comes first, and the others are ordered by name. It is empty if this site
	// does not share its storage.
	Sharing []Peer

	// Parents are the members of the parent group from which content can be fetched, with the addresses at which
	// this group reaches them. The members whose registry works come first.
	Parents []Peer
	// Parent is the group to which this group is attached. It is empty while the group is detached.
	Parent string
	// Head is the newest known revision of headquarters' catalog.
	Head uint64
	// CutOff names a group that is not attached to a parent, so that no changes arrive from headquarters. That
	// is this group or a group above it. It is nil if no such group is known.
	CutOff *treev1.CutOff
	// Unpublished describes the pushes that the registries of headquarters have and the catalog does not, as
	// far as they are known. It covers the repositories that this group gets. The caller must not modify it.
	Unpublished *treev1.Unpublished

	// Split describes how the catalogs of the members differ, if no majority agrees on the correct one. It is
	// empty if no such difference is known.
	Split string
	// Cloned names two agents that claim to be the same member of this group. It is empty if no such agents are
	// known.
	Cloned string
	// Senders are the sites that are sending content to the group's children now, and so share the bandwidth
	// budget.
	Senders []string
	// IsRoot and IsCarrier report whether this site is the leader and the carrier.
	IsRoot, IsCarrier bool
}

// Roster returns the group's roster. While there is no leader, it is based on the roster that the last leader
// has sent.
func (n *Node) Roster() Roster {
	current := n.currentRoster()
	r := Roster{
		Carrier:     current.GetCarrier(),
		Parents:     peersExcept(current.GetParents(), "" /* except */),
		Members:     peersExcept(current.GetMembers(), n.cfg.Site),
		Parent:      current.GetParent(),
		Head:        max(current.GetHead(), n.Catalog().Position().GetRevision()),
		IsRoot:      n.IsRoot(),
		CutOff:      current.GetCutOff(),
		Unpublished: current.GetUnpublished(),
		Split:       current.GetSplit(),
		Cloned:      current.GetCloned(),
	}

	r.Root, _ = n.leaderSite()
	r.RootAddr = n.leaderAddr()
	r.IsCarrier = r.Carrier == n.cfg.Site
	r.Sharing = sharingPeers(current, n.storage().name)
	r.Senders = current.GetSenders()
	return r
}

// currentRoster returns the roster that this leader sends to its members. At any other member, it returns the
// last received roster, which may be nil.
func (n *Node) currentRoster() *treev1.Roster {
	if l := n.leadership.Load(); l != nil {
		return l.roster.Load()
	}
	return n.lastRoster.Load()
}

// sharedStorage is what a member announces about the storage that its registry shares with others.
type sharedStorage struct {
	// name is empty if the registry has its own storage, or if isUnknown is true.
	name      string
	isUnknown bool
}

// SetShared sets the name of the storage that this site's registry shares with others, in place of
// Config.Shared, and announces it to the group.
func (n *Node) SetShared(name string) { n.setStorage(sharedStorage{name: name}) }

// KeepShared announces that this site does not know the name of its storage. The catalog then keeps the name that
// the site has announced earlier, until the next call of SetShared.
func (n *Node) KeepShared() { n.setStorage(sharedStorage{isUnknown: true}) }

func (n *Node) setStorage(storage sharedStorage) {
	if storage == n.storage() {
		return
	}
	n.shared.Store(&storage)
	n.announceMember()
}

// SetExternalURL announces to the group the address that this site's registry gives to its users.
func (n *Node) SetExternalURL(address string) {
	before := n.externalURL.Swap(&address)
	if before == nil || *before != address {
		n.announceMember()
	}
}

// knownExternalURL returns the address from SetExternalURL, or "" if that was not called.
func (n *Node) knownExternalURL() string {
	if address := n.externalURL.Load(); address != nil {
		return *address
	}
	return ""
}

// announceMember makes the leader notice that the result of Node.member has changed.
func (n *Node) announceMember() {
	// A follower sends its member description together with its health.
	n.ownTable.Changed.Notify()
	if l := n.leadership.Load(); l != nil {
		l.wake.Notify()
	}
}

// storage returns what this site announces about the storage of its registry.
func (n *Node) storage() sharedStorage {
	if storage := n.shared.Load(); storage != nil {
		return *storage
	}
	return sharedStorage{name: n.cfg.Shared}
}

// sharingPeers returns the members of a roster whose registries work (Well) and use the storage with the name
// shared. The carrier comes first. It returns nil for an empty name.
func sharingPeers(roster *treev1.Roster, shared string) (set []Peer) {
	if shared == "" {
		return nil
	}

	for _, m := range roster.GetMembers() {
		if m.GetShared() != shared || !m.GetWell() {
			continue
		}
		p := Peer{Site: m.GetSite(), Addr: m.GetFabricAddress()}
		if p.Site == roster.GetCarrier() {
			set = slices.Insert(set, 0, p)
		} else {
			set = append(set, p)
		}
	}
	return set
}

// WatchRoster returns a channel that receives a value after each change of the roster, and a function that
// stops the watch.
func (n *Node) WatchRoster() (<-chan struct{}, func()) { return n.rosterChanged.Watch() }

// peersExcept converts members to peers, and leaves out the site except.
func peersExcept(list []*treev1.ParentMember, except string) []Peer {
	var out []Peer
	for _, m := range list {
		if m.GetSite() != except {
			out = append(out, Peer{Site: m.GetSite(), Addr: m.GetFabricAddress()})
		}
	}
	return out
}

// leaderSite returns the site and the raft address of the leader, according to raft. Both are empty if there
// is no leader.
func (n *Node) leaderSite() (site, raftAddr string) {
	r := n.raft.Load()
	if r == nil {
		return "", ""
	}
	return n.leader(r)
}

// leaderAddr returns the fabric address of the leader, or "" if it is not known.
func (n *Node) leaderAddr() string {
	site, raftAddr := n.leaderSite()
	switch site {
	case "":
		return ""
	case n.cfg.Site:
		return n.cfg.FabricAdvertise
	}

	for _, m := range n.Catalog().Members() {
		if m.Site == site && m.FabricAddress != "" {
			return m.FabricAddress
		}
	}

	// The catalog may not list the leader yet. Then use the address that the leader itself has reported.
	identified := n.identifiedLeader.Load()
	if identified != nil && identified.site == site && identified.raftAddr == raftAddr {
		return identified.fabricAddr
	}
	return ""
}

// identifiedLeader has the fabric address of a leader that is not among the catalog's members yet.
type identifiedLeader struct {
	site, raftAddr, fabricAddr string
}

// makeRoster computes the group's current roster.
func (l *leadership) makeRoster() *treev1.Roster {
	n := l.node
	roster := &treev1.Roster{
		Parent:      l.attach.parent(),
		Parents:     l.attach.parents(),
		Head:        l.head(),
		CutOff:      l.attach.currentCutOff(),
		Unpublished: l.unpublishedAtHeadquarters(),
		Trust:       n.trust.current(),
	}
	roster.KnownParents = n.routesTo(known.Parent)
	roster.KnownFallbacks = n.routesTo(known.Fallback)
	roster.UpgradeTurn = l.upgradeTurn()
	l.addMembersAndCarrier(roster)
	roster.Checksums, roster.Split = l.majorityChecksums()
	return roster
}

// contentSources returns the connected members from which content can be fetched, ordered by site. These are
// the members with a registry. A group without any registry only passes content on. Its sources are then its
// witnesses, the members without a registry, and onlyForwards is true.
func (l *leadership) contentSources() (sources []*catalogv1.Member, onlyForwards bool) {
	// A standby, a spare member at another place, is never a source.
	isStandby := func(m *catalogv1.Member) bool { return m.GetStandby() }
	connected := slices.DeleteFunc(l.connectedMembers(), isStandby)
	onlyForwards = hasOnlyWitnesses(connected) && hasOnlyWitnesses(l.node.Catalog().Members())

	for _, m := range connected {
		if m.RegistryType == "" {
			continue // it is not known whether the member has a registry
		}
		if m.RegistryType != health.Witness || onlyForwards {
			sources = append(sources, m)
		}
	}
	return sources, onlyForwards
}

// addMembersAndCarrier sets Members, Senders and Carrier in a roster.
//
// The carrier is the leader if it can provide content. Otherwise it is the first member by name that can. If
// no member can, substituteCarrier chooses.
func (l *leadership) addMembersAndCarrier(roster *treev1.Roster) {
	sources, onlyForwards := l.contentSources()

	var working, failing []*treev1.ParentMember
	var substituteCarriers []string
	for _, m := range sources {
		entry := &treev1.ParentMember{Site: m.Site, FabricAddress: m.FabricAddress, Shared: m.Shared}
		siteHealth, isConnected := l.table.Site(m.Site)
		if isConnected && siteHealth.GetSending() {
			roster.Senders = append(roster.Senders, m.Site)
		}

		registryWorks := isConnected && siteHealth.GetRegistryOk()
		if registryWorks || onlyForwards {
			entry.Well = true // the member can provide content
			working = append(working, entry)
			if roster.Carrier == "" || m.Site == l.node.cfg.Site {
				roster.Carrier = m.Site
			}
		} else {
			failing = append(failing, entry)
			if isConnected {
				substituteCarriers = append(substituteCarriers, m.Site)
			}
		}
	}

	if roster.Carrier == "" {
		roster.Carrier = l.substituteCarrier(substituteCarriers)
	}
	roster.Members = append(working, failing...)
}

// substituteCarrier returns the carrier for a group in which no registry works. The group still needs one,
// because the groups below need content. failing are the sites whose registries fail, and the result is empty
// if there are none.
//
// The last carrier keeps its role if possible, so that a registry that fails again and again does not move the
// transfers to another member. The second choice is the leader.
func (l *leadership) substituteCarrier(failing []string) string {
	// If this term has had no carrier yet, use the one from the last roster that this member knows.
	last := cmp.Or(l.roster.Load().GetCarrier(), l.node.lastRoster.Load().GetCarrier())
	for _, site := range []string{last, l.node.cfg.Site} {
		if slices.Contains(failing, site) {
			return site
		}
	}

	if len(failing) > 0 {
		return failing[0]
	}
	return ""
}

// hasOnlyWitnesses reports whether none of the members has a registry. A member without an incarnation, the ID
// of a data directory, has never run and does not count.
func hasOnlyWitnesses(members []*catalogv1.Member) bool {
	for _, m := range members {
		hasRun := m.GetIncarnation() != ""
		if hasRun && m.GetRegistryType() != health.Witness {
			return false
		}
	}
	return true
}

// connectedMembers returns this member and the members that have a stream to it, ordered by site.
func (l *leadership) connectedMembers() []*catalogv1.Member {
	out := []*catalogv1.Member{l.node.member()}
	l.mu.Lock()
	for _, f := range l.followers {
		if f.member != nil {
			out = append(out, f.member)
		}
	}
	l.mu.Unlock()

	slices.SortFunc(out, func(a, b *catalogv1.Member) int { return strings.Compare(a.Site, b.Site) })
	return out
}

// member returns the description of this agent as a member of its group.
func (n *Node) member() *catalogv1.Member {
	limit, isConfigured := n.levelLimit()
	storage := n.storage()
	return &catalogv1.Member{
		Site:          n.cfg.Site,
		Incarnation:   n.cfg.Incarnation,
		RaftAddress:   n.cfg.RaftAdvertise,
		FabricAddress: n.cfg.FabricAdvertise,
		RegistryType:  n.cfg.RegistryType,
		Standby:       n.cfg.Standby,
		Shared:        storage.name,
		SharedUnknown: storage.isUnknown,
		Level:         n.level,
		RegistryUrls:  n.cfg.RegistryURLs,
		ExternalUrl:   n.knownExternalURL(),

		LevelLimit:           limit,
		LevelLimitConfigured: isConfigured,
	}
}

// publishRoster stores a roster and notifies the watchers, if the roster has changed.
func (l *leadership) publishRoster(r *treev1.Roster) {
	last := l.roster.Load()
	if proto.Equal(last, r) {
		return
	}

	if r.Split != "" && r.Split != last.GetSplit() {
		l.node.log.Warn("members of the group differ in their state", "reason", r.Split)
	}
	l.roster.Store(r)
	l.node.metrics.head.Set(float64(r.Head))
	l.node.rosterChanged.Notify()
}
