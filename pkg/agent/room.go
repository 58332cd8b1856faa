package agent

import (
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/local"
)

// putResources adds the disks and the certificate to a report.
func (a *Agent) putResources(h *treev1.SiteHealth) {
	a.disks.Mu.Lock()
	defer a.disks.Mu.Unlock()
	if now := time.Now(); now.Sub(a.disks.Checked) >= local.DiskInterval {
		a.disks.Checked, a.disks.Spool, a.disks.Content = now, local.DiskOf(a.env, a.Config.DataDir), nil
		if a.Embedded != nil {
			a.disks.Content = local.DiskOf(a.env, a.Config.Registry.Data)
		}
	}
	h.Disk, h.RegistryDisk = a.disks.Spool, a.disks.Content
	if a.Identity != nil {
		h.CertificateExpires = timestamppb.New(a.Identity.NotAfter())
		h.CertificateRenews = a.Config.TLS.Renew && a.issuer.Problem() == ""
	}
}
