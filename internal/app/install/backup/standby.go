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

// A standby is a site at another place that keeps a copy of the catalog of headquarters, and can replace
// headquarters. It does so in three steps, each of which may be repeated after a crash:
//
//  1. fanoutctl saves the standby's catalog in the data directory. This step alone has no effect.
//  2. fanoutctl replaces the configuration. This step commits the change.
//  3. fanoutd notices both changes, and stops the agent. It moves the databases aside, and then renames the saved
//     catalog, so that the agent restores it at its next start.

// These are names in the agent's data directory.
const (
	// StandbyCatalog is the file with the saved catalog of a standby.
	StandbyCatalog = "standby.catalog"
	// formerStandbyDir is the directory to which the standby's databases are moved.
	formerStandbyDir = "former-standby"
)

// IsLeavingStandby reports whether the configuration of a standby has been replaced (step 2), and LeaveStandby
// has not finished yet (step 3).
func IsLeavingStandby(cfg *config.Config) bool {
	_, err := os.Stat(filepath.Join(cfg.DataDir, StandbyCatalog))
	hasSavedCatalog := err == nil
	// The new configuration makes the site the only member of headquarters.
	hasNewConfig := cfg.Headquarters() && len(cfg.Raft.Members) == 1
	return hasSavedCatalog && hasNewConfig
}

// WasStandby reports whether the site was a standby whose configuration has been replaced (step 2), whether or
// not step 3 has finished.
func WasStandby(cfg *config.Config) bool {
	if IsLeavingStandby(cfg) {
		return true
	}
	_, err := os.Stat(filepath.Join(cfg.DataDir, formerStandbyDir))
	hasMovedDatabases := err == nil
	return hasMovedDatabases && !cfg.Raft.Standby // The site may have become a standby again.
}

// LeaveStandby moves the standby's databases aside, and prepares its saved catalog to be restored (step 3). It
// does nothing unless IsLeavingStandby is true. The agent must not be running.
func LeaveStandby(cfg *config.Config) error {
	if !IsLeavingStandby(cfg) {
		return nil
	}

	dir := cfg.DataDir
	formerDir := filepath.Join(cfg.DataDir, formerStandbyDir)
	// Refuse to continue while an agent has the store locked. IncarnationIn is called only because it opens
	// the store, so its result and all other errors are ignored.
	if _, err := store.IncarnationIn(filepath.Join(dir, "store")); errors.Is(err, boltfile.ErrLocked) {
		return err
	}

	if err := os.MkdirAll(formerDir, 0o700); err != nil {
		return err
	}
	for _, name := range []string{"raft", "store"} {
		if err := moveDatabase(filepath.Join(dir, name), filepath.Join(formerDir, name)); err != nil {
			return err
		}
	}

	// Renaming the catalog ends step 3, so the moves must be on the disk before that.
	if err := errors.Join(atomicfile.SyncDir(formerDir), atomicfile.SyncDir(dir)); err != nil {
		return err
	}
	if err := os.Rename(filepath.Join(dir, StandbyCatalog), filepath.Join(dir, recovery.CatalogFile)); err != nil {
		return err
	}
	return atomicfile.SyncDir(dir)
}

// moveDatabase renames the directory of a database. It does nothing if from is missing, as it is after an
// interrupted attempt has moved it.
func moveDatabase(from, to string) error {
	if _, err := os.Lstat(from); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	// The destination exists if the machine was a standby once before.
	if err := os.RemoveAll(to); err != nil {
		return err
	}
	return os.Rename(from, to)
}

// AsHeadquarters converts the configuration of a standby, so that the site becomes the only member of
// headquarters. The registry and the settings of the group are copied from source, which is another
// configuration. All other keys of standby stay, with their comments.
func AsHeadquarters(standby, source []byte) ([]byte, error) {
	doc, err := parseConfig(standby)
	if err != nil {
		return nil, err
	}
	sourceDoc, err := parseConfig(source)
	if err != nil {
		return nil, err
	}

	top := doc.Content[0]
	sourceTop := sourceDoc.Content[0]
	removeKey(valueOf(top, "raft"), "standby")
	removeKey(valueOf(top, "raft"), "members") // the default is the site itself

	for _, key := range []string{"registry", "publish", "labels", "subscribe", "drift"} {
		copyKey(top, sourceTop, key)
	}

	// If the standby has a section "holds", keep its other keys, and copy only the duration.
	if holds := valueOf(top, "holds"); holds.Kind == yaml.MappingNode {
		copyKey(holds, valueOf(sourceTop, "holds"), "duration")
	} else {
		copyKey(top, sourceTop, "holds")
	}
	return formatConfig(doc)
}

// removeKey removes a key and its value from a YAML mapping, if the mapping has the key.
func removeKey(mapping *yaml.Node, key string) {
	// In Content, each key is followed by its value.
	for i := 0; i+1 < len(mapping.Content); i += 2 {
		if mapping.Content[i].Value == key {
			mapping.Content = slices.Delete(mapping.Content, i, i+2)
			return
		}
	}
}

// copyKey copies a key and its value from one YAML mapping to another. If from lacks the key, copyKey removes
// it from to.
func copyKey(to, from *yaml.Node, key string) {
	removeKey(to, key)
	if value := valueOf(from, key); !value.IsZero() {
		to.Content = append(to.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: key}, value)
	}
}
