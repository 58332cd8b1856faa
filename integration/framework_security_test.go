// This file has certificates for sites and users.

package integration

import (
	"crypto/tls"
	"fmt"
	"os/exec"
	"path/filepath"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/fanout-io/fanout/pkg/identity"
)

// newAuthority creates a certificate authority with fanoutctl, like a user. issue returns the configuration for
// a site's certificate.
func newAuthority(t testing.TB) (issue func(args ...string) string) {
	t.Helper()
	return newAuthorityIn(t, filepath.Join(t.TempDir(), "ca"))
}

// newAuthorityIn is newAuthority in a given directory.
func newAuthorityIn(t testing.TB, ca string) (issue func(args ...string) string) {
	t.Helper()
	ctl := func(args ...string) {
		t.Helper()
		if out, err := exec.Command(filepath.Join(binaries, "fanoutctl"), args...).CombinedOutput(); err != nil {
			t.Fatalf("fanoutctl %v: %v: %s", args, err, out)
		}
	}
	ctl("ca", "init", "--dir", ca, "--trust-domain", "example.com")
	return func(args ...string) string {
		out := filepath.Join(t.TempDir(), "issued")
		ctl(append([]string{"ca", "issue", "--ca-dir", ca, "--out", out}, args...)...)
		return out
	}
}

func tlsConfig(dir string) string {
	return fmt.Sprintf("tls: {cert: %[1]s/tls.crt, key: %[1]s/tls.key, ca: %[1]s/ca.crt, trustDomain: example.com}\n", dir)
}

// userFlags returns the flags of fanoutctl for the certificate in a directory.
func userFlags(dir string) []string {
	return []string{"--tls-cert", dir + "/tls.crt", "--tls-key", dir + "/tls.key", "--tls-ca", dir + "/ca.crt", "--trust-domain", "example.com"}
}

// certificate loads the certificate in a directory. It is not verified, so it may have expired.
func certificate(t testing.TB, dir string) *tls.Certificate {
	t.Helper()
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, identity.CertFile), filepath.Join(dir, identity.KeyFile))
	if err != nil {
		t.Fatal(err)
	}
	return &pair
}

// dialAs connects to an agent with a certificate, or with none.
func dialAs(t testing.TB, addr string, cert *tls.Certificate) *grpc.ClientConn {
	t.Helper()
	config := &tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS13}
	if cert != nil {
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return cert, nil }
	}
	return dialWith(t, addr, config)
}

func dialWith(t testing.TB, addr string, config *tls.Config, more ...grpc.DialOption) *grpc.ClientConn {
	t.Helper()
	more = append(more, grpc.WithTransportCredentials(credentials.NewTLS(config)))
	conn, err := grpc.NewClient("passthrough:///"+addr, more...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}
