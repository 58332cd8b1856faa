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

// BackupAge is the maximum age of the latest backup of headquarters. After that, a new backup is advised.
const BackupAge = 7 * 24 * time.Hour

// addSafekeeping adds advice if headquarters has no recent backup, or if the root key is still stored beside
// one of its agents. Both would make headquarters hard to replace. It does nothing if g is another group, or
// if no other group depends on headquarters yet.
func (l *list) addSafekeeping(g *group) {
	isHeadquarters := grouppath.Parent(g.Group) == ""
	hasGroupsBelow := len(l.Tree.GetGroups()) > 1
	if !isHeadquarters || !hasGroupsBelow {
		return
	}
	// Without the members or the current time, nothing can be said about backups.
	if len(g.Members) == 0 || l.now == nil {
		return
	}
	// A suspended headquarters has lost its data, is being restored, or was replaced. It has no data that is
	// worth a backup.
	if slices.ContainsFunc(l.problems, isSuspension) {
		return
	}

	if allLackRecentBackup(g.Members, *l.now) {
		l.add(Problem{
			Cause:   cause.BackupMissing,
			Subject: Subject{Group: g.Group},
			Summary: sentence.Quote("no member has made a backup in the last week"),
			Fix:     sentence.New("fix-backup-missing", "make one at a member every day, as fanout-backup.timer does"),
		})
	}

	for _, s := range g.Members {
		if s.Safekeeping.GetHasRootKey() && !states.OfSite(s).IsSilent() {
			l.add(Problem{
				Cause:   cause.RootKeyOnline,
				Subject: Subject{Group: g.Group, Site: s.Site},
				Summary: sentence.Quote("root.key is still beside the agent"),
				Fix:     sentence.New("fix-root-key-online", "move root.key to a safe place on a machine that runs no agent"),
			})
		}
	}
}

// allLackRecentBackup reports whether each of the members is known to have no backup within BackupAge.
func allLackRecentBackup(members []*site, now time.Time) bool {
	for _, s := range members {
		if s.Safekeeping == nil {
			return false // the member does not report on its backups, so it may have one
		}
		if now.Sub(s.Safekeeping.LastBackup.AsTime()) <= BackupAge {
			return false
		}
	}
	return true
}

// addMemberDifferences adds a problem for each member of headquarters whose configuration differs from the
// majority. The majority is not necessarily right. Only members of headquarters report checksums, so other
// groups get no such problem.
//
// A silent member, with which there is no contact, is ignored. Its configuration may have been corrected since
// its last report.
func (l *list) addMemberDifferences(g *group) {
	sums := MemberChecksums{}
	for _, s := range g.Members {
		if !states.OfSite(s).IsSilent() {
			sums[s.Site] = s.Safekeeping.GetChecksums()
		}
	}

	for _, s := range g.Members {
		keys, majoritySites := sums.Differences(s.Site)
		if len(keys) == 0 {
			continue
		}

		l.add(Problem{
			Cause:   cause.MembersDiffer,
			Subject: Subject{Group: g.Group, Site: s.Site},
			Summary: sentence.New("members-differ", "it differs from %s in %s",
				strings.Join(majoritySites, ", "), strings.Join(keys, ", ")),
			Fix: sentence.New("fix-members-differ",
				"repeat the latest change at all members and the standby; doctor says which htpasswd or signing key is the newest"),
		})
	}
}

// addOldStandbys adds a problem for each standby that reports no checksums, although another member does. Such an
// agent is too old to get the passwords for pushes, and addMemberDifferences can't see what else it lacks.
func (l *list) addOldStandbys(g *group) {
	hasChecksums := func(s *site) bool { return len(s.Safekeeping.GetChecksums()) > 0 }
	if !slices.ContainsFunc(g.Members, hasChecksums) {
		return
	}

	for _, s := range g.Members {
		hasReported := s.Safekeeping != nil && !states.OfSite(s).IsSilent()
		if !s.Standby || !hasReported || hasChecksums(s) {
			continue
		}

		l.add(Problem{
			Cause:    cause.StandbyNotReady,
			Severity: Warning,
			Subject:  Subject{Group: g.Group, Site: s.Site},
			Summary: sentence.New("standby-too-old",
				"the standby is too old to take over fully: it may lack the passwords for pushes, and other settings"),
			Fix: sentence.New("fix-standby-too-old", "upgrade its agent; status then names what it lacks"),
		})
	}
}

// MemberChecksums contains the checksums of the configuration values that should be equal at all members of a
// group. The outer map is indexed by the site, and the inner map by the configuration key. A key that does not
// apply to a member is absent.
type MemberChecksums map[string]map[string]string

// Differences returns the configuration keys for which a site does not have the most common value, and the
// sites that have the most common values of these keys. Both lists are sorted.
func (c MemberChecksums) Differences(site string) (keys, majoritySites []string) {
	for _, key := range slices.Sorted(maps.Keys(c[site])) {
		if majority := c.sitesWithCommonestValue(key); !slices.Contains(majority, site) {
			keys = append(keys, key)
			majoritySites = append(majoritySites, majority...)
		}
	}

	slices.Sort(majoritySites)
	return keys, slices.Compact(majoritySites)
}

// sitesWithCommonestValue returns the sites that have the most common value of a configuration key.
//
// It counts the sites in the order of their names. In a tie, the value that reaches the count first wins. So if
// hq-a and hq-b disagree, it returns hq-a.
func (c MemberChecksums) sitesWithCommonestValue(key string) (majority []string) {
	byValue := map[string][]string{}
	for _, site := range slices.Sorted(maps.Keys(c)) {
		value, applies := c[site][key]
		if !applies {
			continue
		}

		byValue[value] = append(byValue[value], site)
		if len(byValue[value]) > len(majority) {
			majority = byValue[value]
		}
	}
	return majority
}
