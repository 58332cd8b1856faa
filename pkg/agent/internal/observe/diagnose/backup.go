package diagnose

import (
	"time"

	"github.com/fanout-io/fanout/internal/app/install/backup"
	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/phrase"
)

const (
	backupCheckName = "backup"
	fixMakeBackups  = "run fanoutctl backup FILE on this machine every day, or: " +
		"systemctl enable --now fanout-backup.timer && systemctl start fanout-backup"
)

// checkBackup checks the age of the last backup on this machine, which belongs to headquarters.
func (d *Doctor) checkBackup(now time.Time) Check {
	if d.Config.Raft.Standby {
		return pass(backupCheckName, "a standby makes none")
	}

	// A new fabric needs no backup yet. One is due when the catalog has been in use for a while, or when other
	// machines depend on this headquarters. Without TLS, all sites are on this machine.
	isEstablished := d.oldestRecordAge(now) > problem.BackupAge
	servesOtherMachines := d.Config.TLS.Cert != "" && d.hasGroupsBelow()
	due := isEstablished || servesOtherMachines

	return evaluateBackup(d.Config.DataDir, due, now).withCause(cause.BackupMissing)
}

// oldestRecordAge returns how long ago the catalog's oldest record was published, or 0 if there is no record.
func (d *Doctor) oldestRecordAge(now time.Time) time.Duration {
	// Since yields the oldest record first.
	for oldest := range d.Node.Catalog().Since(0) {
		return now.Sub(oldest.GetPublishedAt().AsTime())
	}
	return 0
}

// hasGroupsBelow reports whether the catalog lists any group below this site's group.
func (d *Doctor) hasGroupsBelow() bool {
	for range d.Node.Catalog().Groups() {
		return true
	}
	return false
}

// evaluateBackup checks the age of the last backup of a data directory. due means that there should be a
// backup by now.
func evaluateBackup(dataDir string, due bool, now time.Time) Check {
	const name = backupCheckName
	last := backup.LastTime(dataDir)
	hours := int(max(now.Sub(last), 0).Hours())

	switch {
	case last.IsZero() && due:
		return Warn(name, "none was made on this machine", fixMakeBackups)
	case last.IsZero():
		return pass(name, "none was made on this machine yet; fanoutctl backup makes one")
	case now.Sub(last) > problem.BackupAge:
		return Warn(name, "the last one on this machine is "+phrase.Count(hours/24, "day")+" old", fixMakeBackups)
	}
	return pass(name, "the last one on this machine is less than "+phrase.Count(hours+1, "hour")+" old")
}
