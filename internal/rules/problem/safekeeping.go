package problem

import (
	"slices"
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
		l.addStandbyPasswords(g, s)
		if s.Safekeeping.GetHasRootKey() && !states.OfSite(s).Silent() {
			l.add(Problem{Cause: cause.RootKeyOnline, Subject: Subject{Group: g.Group, Site: s.Site},
				Summary: sentence.Quote("root.key is still beside the agent"),
				Fix:     sentence.New("fix-root-key-online", "move root.key to a safe place on a machine that runs no agent")})
		}
	}
}

// addStandbyPasswords adds the problem of a standby whose passwords for pushes are those of no other member.
func (l *list) addStandbyPasswords(g *group, s *site) {
	file := s.Safekeeping.GetStandbyHtpasswd()
	isListed := func(p Problem) bool { return p.Cause == cause.StandbyNotReady && p.Subject.Site == s.Site }
	if file == "" || states.OfSite(s).Silent() || slices.ContainsFunc(l.all, isListed) {
		return
	}
	sources := slices.DeleteFunc(slices.Clone(g.Members), func(m *site) bool {
		return m.Safekeeping.GetPushPasswords() == "" || m.Safekeeping.GetStandbyHtpasswd() != ""
	})
	hasSame := func(m *site) bool { return m.Safekeeping.GetPushPasswords() == s.Safekeeping.GetPushPasswords() }
	if len(sources) > 0 && !slices.ContainsFunc(sources, hasSame) {
		l.add(Problem{Cause: cause.StandbyNotReady, Subject: Subject{Group: g.Group, Site: s.Site},
			Summary: sentence.New("standby-passwords", "the standby lacks the current passwords for pushes (htpasswd)"),
			Fix: sentence.New("fix-standby-passwords", "copy the file of registry.auth.htpasswd from %s to %s at the standby",
				sources[0].Site, file)})
	}
}
