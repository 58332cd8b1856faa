package report

import (
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
)

// addResources adds the disks, and all that expires, to a report.
func (r *Health) addResources(h *treev1.SiteHealth) {
	if now := time.Now(); now.Sub(r.measured) >= diskInterval {
		r.measured, r.dataDisk = now, steadyDisk(r.dataDisk, local.DiskOf(r.Env, r.Config.DataDir))
		if r.Config.Registry.Type == "embedded" {
			r.registryDisk = steadyDisk(r.registryDisk, local.DiskOf(r.Env, r.Config.Registry.Data))
		}
	}
	h.Disk, h.RegistryDisk = r.dataDisk, r.registryDisk
	h.Expiries = r.expiries()
	if r.Identity != nil {
		h.CertificateExpires = timestamppb.New(r.Identity.NotAfter())
		h.CertificateRenews = r.Config.TLS.Renew && r.Issuer.Problem() == ""
	}
}

// steadyDisk returns what to report of a disk. Less free space is reported at once, and more only if it is a
// hundredth of the disk. Otherwise a disk at the edge of a step would be reported again and again.
func steadyDisk(told, now *treev1.Disk) *treev1.Disk {
	if more := now.GetFree() - told.GetFree(); now.GetTotal() == told.GetTotal() && told.GetFree() > 0 &&
		more > 0 && more < now.GetTotal()/100 {
		return told
	}
	return now
}
