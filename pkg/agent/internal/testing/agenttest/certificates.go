package agenttest

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/identity"
)

// Identity returns the identity of a site, with a certificate of the authority in the directory ca.
func Identity(t *testing.T, ca, group, site string) *identity.Source {
	t.Helper()
	src, err := issue(t, ca, group, site, 0)
	if err != nil {
		t.Fatal(err)
	}
	return src
}

// EndingIdentity returns an identity whose certificate ends soon.
func EndingIdentity(t *testing.T, ca, group, site string) *identity.Source {
	t.Helper()
	for ttl := time.Second; ; ttl *= 2 { // a busy machine may take longer than that to read it
		src, err := issue(t, ca, group, site, ttl)
		if err == nil {
			return src
		}
		if ttl > 10*time.Second {
			t.Fatal(err)
		}
	}
}

// issue returns an error if the certificate can't be read, for example because it has already ended.
func issue(t *testing.T, ca, group, site string, ttl time.Duration) (*identity.Source, error) {
	t.Helper()
	dir := t.TempDir()
	if err := identity.Issue(ca, identity.ID{Group: group, Site: site}, identity.IssueOptions{OutDir: dir, TTL: ttl}); err != nil {
		t.Fatal(err)
	}
	return identity.Load(identity.Files{
		Cert: filepath.Join(dir, identity.CertFile), Key: filepath.Join(dir, identity.KeyFile), CA: filepath.Join(dir, identity.CACertFile),
	}, nil)
}
