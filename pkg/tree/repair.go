package tree

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/files/boltfile"
	"github.com/fanout-io/fanout/pkg/tree/internal/raftio"
)

// This file lets a member start again after its raft log, or the agent's store (its own database), was lost or
// damaged.
//
// A raft server ID consists of the site and an incarnation, a random ID that the agent keeps in its store. The
// server ID stands for one log and the votes that were cast with it. So a member that has lost its log
// continues under a new ID, while a member that has lost only its store keeps the old ID.
//
// Both cases need a fact that was lost. Without the store, that is the old ID. Without the log, it is the list
// of the other voters. So a small file beside the log has a copy of both. The configuration is not enough,
// because it does not list the members that have joined later.

// serversFile is the name of that file in the directory of the raft log.
const serversFile = "servers.json"

// ErrLogNeeded means that the raft log is damaged, and that the group can't do without it.
var ErrLogNeeded = errors.New("the group can't do without this raft log")

// storedServers is the content of serversFile.
type storedServers struct {
	// ID is the server ID of this member.
	ID raft.ServerID `json:"id"`
	// Others has the raft addresses of the other voters, by site.
	Others map[string]string `json:"others,omitempty"`
	// Fabric has the fabric addresses of the other voters.
	Fabric []string `json:"fabric,omitempty"`
	// New is set from the first start until this member has applied the group's log up to its own joining.
	New bool `json:"new,omitempty"`
	// Growing is set while a member of the group has no vote yet, because it is new or has lost its log.
	Growing bool `json:"growing,omitempty"`
}

// isMissing reports whether there is no usable file.
func (s storedServers) isMissing() bool { return s.ID == "" }

// canReplaceLog reports whether this member's log may be given up, because the other members or the parent
// have everything that it had.
func (s storedServers) canReplaceLog(cfg *Config) bool {
	// The group does not depend on a new member or a standby.
	if s.New || cfg.Standby {
		return true
	}
	// The other voters are a majority without this member.
	if len(s.Others) > 1 {
		return true
	}

	// Without the file, the number of voters is not known: members may have joined if this one has a raft
	// listener. Only a configuration with at least three members then shows that the others are a majority.
	if s.isMissing() && cfg.RaftListen != "" {
		return len(cfg.Members) > 2
	}

	// The only voter of a group gets the catalog from its parent again. A group of two needs both logs.
	isOnlyVoter := len(s.Others) == 0
	return isOnlyVoter && !cfg.isHeadquarters()
}

// mayHaveGrownToThree reports whether a group of two voters may have a third voter by now, although the file
// does not list one. The other two would then be a majority, so this member's log could be replaced.
func (s storedServers) mayHaveGrownToThree() bool { return s.Growing && len(s.Others) == 1 }

func (s storedServers) equal(other storedServers) bool {
	sameMembers := maps.Equal(s.Others, other.Others) && slices.Equal(s.Fabric, other.Fabric)
	sameState := s.New == other.New && s.Growing == other.Growing
	return s.ID == other.ID && sameMembers && sameState
}

// readServers reads serversFile. It returns the zero value if the file is missing or damaged.
func readServers(dataDir string) (s storedServers) {
	data, err := os.ReadFile(filepath.Join(dataDir, "raft", serversFile))
	if err != nil {
		return storedServers{}
	}
	if err := json.Unmarshal(data, &s); err != nil {
		return storedServers{}
	}
	return s
}

// storeServers updates serversFile, if its content has changed.
func (n *Node) storeServers() error {
	n.storedMu.Lock()
	defer n.storedMu.Unlock()

	old := n.stored.Load()
	updated := n.serversToStore(*old)
	if updated.equal(*old) {
		return nil
	}

	data, err := json.Marshal(updated)
	if err != nil {
		return err
	}
	if err := atomicfile.Replace(filepath.Join(n.cfg.DataDir, "raft", serversFile), data, 0o600); err != nil {
		return err
	}
	n.stored.Store(&updated)
	return nil
}

// serversToStore returns what serversFile should contain now. stored is its current content.
func (n *Node) serversToStore(stored storedServers) storedServers {
	if n.CaughtUp() {
		others := map[string]string{}
		for _, s := range n.Servers() {
			if s.Voter && s.Site != n.cfg.Site {
				others[s.Site] = s.Addr
			}
		}
		return storedServers{
			ID:      n.id,
			Others:  others,
			Growing: n.isGrowing(others),
			Fabric:  n.fabricAddressesOf(others),
		}
	}

	// Until this member has caught up, its log may name the voters of long ago. So keep the stored ones.
	if stored.isMissing() {
		_, err := os.Stat(filepath.Join(n.cfg.DataDir, "raft", "raft.db"))
		isNewMember := errors.Is(err, fs.ErrNotExist)
		if !isNewMember {
			// Write no file yet, because a file without other voters would describe a group of one.
			return stored
		}
		stored.New = true
	}
	stored.ID = n.id
	return stored
}

// fabricAddressesOf returns the fabric addresses that the catalog has for some voters. voters is keyed by
// site.
func (n *Node) fabricAddressesOf(voters map[string]string) (addrs []string) {
	for _, m := range n.Catalog().Members() {
		if voters[m.Site] != "" && m.FabricAddress != "" {
			addrs = append(addrs, m.FabricAddress)
		}
	}
	return addrs
}

// isGrowing reports whether a member of the group is waiting for its vote. A site that an operator has added,
// and whose agent has never joined, does not count.
func (n *Node) isGrowing(otherVoters map[string]string) bool {
	// Check the catalog first, because raft's configuration lacks a member for a moment while it is replaced.
	for _, m := range n.Catalog().Members() {
		hasJoined := m.Incarnation != "" && !m.Removed
		hasVote := m.Site == n.cfg.Site || otherVoters[m.Site] != ""
		if hasJoined && !hasVote && !m.Standby {
			return true
		}
	}

	awaitsVote := func(s Server) bool { return !s.Voter && !n.isStandby(raft.ServerID(s.ID)) }
	return slices.ContainsFunc(n.Servers(), awaitsVote)
}

// formerVoters returns the raft addresses of the other voters from before this agent's start, by site. It
// returns nil once this member has caught up.
func (n *Node) formerVoters() map[string]string {
	if n.caughtUp.Load() {
		return nil
	}
	return n.stored.Load().Others
}

// Repair checks the raft log, and returns the incarnation with which the member must run. Call it before
// [New]. cfg.Incarnation is the incarnation that the member had, or empty if that is lost.
//
// If the log is damaged and the other members or the parent can replace it, Repair moves it aside and returns
// a new incarnation. If they can't, it changes nothing and returns [ErrLogNeeded]. A log that a newer version
// has written is also an error, and stays as it is.
func Repair(cfg Config) (incarnation string, err error) {
	dir := filepath.Join(cfg.DataDir, "raft")
	stored := readServers(cfg.DataDir)
	log := cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))

	logErr := checkRaftLog(dir, stored.canReplaceLog(&cfg), log)
	if logErr == nil {
		if cfg.Incarnation != "" {
			return cfg.Incarnation, nil
		}
		return recoverIncarnation(cfg.Site, dir, stored.ID), nil
	}

	// If the directory can't be read, it counts as having no snapshots.
	snapshots, _ := os.ReadDir(filepath.Join(dir, "snapshots"))
	logIsMissing := errors.Is(logErr, fs.ErrNotExist)
	logIsDamaged := errors.Is(logErr, boltfile.ErrDamaged)
	switch {
	case logIsMissing && stored.isMissing() && len(snapshots) == 0:
		// The data directory is new.
		return randomID(), nil
	case !logIsMissing && !logIsDamaged:
		// The error is not damage. For example, a newer version has written the log.
		return "", logErr
	case !stored.canReplaceLog(&cfg) && !stored.mayHaveGrownToThree():
		// The log is damaged or lost, and nobody can replace it.
		return "", fmt.Errorf("%w: %w", ErrLogNeeded, logErr)
	}

	// The log is damaged or lost, and can be replaced. Move raft.db aside last, so that the repair is repeated
	// after a crash in between.
	for _, name := range []string{markFile, formerSitesFile, "snapshots", "raft.db"} {
		if err := boltfile.MoveAside(filepath.Join(dir, name)); err != nil {
			return "", err
		}
	}
	log.Warn("the raft log was moved aside, and this agent gets the catalog again", "error", logErr)
	return randomID(), nil
}

// checkRaftLog returns an error if the log in dir should not be used. A readable log may still have lost its
// last write. Such a log is rejected if it can be replaced, and is otherwise accepted with a warning.
func checkRaftLog(dir string, canReplace bool, log *slog.Logger) error {
	if err := raftio.Check(dir, logContent); err != nil {
		return err
	}

	err := boltfile.CheckLastWrite(filepath.Join(dir, "raft.db"))
	if err != nil && !canReplace {
		log.Warn("the raft log may lack its last change; repeat the last command that 'fanoutctl audit' lists",
			"error", err)
		return nil
	}
	return err
}

// recoverIncarnation returns the incarnation that belongs to the intact log in dir, or a new one if that is
// not certain. id is the server ID from serversFile, and may be empty.
func recoverIncarnation(site, dir string, id raft.ServerID) string {
	// Without the file, the ID is certain only if the log lists a single server.
	if conf, _ := storedConfiguration(dir); id == "" && len(conf.Servers) == 1 {
		id = conf.Servers[0].ID
	}
	if name, incarnation := splitID(id); name == site {
		return incarnation
	}
	return randomID()
}
