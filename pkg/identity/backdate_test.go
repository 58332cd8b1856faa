package identity_test

import (
	"crypto/x509"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/pkg/identity"
)

func TestCertificates_ClockBehind(t *testing.T) { synctest.Test(t, testCertificatesClockBehind) }

func testCertificatesClockBehind(t *testing.T) {
	const week = 7 * 24 * time.Hour
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir, roots := newCA(t), x509.NewCertPool()
	ca, err := identity.LoadAuthority(dir, domain)
	must(err)
	roots.AddCert(ca.Certificates()[0]) // a node keeps the first CA
	key, err := identity.OwnKey(t.TempDir() + "/key")
	must(err)
	first, err := ca.Issue(gdA, key.Public(), time.Now(), week)
	must(err)

	for _, state := range []string{"new", "rotated"} {
		between := x509.NewCertPool()
		for _, c := range ca.Certificates() {
			between.AddCert(c)
		}
		accepted := func(what string, c *x509.Certificate, behind time.Duration) {
			_, err := c.Verify(x509.VerifyOptions{Roots: roots, Intermediates: between, CurrentTime: time.Now().Add(-behind)})
			if err != nil {
				t.Errorf("%s CA, %s: %v", state, what, err)
			}
		}
		site, err := ca.Renew(gdA, first[0], time.Now(), week)
		must(err)
		accepted("site", site[0], time.Hour)

		user, err := ca.Issue(identity.ID{User: "ann"}, key.Public(), time.Now(), 12*week)
		must(err)
		accepted("user", user[0], 12*time.Hour)
		if at := identity.IssuedAt(user[0]); !at.Equal(time.Now()) {
			t.Errorf("for revocations, it counts as issued at %s", at)
		}

		// Agents of all versions renew when a third of the whole validity is left.
		short, err := ca.Renew(gdA, first[0], time.Now(), 4*time.Minute)
		must(err)
		if c := short[0]; time.Until(c.NotAfter) <= c.NotAfter.Sub(c.NotBefore)/3 {
			t.Error("a short certificate is due for renewal at once")
		}
		der, err := ca.IssueForRegistry(short[0])
		must(err)
		registry, err := x509.ParseCertificate(der)
		must(err)
		accepted("registry", registry, 24*time.Hour)

		time.Sleep(week)
		must(identity.RotateCA(dir))
		ca, err = identity.LoadAuthority(dir, domain)
		must(err)
	}
}
