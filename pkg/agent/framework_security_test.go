// This file has trees with certificates: joins, users and roles.

package agent

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/admin"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	enroll "github.com/fanout-io/fanout/pkg/join"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	"github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// issuingFabric is a fabric whose headquarters issues certificates.
type issuingFabric struct {
	t    *testing.T
	ca   string
	life time.Duration
	hq   *joinedSite
}

// joinedSite is a site of such a fabric.
type joinedSite struct {
	*Agent
	t    *testing.T
	file string
	stop func()
	// options change those of the agent.
	options []func(*Options)
}

// allowedCheck is the address that the checks of rollouts may ask.
const allowedCheck = "https://metrics.example.com"

// newIssuingFabric starts headquarters, as from nothing. Certificates are valid for life.
func newIssuingFabric(t *testing.T, life time.Duration) *issuingFabric {
	t.Helper()
	f := &issuingFabric{t: t, ca: filepath.Join(t.TempDir(), "ca"), life: life}
	must(t, identity.InitCA(f.ca, "example.com"))
	site := enroll.Site{Dir: t.TempDir(), DataDir: t.TempDir(), Group: "hq", Name: "hq-a", TrustDomain: "example.com",
		Host: newHost(t), Registry: config.Registry{Type: "none"}, Authority: f.ca}
	must(t, identity.Issue(f.ca, identity.ID{Group: "hq", Site: "hq-a"}, identity.IssueOptions{OutDir: site.Dir, TTL: life}))
	text, err := site.Config()
	must(t, err)
	text = bytes.Replace(text, []byte("checks: []"), []byte("checks: ["+allowedCheck+"]"), 1)
	file := filepath.Join(site.Dir, enroll.ConfigFile)
	must(t, os.WriteFile(file, text, 0o600))
	f.setCertificateLifetime(file)
	f.hq = &joinedSite{t: t, file: file}
	f.hq.start()
	return f
}

// setCertificateLifetime sets how long the certificates are valid that a member of headquarters issues.
func (f *issuingFabric) setCertificateLifetime(file string) {
	f.t.Helper()
	text, err := os.ReadFile(file)
	if err == nil {
		text = bytes.Replace(text, []byte("authority:\n"), fmt.Appendf(nil, "authority:\n  lifetime: %s\n", f.life), 1)
		err = os.WriteFile(file, text, 0o600)
	}
	must(f.t, err)
}

// start runs the agent of a configuration until the test ends or stop is called.
func (s *joinedSite) start() {
	s.t.Helper()
	text, err := os.ReadFile(s.file)
	must(s.t, err)
	cfg, err := config.Parse(s.file, text, func(string) (string, bool) { return "", false })
	must(s.t, err)
	s.Agent = newAgent(s.t, cfg, s.options...)
	s.stop = run(s.t, s.Agent)
}

// token makes a token, and returns how a site joins with it.
func (f *issuingFabric) token(group, site string, valid time.Duration, hosts ...string) *enroll.Enrollment {
	f.t.Helper()
	token := enroll.NewToken()
	var r *adminv1.CreateTokenResponse
	eventually(f.t, "a token for "+site, func() (err error) {
		r, err = f.hq.admin.CreateToken(f.t.Context(), &adminv1.CreateTokenRequest{
			Group: group, Site: site, Key: token.Key(), Valid: durationpb.New(valid), RegistryHosts: hosts})
		return err
	})
	return &enroll.Enrollment{Token: token, Authorities: r.GetAuthorities(), Addresses: r.GetAddresses(),
		Dial: dialer(f.t), Site: enroll.Site{Dir: filepath.Join(f.t.TempDir(), "etc"),
			DataDir: f.t.TempDir(), Group: group, Name: site, Host: newHost(f.t), Registry: config.Registry{Type: "none"}}}
}

// join lets a site join, and waits until it is attached.
func (f *issuingFabric) join(group, site string) *joinedSite {
	f.t.Helper()
	file, err := f.token(group, site, time.Hour).Enroll(f.t.Context())
	if err != nil {
		f.t.Fatalf("%s: %v", site, err)
	}
	s := &joinedSite{t: f.t, file: file}
	s.start()
	s.waitAttached()
	return s
}

func (s *joinedSite) waitAttached() {
	s.t.Helper()
	eventually(s.t, s.Config.Site+" is attached", func() error {
		if r := s.Node.Roster(); r.Root == "" || r.Parent == "" {
			return errors.New("not yet")
		}
		return nil
	})
}

// waitAuthority waits until a member of headquarters has the current authority, and it is the one whose key is given.
func (s *joinedSite) waitAuthority(key []byte) {
	s.t.Helper()
	eventually(s.t, s.Config.Site+" issues certificates", func() error {
		a, err := s.issuer.Authority(s.t.Context())
		if err == nil && key != nil && !bytes.Equal(a.Key(), key) {
			err = errors.New("of another authority")
		}
		return err
	})
}

func (s *joinedSite) voters(n int) {
	s.t.Helper()
	eventually(s.t, s.Config.Site+" has a root", func() error {
		servers := s.Node.Servers()
		if s.Node.Roster().Root == "" || len(servers) != n {
			return fmt.Errorf("%d members, root %q", len(servers), s.Node.Roster().Root)
		}
		for _, server := range servers {
			if !server.Voter {
				return fmt.Errorf("%s has no vote yet", server.Site)
			}
		}
		return nil
	})
}

// waitCertificate waits until a site has a certificate of an authority, and trusts so many.
func (s *joinedSite) waitCertificate(key []byte, trusted int) {
	s.t.Helper()
	eventually(s.t, s.Config.Site+" has a certificate of the new authority", func() error {
		if got := s.Identity.Certificate().Leaf.AuthorityKeyId; !bytes.Equal(got, key) || len(s.Identity.Authorities()) != trusted {
			return fmt.Errorf("it trusts %d, and its certificate is of %x", len(s.Identity.Authorities()), got)
		}
		return nil
	})
}

// restartWith replaces a part of a site's configuration.
func (s *joinedSite) restartWith(old, text string) {
	s.stop()
	was, err := os.ReadFile(s.file)
	must(s.t, err)
	must(s.t, os.WriteFile(s.file, bytes.Replace(was, []byte(old), []byte(text), 1), 0o600))
	s.start()
}

// revoke revokes the certificates that a site or user has got until now, or undoes that.
func (f *issuingFabric) revoke(req *adminv1.RevokeRequest) {
	f.t.Helper()
	tick(f.t)
	if _, err := f.hq.admin.Revoke(f.t.Context(), req); err != nil {
		f.t.Fatal(err)
	}
}

// addMembers lets two more sites join headquarters, and returns all three when each has the authority.
func (f *issuingFabric) addMembers() (all [3]*joinedSite) {
	f.t.Helper()
	all[0] = f.hq
	for i, site := range []string{"hq-b", "hq-c"} {
		file, err := f.token("hq", site, time.Hour).Enroll(f.t.Context())
		must(f.t, err)
		all[i+1] = &joinedSite{t: f.t, file: file}
		all[i+1].start()
		if got := all[i+1].Config.Authority.Lifetime; got != f.life {
			f.t.Errorf("%s issues certificates for %s, not for %s", site, got, f.life)
		}
	}
	for _, s := range all {
		s.waitAuthority(nil)
		s.voters(len(all))
	}
	return all
}

// asThief returns the context of a call of somebody who has the key of the authority and uses the name of a member.
func (f *issuingFabric) asThief() context.Context {
	f.t.Helper()
	dir := f.t.TempDir()
	must(f.t, identity.Issue(f.ca, f.hq.Identity.ID(), identity.IssueOptions{OutDir: dir}))
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, identity.CertFile), filepath.Join(dir, identity.KeyFile))
	must(f.t, err)
	return peer.NewContext(f.t.Context(), &peer.Peer{Addr: &net.TCPAddr{}, AuthInfo: credentials.TLSInfo{State: tls.ConnectionState{
		HandshakeComplete: true, PeerCertificates: []*x509.Certificate{pair.Leaf}}}})
}

// userClient returns a client of an agent with a new certificate of a user.
func (f *issuingFabric) userClient(name string, s *joinedSite) adminv1.AdminServiceClient {
	f.t.Helper()
	return adminv1.NewAdminServiceClient(f.connOf(name, s))
}

// connOf returns a connection to an agent with a new certificate of a user.
func (f *issuingFabric) connOf(name string, s *joinedSite) grpc.ClientConnInterface {
	f.t.Helper()
	dir := f.t.TempDir()
	must(f.t, identity.Issue(f.ca, identity.ID{User: name}, identity.IssueOptions{OutDir: dir}))
	src, err := identity.Load(identity.Files{Cert: filepath.Join(dir, identity.CertFile),
		Key: filepath.Join(dir, identity.KeyFile), CA: filepath.Join(dir, identity.CACertFile)}, nil)
	must(f.t, err)
	return dialGRPC(f.t, s.Config.Fabric.Listen, src.ClientTLS(nil))
}

// tokenOf is token for a user.
func (f *issuingFabric) tokenOf(c adminv1.AdminServiceClient, group, site string) *enroll.Enrollment {
	f.t.Helper()
	token := enroll.NewToken()
	var r *adminv1.CreateTokenResponse
	eventually(f.t, "a token for "+site, func() (err error) {
		r, err = c.CreateToken(f.t.Context(), &adminv1.CreateTokenRequest{Group: group, Site: site, Key: token.Key()})
		return err
	})
	return &enroll.Enrollment{Token: token, Authorities: r.GetAuthorities(), Addresses: r.GetAddresses(),
		Dial: dialer(f.t), Site: enroll.Site{Dir: filepath.Join(f.t.TempDir(), "etc"),
			DataDir: f.t.TempDir(), Group: group, Name: site, Host: newHost(f.t), Registry: config.Registry{Type: "none"}}}
}

func (f *issuingFabric) server() *admin.Server { return f.hq.admin }

// joinWithHosts lets a site join whose embedded registry serves its network. The token ends after a minute.
func (f *issuingFabric) joinWithHosts(group, site string, hosts ...string) *joinedSite {
	f.t.Helper()
	e := f.token(group, site, time.Minute, hosts...)
	e.Site.Registry, e.Site.RegistryHosts = config.Registry{Listen: e.Site.Host + ":5000"}, hosts
	file, err := e.Enroll(f.t.Context())
	must(f.t, err)
	s := &joinedSite{t: f.t, file: file}
	s.start()
	s.waitAttached()
	return s
}

// actors is a fabric in which alice gives all commands: headquarters with two members, of which only the second one has
// a registry and therefore leads, and a province.
type actors struct {
	*issuingFabric
	second, gd *joinedSite
	image      string // a ref in the registry of the second member
}

func newActors(t *testing.T) *actors {
	t.Helper()
	f := &actors{issuingFabric: newIssuingFabric(t, time.Hour)}
	with := func(group, site string) *joinedSite {
		e := f.token(group, site, time.Hour)
		e.Site.Registry = config.Registry{Type: "oci", URL: embeddedRegistry(t)}
		file, err := e.Enroll(t.Context())
		must(t, err)
		s := &joinedSite{t: t, file: file}
		s.start()
		eventually(t, site+" has a root", func() error {
			if s.Node.Roster().Root == "" {
				return errors.New("not yet")
			}
			return nil
		})
		return s
	}
	f.second = with("hq", "hq-b")
	eventually(t, "the second member leads", func() error {
		if f.second.Node.IsRoot() {
			return nil
		}
		_, err := f.hq.Node.Lead(t.Context(), "hq-b")
		return cmp.Or(err, errors.New("not yet"))
	})
	f.gd = with("hq/gd", "gd-a")
	f.gd.waitAttached()
	<-f.second.Checks.FirstSweep()
	f.image = "app/web:1"
	f.push(f.second)
	return f
}

// push pushes a new image to the registry of a site, which sends no notifications.
func (f *actors) push(s *joinedSite) {
	f.t.Helper()
	ref, err := name.ParseReference(strings.TrimPrefix(s.Config.Registry.URL, "http://")+"/"+f.image, name.Insecure)
	must(f.t, err)
	img, err := random.Image(1024, 1)
	if err == nil {
		err = remote.Write(ref, img, viaTestNetwork(f.t))
	}
	must(f.t, err)
}

// alice returns a client of an agent with alice's certificate.
func (f *actors) alice(s *joinedSite) adminv1.AdminServiceClient {
	f.t.Helper()
	return f.userClient("alice", s)
}

// propose changes the catalog of headquarters. Its agents may change the record meanwhile.
func (f *actors) propose(change func() *catalogv1.Change) {
	f.t.Helper()
	eventually(f.t, "a change for the next command", func() error { return f.hq.member.Change(f.t.Context(), "test", change()) })
}

// revision returns that of the image at headquarters.
func (f *actors) revision() uint64 {
	rec, _ := f.hq.Node.Catalog().Get(refOf(f.image))
	return rec.GetRevision()
}

func keyOf(t *testing.T, dir string) []byte {
	t.Helper()
	a, err := identity.LoadAuthority(dir, "")
	must(t, err)
	return a.Key()
}

func setRoles(t *testing.T, s *admin.Server, bindings ...*catalogv1.AccessBinding) {
	t.Helper()
	eventually(t, "the roles apply", func() error {
		_, err := s.SetAccess(t.Context(), &adminv1.SetAccessRequest{Access: &catalogv1.Access{Bindings: bindings}})
		return err
	})
}

func role(name, user string, groups ...string) *catalogv1.AccessBinding {
	return &catalogv1.AccessBinding{Role: name, Users: []string{user}, Groups: groups}
}

// secured is an agent of the province hq/gd whose listeners use TLS.
type secured struct {
	*Agent
	t  *testing.T
	ca string
}

func runSecured(t *testing.T, change ...func(*config.Config)) *secured {
	t.Helper()
	return runSecuredAs(t, identity.ID{Group: "hq/gd", Site: "gd-a"}, change...)
}

func runSecuredAs(t *testing.T, id identity.ID, change ...func(*config.Config)) *secured {
	t.Helper()
	s := &secured{t: t, ca: t.TempDir()}
	must(t, identity.InitCA(s.ca, "example.com"))
	files := s.issue(id)
	pair := fmt.Sprintf("cert: %s, key: %s", files.Cert, files.Key)
	sp := spec{name: id.Site, group: id.Group, extra: witness + "tls: {" + pair + ", ca: " + files.CA + ", trustDomain: example.com}\n"}
	if id.Group != "hq" {
		sp.parents = []string{freeAddr(t)}
	}
	sp.edit = func(c *config.Config, _ *env.Env) {
		for _, f := range change {
			f(c)
		}
	}
	site := prepareAtHome(t, sp)
	site.settings = strings.Replace(site.settings, "http: {", "http: {tls: {"+pair+"}, ", 1)
	site.start()
	s.Agent = site.agent
	eventually(t, "it leads its group", func() error {
		if !s.Node.IsRoot() {
			return errors.New("not yet")
		}
		return nil
	})
	return s
}

func (s *secured) issue(id identity.ID) identity.Files {
	s.t.Helper()
	dir := s.t.TempDir()
	must(s.t, identity.Issue(s.ca, id, identity.IssueOptions{OutDir: dir}))
	return identity.Files{Cert: filepath.Join(dir, identity.CertFile), Key: filepath.Join(dir, identity.KeyFile),
		CA: filepath.Join(dir, identity.CACertFile)}
}

// clientAs returns a client of the agent's fabric address with a certificate for an ID.
func (s *secured) clientAs(id identity.ID) treev1.TreeServiceClient {
	s.t.Helper()
	src, err := identity.Load(s.issue(id), nil)
	must(s.t, err)
	return treev1.NewTreeServiceClient(dialGRPC(s.t, s.Config.Fabric.Listen, src.ClientTLS(nil)))
}

// bearer calls an agent with a token instead of a certificate.
func (s *secured) bearer() *grpc.ClientConn {
	s.t.Helper()
	conf, err := identity.LoginClientTLS(s.Config.TLS.CA, "example.com", login.Protocol, nil)
	must(s.t, err)
	return dialGRPC(s.t, s.Config.Fabric.Listen, conf)
}

// renewingTree is a tree of supervised sites whose certificates last an hour, and renew.
type renewingTree struct {
	t     *testing.T
	dir   string
	sites map[string]*site
}

// startRenewing starts sites that are named as GROUP/SITE.
func startRenewing(t *testing.T, paths ...string) *renewingTree {
	f := &renewingTree{t: t, dir: t.TempDir()}
	must(t, identity.InitCA(f.dir+"/ca", "example.com"))
	var specs []spec
	for _, path := range paths {
		id := identity.ID{Group: filepath.Dir(path), Site: filepath.Base(path)}
		files := f.issue(id, time.Hour)
		extra := fmt.Sprintf("tls: {cert: %s, key: %s, ca: %s, trustDomain: example.com, renew: true}\n", files.Cert, files.Key, files.CA)
		if id.Group == "hq" {
			extra += fmt.Sprintf("authority: {dir: %s/ca, lifetime: 1h}\n", f.dir)
		}
		specs = append(specs, spec{name: id.Site, group: id.Group, supervised: true, extra: extra})
	}
	f.sites = start(t, specs...)
	return f
}

func (f *renewingTree) issue(id identity.ID, life time.Duration) identity.Files {
	out := filepath.Join(f.dir, id.Site+id.User)
	must(f.t, identity.Issue(f.dir+"/ca", id, identity.IssueOptions{OutDir: out, TTL: life}))
	return identity.Files{Cert: out + "/tls.crt", Key: out + "/tls.key", CA: out + "/ca.crt"}
}

// pushAndWait pushes an image at headquarters, and waits until all sites have it.
func (f *renewingTree) pushAndWait(ref string) {
	f.t.Helper()
	digest := f.sites["hq-a"].push(ref, image(1<<10, 1))
	for _, s := range f.sites {
		s.waitServes(ref, digest)
	}
}
