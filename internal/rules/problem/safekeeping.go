package problem

import (
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// BackupAge is how long headquarters may go without a backup.
const BackupAge = 7 * 24 * time.Hour

// addSafekeeping adds advice for a headquarters that would be hard to replace, once other groups depend on it.
func (l *list) addSafekeeping(f Facts, g Group) {
	servesOthers := grouppath.Parent(g.Path) == "" && len(f.Groups) > 1
	if !servesOthers || len(g.Sites) == 0 || f.Now == nil {
		return
	}
	if slices.ContainsFunc(l.all, isSuspension) { // it has nothing that is worth a backup
		return
	}
	mayHaveBackup := func(s Site) bool {
		return !s.Safekeeping.Reported || f.Now.Sub(s.Safekeeping.LastBackup) <= BackupAge
	}
	if !slices.ContainsFunc(g.Sites, mayHaveBackup) {
		l.add(Problem{Cause: cause.BackupMissing, Severity: Advice, Subject: Subject{Group: g.Path},
			Summary: sentence.Quote("no member has made a backup in the last week"), Command: "fanoutctl backup FILE",
			Fix: sentence.New("fix-backup-missing", "make one at a member every day, as fanout-backup.timer does")})
	}
	for _, s := range g.Sites {
		if s.Safekeeping.HasRootKey {
			l.add(Problem{Cause: cause.RootKeyOnline, Severity: Advice, Subject: Subject{Group: g.Path, Site: s.Name},
				Summary: sentence.Quote("root.key is still beside the agent"), Command: "fanoutctl doctor",
				Fix: sentence.New("fix-root-key-online", "move root.key to a safe place on a machine that runs no agent")})
		}
	}
}
