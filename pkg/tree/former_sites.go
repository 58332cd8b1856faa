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

// formerSites has the former sites of child groups, by the path of the group. A group has former sites when
// the catalog has replaced all of its sites with others at once. For example, the sites a and b of hq/gd were
// away for long, and an unknown site c has attached in the group's name. Then a and b are former sites. They
// may always return and take the group back from c. newcomer.go has these rules.
//
// Every member learns the former sites from the raft log, so that a new leader has them too. Snapshots don't
// contain them, so each member keeps them in a file of its own. A member that joins long after such a change
// doesn't learn them.
type formerSites map[string][]string

// formerSitesFile is the name of the file with the former sites. It is in the directory of the raft log.
const formerSitesFile = "former-sites"

// readFormerSites reads the file at path. If the file is missing or invalid, the result is empty, and the
// former sites of earlier changes are not known.
func readFormerSites(path string) formerSites {
	data, err := os.ReadFile(path)
	if err != nil {
		return formerSites{}
	}

	// The JSON value null is no error, but sets the map to nil.
	f := formerSites{}
	if err := json.Unmarshal(data, &f); err != nil || f == nil {
		return formerSites{}
	}
	return f
}

// write replaces the file at path. It creates no file while there are no former sites.
//
// After a crash, the file may be newer than the snapshot that is restored. That does no harm, because the log
// entries after the snapshot are applied again, with the same result.
func (f formerSites) write(path string) error {
	// An existing file is replaced even if f is empty, so that its old entries go away.
	_, statErr := os.Stat(path)
	if len(f) == 0 && errors.Is(statErr, fs.ErrNotExist) {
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

// update compares the sites of some groups before and after a change of the catalog, and adds or removes their
// former sites.
func (f formerSites) update(before, after *catalog.Snapshot, groups []string) {
	for _, path := range groups {
		groupAfter, exists := after.Group(path)
		if !exists {
			delete(f, path) // the group was forgotten
			continue
		}
		sitesAfter := siteNames(groupAfter.GetSites())

		// A group keeps its former sites until one of them is back, even if its sites are replaced again.
		if former := f[path]; former != nil {
			if haveCommonSite(former, sitesAfter) {
				delete(f, path)
			}
			continue
		}

		groupBefore, _ := before.Group(path)
		sitesBefore := siteNames(groupBefore.GetSites())
		allReplaced := len(sitesBefore) > 0 && !haveCommonSite(sitesBefore, sitesAfter)
		if allReplaced {
			f[path] = sitesBefore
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

// apply applies a command of the raft log to the catalog, and updates the former sites of the groups that it
// changes. The caller must hold f.mu.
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

// replaceMachine replaces the catalog with one that was restored from a raft snapshot, and updates the former
// sites. The caller must hold f.mu.
func (f *fsm) replaceMachine(m *catalog.Machine) {
	var groups []string
	before := f.machine.Snapshot()
	for g := range before.Groups() {
		groups = append(groups, g.GetPath())
	}
	// Right after a start, the old catalog has no groups, so the groups in the file are compared too.
	for path := range f.former {
		groups = append(groups, path)
	}

	f.former.update(before, m.Snapshot(), groups)
	f.machine = m
	// If the write fails, the next snapshot tries again.
	_ = f.former.write(f.formerPath)
}

// formerSites returns the sites of a child group that others have replaced. It returns nil if there are none.
func (f *fsm) formerSites(group string) []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.former[group]
}
