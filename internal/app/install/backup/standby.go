package backup

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/files/boltfile"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/store"
)

// A standby becomes headquarters in three steps, each of which may be repeated after a crash:
//
//  1. fanoutctl saves the standby's catalog in its data directory. That alone has no effect.
//  2. fanoutctl replaces the configuration. This is the decision.
//  3. fanoutd sees both, and stops the agent. It moves the databases aside, and then gives the catalog the name under which
//     the next agent restores it.

// Names in the data directory.
const (
	// StandbyCatalog is the saved catalog of a standby.
	StandbyCatalog = "standby.catalog"
	// formerStandbyDir is the directory to which its databases move.
	formerStandbyDir = "former-standby"
)

// IsLeavingStandby reports whether a site is between the second step and the end of the third.
func IsLeavingStandby(cfg *config.Config) bool {
	_, err := os.Stat(filepath.Join(cfg.DataDir, StandbyCatalog))
	isAlone := cfg.Headquarters() && len(cfg.Raft.Members) == 1
	return err == nil && isAlone
}

// WasStandby reports whether a site has passed the second step.
func WasStandby(cfg *config.Config) bool {
	if IsLeavingStandby(cfg) {
		return true
	}
	_, err := os.Stat(filepath.Join(cfg.DataDir, formerStandbyDir))
	return err == nil && !cfg.Raft.Standby
}

// LeaveStandby takes the third step, if it is due. The agent must not run.
func LeaveStandby(cfg *config.Config) error {
	if !IsLeavingStandby(cfg) {
		return nil
	}
	dir := cfg.DataDir
	formerDir := filepath.Join(cfg.DataDir, formerStandbyDir)
	if _, err := store.IncarnationIn(filepath.Join(dir, "store")); errors.Is(err, boltfile.ErrLocked) {
		return err
	}
	if err := os.MkdirAll(formerDir, 0o700); err != nil {
		return err
	}
	for _, name := range []string{"raft", "store"} {
		from := filepath.Join(dir, name)
		to := filepath.Join(formerDir, name)
		if _, err := os.Lstat(from); errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err := os.RemoveAll(to); err != nil { // the machine was a standby once before
			return err
		}
		if err := os.Rename(from, to); err != nil {
			return err
		}
	}
	if err := errors.Join(atomicfile.SyncDir(formerDir), atomicfile.SyncDir(dir)); err != nil {
		return err
	}
	if err := os.Rename(filepath.Join(dir, StandbyCatalog), filepath.Join(dir, recovery.CatalogFile)); err != nil {
		return err
	}
	return atomicfile.SyncDir(dir)
}

// AsHeadquarters turns the configuration of a standby into that of the only member of headquarters. It takes the registry
// and the settings of the group from another configuration, and keeps all other keys with their comments.
func AsHeadquarters(standby, other []byte) ([]byte, error) {
	doc, err := parseConfig(standby)
	if err != nil {
		return nil, err
	}
	otherDoc, err := parseConfig(other)
	if err != nil {
		return nil, err
	}
	top := doc.Content[0]
	otherTop := otherDoc.Content[0]
	removeKey(valueOf(top, "raft"), "standby")
	removeKey(valueOf(top, "raft"), "members") // the default is the site itself
	for _, key := range []string{"registry", "publish", "labels", "subscribe", "drift"} {
		copyKey(top, otherTop, key)
	}
	if holds := valueOf(top, "holds"); holds.Kind == yaml.MappingNode {
		copyKey(holds, valueOf(otherTop, "holds"), "duration")
	} else {
		copyKey(top, otherTop, "holds")
	}
	return formatConfig(doc)
}

func removeKey(mapping *yaml.Node, key string) {
	if at := slices.Index(mapping.Content, valueOf(mapping, key)); at > 0 {
		mapping.Content = slices.Delete(mapping.Content, at-1, at+1)
	}
}

// copyKey gives a key the value that it has in another mapping, or removes it if it has none there.
func copyKey(to, from *yaml.Node, key string) {
	removeKey(to, key)
	if value := valueOf(from, key); !value.IsZero() {
		to.Content = append(to.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: key}, value)
	}
}
