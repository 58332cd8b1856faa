package setup

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/tree"
)

// CheckData returns an error if a new site can't use a data directory, because an agent is using it or another
// site has used it. A raft log names the members of its group, so an agent with another name would never get a
// leader. foundsGroup is true if the site starts a new group, and false if it joins an existing one.
//
// CheckData ignores data that can't be read. The agent reports that when it starts.
func CheckData(dataDir, site string, foundsGroup bool) error {
	members, err := tree.MembersIn(dataDir)
	if errors.Is(err, tree.ErrInUse) {
		return fmt.Errorf("an agent uses the data directory %s; stop it first, or choose another one with --data-dir", dataDir)
	}

	incarnation, storeErr := store.IncarnationIn(filepath.Join(dataDir, "store"))
	if err != nil || storeErr != nil || len(members) == 0 || members[incarnation] == site {
		return nil
	}
	was := "site " + members[incarnation]
	switch {
	case members[incarnation] != "" && (foundsGroup || len(members) == 1): // else the other members may let it in again
	case foundsGroup:
		was = "a former member of the group of " + strings.Join(slices.Sorted(maps.Values(members)), ", ")
	default:
		return nil
	}
	way := ""
	if members[incarnation] != "" {
		way = "use --site " + members[incarnation] + ", "
	}
	return fmt.Errorf("%s has the data of %s, which %s can't use; %schoose another directory with --data-dir, or move "+
		"'raft' and 'store' out of this one", dataDir, was, site, way)
}
