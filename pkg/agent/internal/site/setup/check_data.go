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

// CheckData returns an error if a new site can't use its data directory, because another site did. A raft log names the members
// of its group, so under another name the agent never gets a root. What can't be read is left to the agent, which
// reports it.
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
