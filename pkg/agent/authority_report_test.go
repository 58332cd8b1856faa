package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/fanout-io/fanout/internal/names/keyid"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/identity"
)

// TestAuthority_SitesReportTheirs: headquarters knows the authorities of a site that does not renew its certificate, also
// after the site has gone offline. The site's doctor warns for as long as it trusts a retired one.
func TestAuthority_SitesReportTheirs(t *testing.T) { inWorld(t, testAuthoritySitesReportTheirs) }

func testAuthoritySitesReportTheirs(t *testing.T) {
	f := newIssuingFabric(t, identity.DefaultTTL)
	f.join("hq/gd", "gd-a")
	city := f.join("hq/gd/sz", "sz-a")
	city.restartWith("renew: true", "renew: false")
	reports := func(issuers, trusted []uint32) {
		t.Helper()
		eventually(t, "headquarters knows the authorities of the city", func() error {
			for _, g := range f.hq.overview.Tree("hq/gd/sz").GetGroups() {
				m := g.GetMembers()[0]
				if keys := m.GetAuthorities(); !m.GetCertificateRenews() && slices.Equal(keys.GetIssuers(), issuers) && slices.Equal(keys.GetTrusted(), trusted) {
					return nil
				}
			}
			return fmt.Errorf("it has %v", f.hq.overview.Tree("hq/gd/sz"))
		})
	}
	warns := func(want bool) {
		t.Helper()
		eventually(t, "the doctor of the city", func() error {
			isOld := func(c diagnose.Check) bool { return c.Name == "old authority" }
			if got := slices.ContainsFunc(city.doctor.Examine(t.Context()), isOld); got != want {
				return fmt.Errorf("it warns: %t", got)
			}
			return nil
		})
	}
	old := []uint32{keyid.Short(keyOf(t, f.ca))}
	must(t, identity.RotateCA(f.ca))
	current := []uint32{keyid.Short(keyOf(t, f.ca))}
	both := slices.Sorted(slices.Values(slices.Concat(old, current)))
	f.hq.waitCertificate(keyOf(t, f.ca), 2)
	reports(old, old)

	must(t, identity.Issue(f.ca, city.Identity.ID(), identity.IssueOptions{OutDir: filepath.Dir(city.file)}))
	reports(both, both)
	warns(false)

	must(t, identity.RetireCA(f.ca, false))
	warns(true)
	bundle, err := os.ReadFile(filepath.Join(f.ca, identity.CACertFile))
	must(t, err)
	must(t, os.WriteFile(city.Config.TLS.CA, bundle, 0o644))
	warns(false)
	reports(both, current)

	city.stop()
	eventually(t, "the city is missed", func() error {
		if state := f.hq.overview.Tree("hq/gd/sz").GetGroups()[0].GetState(); state != "unreachable" {
			return fmt.Errorf("it is %s", state)
		}
		return nil
	})
	reports(both, current)
}
