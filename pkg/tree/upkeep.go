package tree

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// reconcile is the leader's loop that keeps the group's description of itself current, until the term ends.
// This work is called "upkeep":
//
//   - In the catalog, it maintains the epoch, the members, the settings and the groups below.
//   - In memory, it maintains the roster, which tells the members who is connected and who the carrier is.
//   - In l.table, which has the health of this group and of all below it, it maintains the group's own entry.
//
// Each round compares everything from scratch, so a missed event does no harm.
func (l *leadership) reconcile() {
	n := l.node
	wake, stopWake := l.wake.Watch()
	defer stopWake()
	changed, stopChanged := n.fsm.changed.Watch()
	defer stopChanged()
	tick := time.NewTicker(n.cfg.Timeouts.Stream)
	defer tick.Stop()

	var freezes freezeUpkeep
	for {
		snap := n.Catalog()
		l.table.NoteContact(l.groupSource)
		n.trust.renew(snap) // headquarters regularly signs its newest revision

		l.upkeepRoster()
		l.upkeepHealth(snap)
		l.upkeepCatalog(snap, &freezes)

		select {
		case <-l.ctx.Done():
			return
		case <-tick.C:
			continue // there is no burst of changes to wait for
		case <-wake:
		case <-changed:
		}

		// Let a burst of changes end before the next round.
		if !pause(l.ctx, n.cfg.Timeouts.Settle/4) {
			return
		}
	}
}

// upkeepRoster computes the roster and publishes it.
func (l *leadership) upkeepRoster() {
	// A member is cloned if several agents claim to be it. cloned describes that, and is usually empty.
	cloned := l.reportClones()
	roster := l.makeRoster()
	roster.Cloned = cloned
	l.publishRoster(roster)
}

// upkeepHealth updates the group's own entry in l.table, and marks who is missing.
func (l *leadership) upkeepHealth(snap *catalog.Snapshot) {
	n := l.node
	l.table.SetGroup(l.groupHealth(snap), l.groupSource)
	l.table.NoteContact(l.groupSource) // the leader reports on its own group, so the last contact is now
	l.table.KeepSites(n.cfg.Group, n.isMemberSite)

	// A new leader first gives the sites and groups some time to connect.
	if time.Since(l.began) > n.cfg.Timeouts.Grace {
		l.markMissing(snap)
	}
}

// upkeepCatalog commits the changes that the catalog needs, and logs any errors.
func (l *leadership) upkeepCatalog(snap *catalog.Snapshot, freezes *freezeUpkeep) {
	// Look first without the lock on the members. applyUpkeep takes that lock, and computes the changes again.
	if len(l.upkeepChanges(snap)) > 0 {
		if err := l.applyUpkeep(); err != nil && l.ctx.Err() == nil {
			l.node.log.Warn("updating the group's catalog", "error", err)
		}
	}
	if err := l.rememberFreezes(freezes); err != nil && l.ctx.Err() == nil {
		l.node.log.Warn("storing what frozen groups report", "error", err)
	}
}

// markMissing marks the sites and groups as unreachable that have not reported since this leader's term began.
// A member that is connected and has not sent a report yet is not missing.
func (l *leadership) markMissing(snap *catalog.Snapshot) {
	cfg := &l.node.cfg
	isPresent := func(s *catalogv1.GroupSite) bool { return s.Site == cfg.Site || l.followers[s.Site] != nil }
	l.mu.Lock()
	absent := slices.DeleteFunc(l.node.groupSites(snap), isPresent)
	l.mu.Unlock()

	l.table.MarkMissing(snap, cfg.Group, absent, fmt.Sprintf(
		"no report since %s became root of %s at %s UTC",
		cfg.Site, cfg.Group, l.began.UTC().Format(time.TimeOnly)))
}

// applyUpkeep locks the list of members, and proposes the changes that upkeepChanges returns under that lock.
// A change that the catalog refuses is not proposed again in this term.
func (l *leadership) applyUpkeep() error {
	ctx, cancel := context.WithTimeout(l.ctx, l.node.cfg.Timeouts.Call)
	defer cancel()

	// Without the lock, a member that is being removed could be added again because it was connected before.
	unlock, err := l.lockMembers(ctx)
	if err != nil {
		return err
	}
	defer unlock()

	changes := l.upkeepChanges(l.node.Catalog())
	if len(changes) == 0 {
		return nil
	}

	results, err := l.propose(ctx, leaderActor, changes)
	if err != nil {
		return err
	}

	var refusals error
	for i, r := range results {
		if r.Err != nil {
			l.refusedChanges[changeKey(changes[i])] = true
			refusals = errors.Join(refusals, fmt.Errorf("change %d of %d: %w", i+1, len(changes), r.Err))
		}
	}
	return refusals
}

// changeKey identifies a change by its content.
func changeKey(c *catalogv1.Change) string {
	data, err := proto.MarshalOptions{Deterministic: true}.Marshal(c)
	if err != nil {
		return err.Error()
	}
	return string(data)
}

// upkeepChanges returns the result of catalogUpdates, without the changes that the catalog has refused in this
// term.
func (l *leadership) upkeepChanges(snap *catalog.Snapshot) []*catalogv1.Change {
	changes := l.catalogUpdates(snap)
	if len(l.refusedChanges) == 0 {
		return changes // saves encoding each change
	}
	return slices.DeleteFunc(changes, func(c *catalogv1.Change) bool { return l.refusedChanges[changeKey(c)] })
}

// catalogUpdates returns the changes that bring the catalog up to date with this leader's view: its
// configuration, the connected members, and the reports of the groups below.
func (l *leadership) catalogUpdates(snap *catalog.Snapshot) []*catalogv1.Change {
	n := l.node
	var changes []*catalogv1.Change

	// A headquarters without a catalog starts its first epoch (the change Found), unless it waits for a
	// restore.
	awaitsRestore := n.awaitsRestore(snap)
	if n.cfg.isHeadquarters() && snap.Position().GetEpoch() == "" && !awaitsRestore {
		changes = append(changes, &catalogv1.Change{
			Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: randomID()}}})
	}

	// Store what the connected members announce about themselves.
	stored := map[string]*catalogv1.Member{}
	for _, m := range snap.Members() {
		stored[m.Site] = m
	}
	for _, m := range l.connectedMembers() {
		m = completeMember(m, stored[m.Site])
		if !proto.Equal(stored[m.Site], m) && !snap.Member(m.Site).GetRemoved() {
			changes = append(changes, &catalogv1.Change{
				Kind: &catalogv1.Change_SetMember{SetMember: &catalogv1.SetMember{Member: m}}})
		}
	}

	if s := n.wantedSettings(snap); s != nil && !proto.Equal(snap.Settings(), s) {
		changes = append(changes, setSettings(s))
	}
	if c := l.raiseLevel(snap); c != nil {
		changes = append(changes, c)
	}
	// A prune drops old records of deleted tags from the catalog.
	if prune := l.duePrune(snap); prune != nil {
		changes = append(changes, &catalogv1.Change{Kind: &catalogv1.Change_Prune{Prune: prune}})
	}
	return append(changes, l.groupChangesIfNeeded(snap, maxBatchChanges-len(changes))...)
}

// awaitsRestore reports whether a restore of the catalog has begun, or the agent expects one.
func (n *Node) awaitsRestore(snap *catalog.Snapshot) bool {
	if snap.Restoring() {
		return true
	}
	return n.cfg.AwaitsRestore != nil && n.cfg.AwaitsRestore()
}

// completeMember returns the announced member, with the stored values for what the member does not know about its
// registry. An agent announces no external URL if it starts while its registry is down. It does not know the name of
// its storage if it has lost its data.
func completeMember(announced, stored *catalogv1.Member) *catalogv1.Member {
	m := proto.CloneOf(announced)
	m.SharedUnknown = false

	isSameRegistry := announced.GetRegistryType() == stored.GetRegistryType() &&
		slices.Equal(announced.GetRegistryUrls(), stored.GetRegistryUrls())
	if !isSameRegistry {
		return m
	}

	if announced.GetExternalUrl() == "" {
		m.ExternalUrl = stored.GetExternalUrl()
	}
	if announced.GetSharedUnknown() {
		m.Shared = stored.GetShared()
	}
	return m
}

// groupChangesIfNeeded returns the result of groupChanges: at most limit changes that bring the catalog's list
// of groups up to date with their reports.
//
// It skips groupChanges if an earlier call with the same inputs found no changes. Otherwise every push, which
// changes the health of all groups, would cause a slow comparison of them all.
func (l *leadership) groupChangesIfNeeded(snap *catalog.Snapshot, limit int) []*catalogv1.Change {
	// During the grace period, a new leader still waits for the groups to connect.
	isInGrace := time.Since(l.began) < l.node.cfg.Timeouts.Grace
	// Collect the inputs of groupChanges. Shape is a counter that changes when the groups report new values
	// for the catalog. The messages are compared as pointers.
	inputs := []any{l.table.Shape(), snap.Settings(), snap.Access(), isInGrace}
	for g := range snap.Groups() {
		inputs = append(inputs, g)
	}
	if limit <= 0 || slices.Equal(inputs, l.settledGroupInputs) {
		return nil
	}

	changes := l.groupChanges(snap, limit)
	if len(changes) == 0 {
		l.settledGroupInputs = inputs
	}
	return changes
}

// setGroup returns the change that stores g in the catalog.
func setGroup(g *catalogv1.Group) *catalogv1.Change {
	return &catalogv1.Change{Kind: &catalogv1.Change_SetGroup{SetGroup: &catalogv1.SetGroup{Group: g}}}
}
