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

// addResources adds the disks, and all that expires, to a report.
func (r *Health) addResources(h *treev1.SiteHealth) {
	if now := time.Now(); now.Sub(r.measuredAt) >= diskInterval {
		r.measuredAt, r.dataDisk = now, r.measureDisk(r.dataDisk, r.Config.DataDir)
		if r.Config.Registry.Type == "embedded" {
			r.registryDisk = r.measureDisk(r.registryDisk, r.Config.Registry.Data)
		}
		r.safekeeping = r.readSafekeeping()
		r.backupFailure.Store(new(backup.RepeatedFailure(r.Config.DataDir)))
		if r.Identity != nil && !r.Config.TLS.Renew {
			r.Identity.Refresh() // a site with lasting connections has no handshake that would notice new files
		}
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

// readSafekeeping returns nil below headquarters, and without TLS. A fabric without TLS, such as the demo, is a trial on
// one machine.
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

// measureDisk returns what to report of the disk of a folder. told is what was reported before.
func (r *Health) measureDisk(reported *treev1.Disk, dir string) *treev1.Disk {
	return steadyDisk(reported, local.DiskOf(r.Env, dir), r.Env.Now())
}

// steadyDisk returns what to report of a disk. Less free space is reported at once, and more only if it is two steps.
// Otherwise a disk at the edge of a step would be reported again and again. A low disk keeps the time at which it
// became low, so that time causes no report of its own.
func steadyDisk(reported, measured *treev1.Disk, now time.Time) *treev1.Disk {
	if measured == nil {
		return nil
	}
	free := measured.GetFree()
	total := measured.GetTotal()
	gain := free - reported.GetFree()
	smallGain := gain > 0 && gain < 2*notice.DiskStep(reported.GetFree(), total)
	if smallGain && total == reported.GetTotal() && reported.GetFree() > 0 {
		return reported
	}
	if notice.ReportedDisk(free, total) != notice.None {
		measured.LowSince = cmp.Or(reported.GetLowSince(), timestamppb.New(now))
	}
	return measured
}
