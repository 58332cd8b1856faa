package problem

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// BackupAge is how long headquarters may go without a backup.
const BackupAge = 7 * 24 * time.Hour

// addSafekeeping adds advice for a headquarters that would be hard to replace, once other groups depend on it.
func (l *list) addSafekeeping(g *group) {
	servesOthers := grouppath.Parent(g.Group) == "" && len(l.Tree.GetGroups()) > 1
	if !servesOthers || len(g.Members) == 0 || l.now == nil {
		return
	}
	if slices.ContainsFunc(l.all, isSuspension) { // it has nothing that is worth a backup
		return
	}
	mayHaveBackup := func(s *site) bool {
		return s.Safekeeping == nil || l.now.Sub(s.Safekeeping.LastBackup.AsTime()) <= BackupAge
	}
	if !slices.ContainsFunc(g.Members, mayHaveBackup) {
		l.add(Problem{Cause: cause.BackupMissing, Subject: Subject{Group: g.Group},
			Summary: sentence.Quote("no member has made a backup in the last week"),
			Fix:     sentence.New("fix-backup-missing", "make one at a member every day, as fanout-backup.timer does")})
	}
	for _, s := range g.Members {
		if s.Safekeeping.GetHasRootKey() && !states.OfSite(s).Silent() {
			l.add(Problem{Cause: cause.RootKeyOnline, Subject: Subject{Group: g.Group, Site: s.Site},
				Summary: sentence.Quote("root.key is still beside the agent"),
				Fix:     sentence.New("fix-root-key-online", "move root.key to a safe place on a machine that runs no agent")})
		}
	}
}

// addDifferences adds a problem for each member of headquarters that has other values than most members. It can't know which
// are right. A silent member does not count, since it may have been corrected.
func (l *list) addDifferences(g *group) {
	members := slices.DeleteFunc(slices.Clone(g.Members), func(s *site) bool { return states.OfSite(s).Silent() })
	slices.SortFunc(members, func(a, b *site) int { return strings.Compare(a.Site, b.Site) })
	for _, s := range members {
		var keys, others []string
		for _, key := range slices.Sorted(maps.Keys(s.Safekeeping.GetChecksums())) {
			if most := withUsualValue(members, key); !slices.Contains(most, s.Site) {
				keys = append(keys, key)
				others = append(others, most...)
			}
		}
		if len(keys) == 0 {
			continue
		}
		slices.Sort(others)
		l.add(Problem{Cause: cause.MembersDiffer, Subject: Subject{Group: g.Group, Site: s.Site},
			Summary: sentence.New("members-differ", "it differs from %s in %s",
				strings.Join(slices.Compact(others), ", "), strings.Join(keys, ", ")),
			Fix: sentence.New("fix-members-differ",
				"give all members and the standby the same keys and files; restart an agent whose configuration you change")})
	}
}

// withUsualValue returns the members that have the most frequent value of a key.
func withUsualValue(members []*site, key string) (most []string) {
	byValue := map[string][]string{}
	for _, s := range members {
		value, applies := s.Safekeeping.GetChecksums()[key]
		if !applies {
			continue
		}
		byValue[value] = append(byValue[value], s.Site)
		if len(byValue[value]) > len(most) {
			most = byValue[value]
		}
	}
	return most
}
