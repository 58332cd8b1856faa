package agent

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	enroll "github.com/fanout-io/fanout/pkg/join"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestRegistryHosts_KeepServing: a node that was set up once pulls after renewals, after new authorities, and after
// the site's own certificate has ended during an outage.
func TestRegistryHosts_KeepServing(t *testing.T) { inWorld(t, testRegistryHostsKeepServing) }

func testRegistryHostsKeepServing(t *testing.T) {
	const life = 5 * time.Minute
	f := newIssuingFabric(t, life)
	gd := f.joinWithHosts("hq/gd", "gd-a", "GD.example.com", "192.0.2.7")
	roots := x509.NewCertPool()
	eventually(t, "headquarters gets the registry's authority", func() error {
		r, err := f.server().RegistryAuthority(t.Context(), &adminv1.RegistryAuthorityRequest{Site: "gd-a"})
		certs, _ := enroll.ParseChain(r.GetCertificates())
		roots.AppendCertsFromPEM(identity.EncodePEM(certs))
		return err
	})
	serves := func(when string) {
		t.Helper()
		for _, host := range []string{"gd.example.com", "192.0.2.7"} {
			node := transport(t)
			node.TLSClientConfig, node.DisableKeepAlives = &tls.Config{RootCAs: roots, ServerName: host}, true
			for _, r := range []struct {
				method, path string
				want         int
			}{{"GET", "/v2/", http.StatusOK}, {"POST", "/v2/app/blobs/uploads/", http.StatusForbidden}} {
				req, _ := http.NewRequestWithContext(t.Context(), r.method, "https://"+gd.Config.Registry.Listen+r.path, nil)
				resp, err := node.RoundTrip(req)
				if err != nil {
					t.Fatalf("%s: %v", when, err)
				}
				if resp.Body.Close(); resp.StatusCode != r.want {
					t.Errorf("%s: %s %s: %s", when, r.method, r.path, resp.Status)
				}
			}
		}
	}
	serves("after the join")
	time.Sleep(life)
	serves("after a renewal")
	for range 2 {
		before := gd.Identity.Certificate().Leaf.AuthorityKeyId
		must(t, identity.RotateCA(f.ca))
		time.Sleep(time.Minute)
		must(t, identity.RetireCA(f.ca, false))
		until(t, "the site trusts only the new authority", func() bool {
			return !bytes.Equal(gd.Identity.Certificate().Leaf.AuthorityKeyId, before) && len(gd.Identity.Authorities()) == 1
		})
		serves("with a new authority")
	}
	f.hq.stop()
	gd.stop()
	time.Sleep(300 * 24 * time.Hour)
	gd.start()
	serves("after ten months without headquarters")
	cert, _ := gd.Identity.RegistryCertificate()
	if id, _, err := identity.CertID(cert.Leaf); err == nil {
		t.Errorf("the registry's certificate identifies %s", id)
	}
}

// TestRegistryHosts_BelongToOneSite: headquarters remembers the hosts of a city that is switched off.
func TestRegistryHosts_BelongToOneSite(t *testing.T) { inWorld(t, testRegistryHostsBelongToOneSite) }

func testRegistryHostsBelongToOneSite(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	gd := f.join("hq/gd", "gd-a")
	sz := f.joinWithHosts("hq/gd/sz", "sz-a", "sz.example.com")
	time.Sleep(2 * time.Minute) // its token ends
	for _, s := range []*joinedSite{sz, gd, f.hq} {
		s.stop()
	}
	f.hq.start()
	greedy := f.token("hq/hn", "hn-a", time.Hour, "hn.example.com")
	for host, want := range map[string]string{
		"SZ.example.com.": "host of site sz-a", "hn.example.com": "host of site hn-a", "*.example.com": "wildcard",
		"gx.example.com:5000": "a port", "0.0.0.0": "not the name", "": "not the name",
	} {
		_, err := f.server().CreateToken(t.Context(), &adminv1.CreateTokenRequest{Group: "hq/gx", Site: "gx-a",
			Key: enroll.NewToken().Key(), RegistryHosts: []string{host}})
		requireError(t, host, err, want)
	}
	greedy.Site.RegistryHosts = []string{"sz.example.com"}
	_, err := greedy.Enroll(t.Context())
	requireError(t, "a witness", err, "only for the agent's own registry")
	greedy.Site.Registry = config.Registry{Listen: greedy.Site.Host + ":5000"}
	_, err = greedy.Enroll(t.Context())
	requireError(t, "a host that the token lacks", err, "did not give sz.example.com")

	gd.start()
	f.token("hq/gd/sz", "sz-a", time.Hour, "sz.example.com") // the city itself may join again
}

// TestJoin_User: the token of a user works once, for that user, until it ends or the user is revoked.
func TestJoin_User(t *testing.T) { inWorld(t, testJoinUser) }

func testJoinUser(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	gd := f.join("hq/gd", "gd-a")
	token := func() *enroll.Enrollment {
		e := &enroll.Enrollment{Token: enroll.NewToken(), Dial: dialer(t)}
		r, err := f.server().CreateToken(t.Context(), &adminv1.CreateTokenRequest{User: "ci", Key: e.Token.Key(),
			Valid: durationpb.New(time.Minute), CertificateLifetime: durationpb.New(48 * time.Hour)})
		must(t, err)
		e.Addresses, e.Authorities = r.GetAddresses(), r.GetAuthorities()
		return e
	}
	dir := t.TempDir()
	joins := func(e *enroll.Enrollment) *x509.Certificate {
		t.Helper()
		if _, err := e.EnrollUser(t.Context(), "ci", dir); err != nil {
			t.Fatal(err)
		}
		s, err := identity.Load(identity.Files{Cert: filepath.Join(dir, "tls.crt"), Key: filepath.Join(dir, "tls.key"),
			CA: filepath.Join(dir, "ca.crt")}, nil)
		if err != nil || s.ID() != (identity.ID{User: "ci"}) || time.Until(s.NotAfter()).Round(time.Hour) != 48*time.Hour {
			t.Fatalf("the certificate: %+v, %v", s, err)
		}
		c := adminv1.NewAdminServiceClient(dialGRPC(t, f.hq.Config.Fabric.Listen, s.ClientTLS(nil)))
		if _, err := c.Tokens(t.Context(), &adminv1.TokensRequest{}); err != nil {
			t.Errorf("a call with the certificate: %v", err)
		}
		return s.Certificate().Leaf
	}
	refused := func(e *enroll.Enrollment, user, dir, want string) {
		t.Helper()
		_, err := e.EnrollUser(t.Context(), user, dir)
		requireError(t, user, err, want)
	}

	e := token()
	refused(e, "root", dir, "is for user ci")
	refused(e, "ci", filepath.Dir(gd.file), "not overwritten")
	refused(f.token("hq/gd", "gd-b", time.Hour), "ci", dir, "is for site gd-b")
	e.Site = f.token("hq", "ci", time.Hour).Site
	_, err := e.Enroll(t.Context())
	requireError(t, "as a site", err, "is for user ci")
	first := joins(e)
	refused(e, "ci", dir, "used already")
	if files, _ := os.ReadDir(dir); len(files) != 3 {
		t.Errorf("the directory has %v", files)
	}
	logged, err := f.hq.Calls.Calls(time.Time{}, func(c calls.Call) bool { return c.Action == "Join" && c.Result == calls.Done })
	if !slices.ContainsFunc(logged, func(c calls.Call) bool { return c.User == "ci" }) {
		t.Errorf("the audit log has %v (%v)", logged, err)
	}

	e = token()
	time.Sleep(2 * time.Minute)
	refused(e, "ci", dir, "has ended")
	e = token()
	f.revoke(&adminv1.RevokeRequest{User: "ci"})
	refused(e, "ci", dir, "not valid")
	e = token()
	e.Addresses = []string{gd.Config.Fabric.Listen}
	if bytes.Equal(identity.KeySum(joins(e)), identity.KeySum(first)) {
		t.Error("the key of the revoked certificate is used again")
	}
}
