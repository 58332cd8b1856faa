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
	// An incarnation is the ID of an agent's store. members maps the incarnations in the raft log to the names
	// of their sites.
	members, err := tree.MembersIn(dataDir)
	if errors.Is(err, tree.ErrInUse) {
		return fmt.Errorf("an agent uses the data directory %s; stop it first, or choose another one with --data-dir", dataDir)
	}

	incarnation, storeErr := store.IncarnationIn(filepath.Join(dataDir, "store"))
	// If either read has failed, the data can't be judged, so accept the directory.
	if err != nil || storeErr != nil {
		return nil
	}

	if len(members) == 0 {
		return nil // no site has used the directory
	}

	// owner is the site whose data this is. It is empty if the raft log does not list the store's incarnation.
	owner := members[incarnation]
	if owner == site {
		return nil
	}

	// A site that joins a group can use the directory if the raft log has other members, which may admit it.
	isOwnerOnlyMember := owner != "" && len(members) == 1
	if !foundsGroup && !isOwnerOnlyMember {
		return nil
	}
	return foreignDataError(dataDir, site, owner, members)
}

// foreignDataError returns the error for a data directory that another site has used. owner is that site, or ""
// if only the members of its group are known.
func foreignDataError(dataDir, site, owner string, members map[string]string) error {
	var formerUser, siteAdvice string
	if owner != "" {
		formerUser = "site " + owner
		siteAdvice = "use --site " + owner + ", "
	} else {
		formerUser = "a former member of the group of " + strings.Join(slices.Sorted(maps.Values(members)), ", ")
	}
	return fmt.Errorf("%s has the data of %s, which %s can't use; %schoose another directory with --data-dir, or move "+
		"'raft' and 'store' out of this one", dataDir, formerUser, site, siteAdvice)
}
