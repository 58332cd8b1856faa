package tree

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// formerSites has, by child group, the sites in whose place the catalog lists others. They may always return: see
// claim. Every member learns them from the raft log, so that a new root knows them, too. Snapshots don't have them, so
// each member keeps them in a file of its own. A member that joins long after such a change doesn't know them.
type formerSites map[string][]string

// formerSitesFile is the name of that file, in the directory of the snapshots.
const formerSitesFile = "former-sites"

// readFormerSites returns what the file has. Without a usable one, the former sites of earlier changes are not known.
func readFormerSites(path string) formerSites {
	f := formerSites{}
	if data, err := os.ReadFile(path); err != nil || json.Unmarshal(data, &f) != nil || f == nil {
		return formerSites{}
	}
	return f
}

// write replaces the file. It may be newer than the snapshot that is restored after a crash: the entries of the log
// behind the snapshot are applied again, with the same result.
func (f formerSites) write(path string) error {
	if _, err := os.Stat(path); len(f) == 0 && errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	data, err := json.Marshal(f)
	if err == nil {
		err = atomicfile.Replace(path, data, 0o600)
	}
	if err != nil {
		return fmt.Errorf("writing the former sites of child groups: %w", err)
	}
	return nil
}

// update notes how the sites of some groups have changed.
func (f formerSites) update(before, after *catalog.Snapshot, groups []string) {
	for _, path := range groups {
		old, _ := before.Group(path)
		current, exists := after.Group(path)
		oldSites := siteNames(old.GetSites())
		newSites := siteNames(current.GetSites())
		former := f[path]
		switch {
		case !exists, former != nil && haveCommonSite(former, newSites): // forgotten, or back
			delete(f, path)
		case former == nil && len(oldSites) > 0 && !haveCommonSite(oldSites, newSites):
			f[path] = oldSites
		}
	}
}

func haveCommonSite(a, b []string) bool {
	return slices.ContainsFunc(a, func(site string) bool { return slices.Contains(b, site) })
}

// changedGroups returns the child groups that a command sets or forgets.
func changedGroups(cmd *catalogv1.Command) (paths []string) {
	for _, c := range cmd.GetChanges() {
		switch k := c.GetKind().(type) {
		case *catalogv1.Change_SetGroup:
			paths = append(paths, k.SetGroup.GetGroup().GetPath())
		case *catalogv1.Change_ForgetGroup:
			paths = append(paths, k.ForgetGroup.GetPath())
		}
	}
	return paths
}

// apply applies a command to the catalog. f.mu is held.
func (f *fsm) apply(cmd *catalogv1.Command) []catalog.Result {
	groups := changedGroups(cmd)
	if len(groups) == 0 {
		return f.machine.Apply(cmd)
	}
	before := f.machine.Snapshot()
	results := f.machine.Apply(cmd)
	f.former.update(before, f.machine.Snapshot(), groups)
	return results
}

// replaceMachine sets the catalog to that of a snapshot. f.mu is held.
func (f *fsm) replaceMachine(m *catalog.Machine) {
	var groups []string
	before := f.machine.Snapshot()
	for g := range before.Groups() {
		groups = append(groups, g.GetPath())
	}
	for path := range f.former { // after a start, before has no groups
		groups = append(groups, path)
	}
	f.former.update(before, m.Snapshot(), groups)
	f.machine = m
	_ = f.former.write(f.formerPath) // the next snapshot tries again
}

// formerSites returns the sites of a group that others have replaced; nil: there are none.
func (f *fsm) formerSites(group string) []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.former[group]
}
