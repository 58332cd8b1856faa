package report

import (
	"cmp"
	"strconv"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/app/install/backup"
	"github.com/fanout-io/fanout/internal/auth/htpasswd"
	"github.com/fanout-io/fanout/internal/domain/commonkeys"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/rules/notice"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
)

// addResources adds to a report the free space of the disks, the state of the backups, everything that
// expires, and the site's certificate authorities. What comes from the disks is read at most once in diskInterval.
func (r *Health) addResources(h *treev1.SiteHealth) {
	now := time.Now()
	if now.Sub(r.measuredAt) >= diskInterval {
		r.measuredAt = now
		r.readDisks()
	}

	h.Disk = r.dataDisk
	h.RegistryDisk = r.registryDisk
	h.Expiries = r.expiries()
	h.Safekeeping = r.safekeeping
	if r.Identity != nil {
		h.CertificateExpires = timestamppb.New(r.Identity.NotAfter())
		h.CertificateRenews = r.Config.TLS.Renew && r.Issuer.Problem() == ""
		h.Authorities = r.authorityKeys()
	}
}

// readDisks measures the free space, reads the state of the backups, and reloads the certificate files.
func (r *Health) readDisks() {
	r.dataDisk = r.measureDisk(r.dataDisk, r.Config.DataDir)
	if r.Config.Registry.Type == "embedded" {
		r.registryDisk = r.measureDisk(r.registryDisk, r.Config.Registry.Data)
	}

	r.safekeeping = r.readSafekeeping()
	r.backupFailure.Store(new(backup.RepeatedFailure(r.Config.DataDir)))

	// Unless the agent renews its certificate itself, somebody may have replaced the files. While all connections
	// stay open, no TLS handshake would notice that.
	if r.Identity != nil && !r.Config.TLS.Renew {
		r.Identity.Refresh()
	}
}

// readSafekeeping returns how well this member of headquarters is prepared for the loss of a machine: the time
// of its last backup, and checksums of the settings and keys that all members need. It returns nil below
// headquarters, and without TLS. A fabric without TLS, such as the demo, is only a trial on one machine.
func (r *Health) readSafekeeping() *treev1.Safekeeping {
	if !r.Config.Headquarters() || r.Identity == nil {
		return nil
	}

	s := &treev1.Safekeeping{
		LastBackup: wording.Timestamp(backup.LastTime(r.Config.DataDir)),
		HasRootKey: backup.RootKeyFile(r.Config) != "",
		Checksums:  commonkeys.Checksums(r.Config),
	}
	if r.Config.Trust.Key != "" {
		s.Checksums["trust.key"] = strconv.FormatUint(commonkeys.SigningKeyVersion(r.Config), 10)
	}
	if file, needed := commonkeys.PasswordFile(r.Config); needed {
		users, _ := files.ReadFile(file) // a missing file has no users
		s.Checksums["registry.auth.htpasswd"] = htpasswd.Checksum(users)
	}
	return s
}

// measureDisk measures the disk that contains dir, and returns the value to report. reported is the value in
// the last report.
func (r *Health) measureDisk(reported *treev1.Disk, dir string) *treev1.Disk {
	return steadyDisk(reported, local.DiskOf(r.Env, dir), r.Env.Now())
}

// steadyDisk returns the value to report for a disk, given the last reported value and a new measurement.
//
// The measurement gives the free space in coarse steps. A decrease is reported at once. An increase is
// reported only if it is at least two steps, if the disk was full, or if the disk's size has changed.
// Otherwise a disk at the edge of a step would cause one report after another.
func steadyDisk(reported, measured *treev1.Disk, now time.Time) *treev1.Disk {
	if measured == nil {
		return nil
	}

	if isSmallGain(reported, measured) {
		return reported
	}

	// If the disk is low on space, keep the time at which it became low, since a new time would cause a new
	// report.
	if isLow := notice.ReportedDisk(measured.GetFree(), measured.GetTotal()) != notice.None; isLow {
		measured.LowSince = cmp.Or(reported.GetLowSince(), timestamppb.New(now))
	}
	return measured
}

// isSmallGain reports whether the free space of a disk has grown too little to be worth a new report.
func isSmallGain(reported, measured *treev1.Disk) bool {
	wasFull := reported.GetFree() <= 0
	isResized := measured.GetTotal() != reported.GetTotal()
	if wasFull || isResized {
		return false
	}

	gain := measured.GetFree() - reported.GetFree()
	return gain > 0 && gain < 2*notice.DiskStep(reported.GetFree(), measured.GetTotal())
}
