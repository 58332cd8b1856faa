package agent

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	crand "crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc/codes"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/identity"
	enroll "github.com/fanout-io/fanout/pkg/join"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestJoin_ThroughTheTree: a city gets its certificate through its province, and a second site becomes a member of an
// existing group.
func TestJoin_ThroughTheTree(t *testing.T) { inWorld(t, testJoinThroughTheTree) }

func testJoinThroughTheTree(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	gd := f.join("hq/gd", "gd-a")
	sz := f.token("hq/gd/sz", "sz-a", time.Hour)
	if want := gd.Config.Fabric.Listen; len(sz.Addresses) != 1 || sz.Addresses[0] != want {
		t.Errorf("the city asks %v, want its province %s", sz.Addresses, want)
	}
	city := f.join("hq/gd/sz", "sz-a")
	if p := city.Config.Fabric.Parents; len(p) != 1 || p[0] != gd.Config.Fabric.Listen {
		t.Errorf("the parents of the city: %v", p)
	}
	second := f.join("hq/gd", "gd-b")
	eventually(t, "both are members", func() error {
		if n := len(second.Node.Servers()); n != 2 {
			return fmt.Errorf("%d members", n)
		}
		return nil
	})
	for name, mode := range map[string]os.FileMode{"tls.key": 0o600, "fanoutd.yaml": 0o600} {
		if fi, err := os.Stat(filepath.Join(filepath.Dir(second.file), name)); err != nil || fi.Mode().Perm() != mode {
			t.Errorf("%s: %v, %v", name, fi, err)
		}
	}
}

// TestJoin_Headquarters: a new member of headquarters lets the checks of rollouts ask the same addresses as the member
// that admits it, since it may lead.
func TestJoin_Headquarters(t *testing.T) { inWorld(t, testJoinHeadquarters) }

func testJoinHeadquarters(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	for group, want := range map[string]string{"hq": "checks: ['" + allowedCheck + "']", "hq/gd": "parents:"} {
		file, err := f.token(group, "new", time.Hour).Enroll(t.Context())
		must(t, err)
		text, err := os.ReadFile(file)
		if err != nil || !strings.Contains(string(text), want) || strings.Contains(string(text), "checks") != (group == "hq") {
			t.Errorf("%s: %v\n%s", group, err, text)
		}
	}
}

// TestJoin_Refusals: a token is good for one site, once, and only at the right fabric.
func TestJoin_Refusals(t *testing.T) { inWorld(t, testJoinRefusals) }

func testJoinRefusals(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	good := f.token("hq/gd", "gd-a", time.Hour)
	good.Addresses[0], _, _ = net.SplitHostPort(good.Addresses[0]) // the usual port
	if _, err := good.Enroll(t.Context()); err != nil {
		t.Fatal(err)
	}
	again := *good // the same machine, after the answer was lost
	must(t, os.Remove(filepath.Join(good.Site.Dir, enroll.ConfigFile)))
	if _, err := again.Enroll(t.Context()); err != nil {
		t.Errorf("the same key again: %v", err)
	}
	thief := *good
	thief.Site.Dir = t.TempDir()
	other := f.token("hq/gd", "gd-b", time.Hour)
	other.Site.Name = "gd-c"
	ended := f.token("hq/gd", "gd-d", time.Millisecond)
	foreign := f.token("hq/gd", "gd-e", time.Hour)
	foreign.Authorities = [][]byte{make([]byte, 32)}
	taken := f.token("hq/gd", "gd-f", time.Hour)
	taken.Site.Dir = good.Site.Dir
	time.Sleep(time.Second)
	for _, tt := range []struct {
		name string
		e    *enroll.Enrollment
		want string
	}{
		{"used", &thief, "used already"},
		{"of another site", other, "is for site gd-b"},
		{"ended", ended, "has ended"},
		{"of another authority", foreign, "checksum"},
		{"over another site", taken, "is for site gd-a"},
	} {
		ctx, cancel := context.WithCancel(t.Context())
		tt.e.Waiting = func(err error) { // which would never help
			t.Errorf("a token %s: it tries again: %v", tt.name, err)
			cancel()
		}
		if _, err := tt.e.Enroll(ctx); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("a token %s: %v, want %q", tt.name, err, tt.want)
		}
		cancel()
	}
	logged, err := f.hq.Calls.Calls(time.Time{}, func(c calls.Call) bool { return c.Action == "Join" })
	var got []string
	for _, c := range logged {
		got = append(got, c.Identity+" "+c.Result+" "+c.Message)
	}
	want := []string{"group/hq/gd/site/gd-a done ", "group/hq/gd/site/gd-a denied this token was used already; make another one"}
	if diff := cmp.Diff(want, got); err != nil || diff != "" { // the others came from the same host
		t.Errorf("the log of calls: %v, -want +got\n%s", err, diff)
	}
}

// TestJoin_BeforeTheAgentAnswers: it goes on trying, also to find out the address of its machine.
func TestJoin_BeforeTheAgentAnswers(t *testing.T) { inWorld(t, testJoinBeforeTheAgentAnswers) }

func testJoinBeforeTheAgentAnswers(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var said error
	e := &enroll.Enrollment{Addresses: []string{newHost(t)}, Dial: dialer(t),
		Site:    enroll.Site{Dir: t.TempDir(), Group: "hq/gd", Name: "gd-a"},
		Waiting: func(err error) { said = err; cancel() }}
	want := e.Addresses[0] + ":7400: connection refused"
	if _, err := e.Enroll(ctx); said == nil || !errors.Is(err, enroll.ErrNoAnswer) || !strings.HasSuffix(said.Error(), want) {
		t.Errorf("it said %v, and returned %v, want %q", said, err, want)
	}
	for _, bad := range []string{"", "hq-a:", "https://hq-a:7400", "hq-a:seven"} {
		e.Addresses = []string{bad}
		if _, err := e.Enroll(t.Context()); err == nil || !strings.Contains(err.Error(), "HOST:PORT") {
			t.Errorf("address %q: %v", bad, err)
		}
	}
}

// TestRenew: certificates renew themselves, also one that ended while its site was off.
func TestRenew(t *testing.T) { inWorld(t, testRenew) }

func testRenew(t *testing.T) {
	f := newIssuingFabric(t, 8*time.Second)
	gd := f.join("hq/gd", "gd-a")
	sz := f.join("hq/gd/sz", "sz-a")
	sz.stop()
	ended, first := sz.Identity.NotAfter(), gd.Identity.NotAfter()
	eventually(t, "the certificates of the others are renewed, and that of the city has ended", func() error {
		if now := time.Now(); now.Before(ended) || !gd.Identity.NotAfter().After(first) || now.After(f.hq.Identity.NotAfter()) {
			return errors.New("not yet")
		}
		return nil
	})
	sz.start()
	sz.waitAttached()
	if !sz.Identity.NotAfter().After(ended) {
		t.Error("the city is attached with an ended certificate")
	}
}

// TestRevoke: open streams of a revoked site and user end, and neither gets in again with its old certificate.
func TestRevoke(t *testing.T) { inWorld(t, testRevoke) }

func testRevoke(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	gd := f.join("hq/gd", "gd-a")
	dir := t.TempDir()
	must(t, identity.Issue(f.ca, identity.ID{User: "alice"}, identity.IssueOptions{OutDir: dir}))
	alice, err := identity.Load(identity.Files{Cert: filepath.Join(dir, identity.CertFile), Key: filepath.Join(dir, identity.KeyFile),
		CA: filepath.Join(dir, identity.CACertFile)}, nil)
	must(t, err)
	for _, s := range []*joinedSite{f.hq, gd} {
		conn := dialGRPC(t, s.Config.Fabric.Listen, alice.ClientTLS(nil))
		stream, err := healthv1.NewHealthClient(conn).Watch(t.Context(), &healthv1.HealthCheckRequest{Service: "live"})
		if err == nil {
			_, err = stream.Recv()
		}
		must(t, err)
		defer func() {
			if _, err := stream.Recv(); err == nil {
				t.Errorf("the stream of a revoked user at %s is open", s.Config.Site)
			}
			if _, err := adminv1.NewAdminServiceClient(conn).Version(t.Context(), &adminv1.VersionRequest{}); err == nil {
				t.Errorf("%s accepts a revoked user", s.Config.Site)
			}
		}()
	}
	f.revoke(&adminv1.RevokeRequest{User: "alice"})
	eventually(t, "the province knows that", func() error {
		if len(gd.Node.Catalog().Access().GetRevocations()) != 1 {
			return errors.New("not yet")
		}
		return nil
	})

	f.revoke(&adminv1.RevokeRequest{Site: "gd-a"})
	eventually(t, "the province is cut off", func() error {
		if gd.Node.Roster().Parent != "" {
			return errors.New("it is attached")
		}
		return nil
	})
	eventually(t, "tree says what is wrong and what brings it back", func() error {
		groups := f.hq.overview.Tree("hq/gd").GetGroups()
		if len(groups) != 1 || len(groups[0].GetMembers()) != 1 || !strings.Contains(groups[0].GetReason(), "gd-a was revoked by local") ||
			!strings.Contains(groups[0].GetMembers()[0].GetTrouble().GetMend(), "token create --group hq/gd --site gd-a") {
			return fmt.Errorf("%v", groups)
		}
		return nil
	})
	if err := gd.issuer.RenewNow(t.Context()); err == nil || !strings.Contains(err.Error(), "was revoked by") {
		t.Errorf("a revoked site renews its certificate: %v", err)
	}
	file, err := f.token("hq/gd", "gd-a", time.Hour).Enroll(t.Context())
	must(t, err)
	old := gd.Config.DataDir
	gd.stop()
	again := &joinedSite{t: t, file: file}
	again.start()
	again.waitAttached()
	if again.Config.DataDir == old {
		t.Error("the same site")
	}
	again.stop()
	f.revoke(&adminv1.RevokeRequest{Site: "gd-a", Undo: true})
	gd.start() // with its old certificate
	gd.waitAttached()
}

// TestRotate: all sites change to a new authority by themselves, also one that was off, while they stay attached.
func TestRotate(t *testing.T) { inWorld(t, testRotate) }

func testRotate(t *testing.T) {
	f := newIssuingFabric(t, time.Minute)
	gd := f.join("hq/gd", "gd-a")
	off := f.join("hq/hn", "hn-a")
	off.stop()
	must(t, identity.RotateCA(f.ca))
	next, err := identity.LoadAuthority(f.ca, "")
	must(t, err)
	changed := func(s *joinedSite, trusted int) {
		t.Helper()
		eventually(t, s.Config.Site+" has changed to the new authority", func() error {
			if got := s.Identity.Certificate().Leaf.AuthorityKeyId; !bytes.Equal(got, next.Key()) || len(s.Identity.Authorities()) != trusted {
				return fmt.Errorf("it trusts %d, and its certificate is of %x", len(s.Identity.Authorities()), got)
			}
			return nil
		})
		if s != f.hq {
			s.waitAttached()
		}
	}
	changed(f.hq, 2)
	if got, err := f.hq.Calls.Calls(time.Time{}, func(c calls.Call) bool { return c.Action == "ReplaceAuthority" }); err != nil || len(got) == 0 {
		t.Errorf("the log of calls has no new authority: %v", err)
	}
	changed(gd, 2)
	must(t, identity.RetireCA(f.ca, false))
	changed(f.hq, 1)
	changed(gd, 1)
	off.start()
	changed(off, 1)
	f.join("hq/gd/sz", "sz-a")
}

// TestRenew_JoinedUnseen: a site joined, and its group was turned off before it reported that. The group may need the
// site for a majority, so the certificate is renewed although the group can't be asked.
func TestRenew_JoinedUnseen(t *testing.T) { inWorld(t, testRenewJoinedUnseen) }

func testRenewJoinedUnseen(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	hn := f.join("hq/hn", "hn-a")
	eventually(t, "headquarters knows the site", func() error {
		if g, _ := f.hq.Node.Catalog().Group("hq/hn"); len(g.GetSites()) != 1 {
			return errors.New("not yet")
		}
		return nil
	})
	hn.stop()
	ca, err := identity.LoadAuthority(f.ca, "")
	must(t, err)
	for issued, want := range map[time.Duration]codes.Code{0: codes.OK, -time.Hour: codes.Unavailable} {
		key, err := ecdsa.GenerateKey(elliptic.P256(), crand.Reader)
		must(t, err)
		chain, err := ca.Issue(identity.ID{Group: "hq/hn", Site: "hn-b"}, key.Public(), time.Now().Add(issued), 2*time.Hour)
		must(t, err)
		req, err := enroll.NewRenewal(tls.Certificate{Certificate: enroll.EncodeChain(chain), PrivateKey: key, Leaf: chain[0]})
		must(t, err)
		if _, err := f.hq.issuer.Renew(t.Context(), req); status.Code(err) != want {
			t.Errorf("a certificate issued %s ago is renewed: %v, want %s", -issued, err, want)
		}
	}
}

// TestToken_BelowANewParent: a script need not wait between the join of a province and the token of its city.
func TestToken_BelowANewParent(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		f := newIssuingFabric(t, time.Hour)
		file, err := f.token("hq/gd", "gd-a", time.Hour).Enroll(t.Context())
		must(t, err)
		create := func() error {
			_, err := f.hq.admin.CreateToken(t.Context(),
				&adminv1.CreateTokenRequest{Group: "hq/gd/sz", Site: "sz-a", Key: enroll.NewToken().Key()})
			return err
		}
		requireError(t, "a province that never starts", create(), "no agent of hq/gd is known")

		created := make(chan error, 1)
		go func() { created <- create() }()
		time.Sleep(time.Second)
		(&joinedSite{t: t, file: file}).start()
		must(t, <-created)
	})
}
