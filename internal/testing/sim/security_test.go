package sim

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/trust"
)

// A secured tree is as 'fanoutctl init' installs it: with TLS, certificates that renew, signed records and roles.

const roles = `apiVersion: fanout/v1
kind: Access
metadata: {name: default}
spec:
  bindings:
  - {role: admin, users: [admin]}
  - {role: publisher, users: [ci], repositories: ["app/**", "prod/**", "secret/**"]}
  grants:
  - {groups: ["hq/**"], repositories: ["app/**", "prod/**", "secret/**"]}
`

func (s *sim) secured() bool { return s.certificates > 0 }

// writeKeys writes the files of a secured tree.
func (s *sim) writeKeys() {
	write := func(name string, content []byte, err error) {
		s.must(errors.Join(err, os.WriteFile(filepath.Join(s.dir, name), content, 0o600)))
	}
	rootPublic, root, err := ed25519.GenerateKey(nil)
	s.must(err)
	signingPublic, signing, err := ed25519.GenerateKey(nil)
	s.must(err)
	keys := &trust.Document{Version: 1, Ends: time.Now().AddDate(2, 0, 0), Keys: []ed25519.PublicKey{signingPublic}}
	document, err := keys.Sign(root)
	s.must(err)
	content, err := trust.EncodePrivate(signing, document)
	write("signing.key", content, err)
	content, err = trust.EncodePublic(rootPublic)
	write("trust.pub", content, err)
	write("access.yaml", []byte(roles), nil)

	ca := filepath.Join(s.dir, "ca")
	s.must(identity.InitCA(ca, "sim.example"))
	s.must(identity.Issue(ca, identity.ID{User: "ci"}, identity.IssueOptions{OutDir: filepath.Join(s.dir, "ci")}))
	for _, t := range slices.Concat(s.founders, s.sites) {
		t.issueCertificate()
	}
}

// hasExpiredCertificate reports whether the certificate in the site's files has ended.
func (t *site) hasExpiredCertificate() bool {
	dir := filepath.Join(t.s.dir, t.name)
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "tls.crt"), filepath.Join(dir, "tls.key"))
	return err == nil && time.Now().After(pair.Leaf.NotAfter)
}

func (t *site) issueCertificate() {
	s := t.s
	s.must(identity.Issue(filepath.Join(s.dir, "ca"), identity.ID{Group: t.group.path, Site: t.name},
		identity.IssueOptions{OutDir: filepath.Join(s.dir, t.name), TTL: s.certificates}))
}

// securityConfig returns the keys of a site in a secured tree.
func (t *site) securityConfig() string {
	text := "tls: {cert: %[1]s/tls.crt, key: %[1]s/tls.key, ca: %[1]s/ca.crt, trustDomain: sim.example, renew: true}\n" +
		"trust:\n  root: %[2]s/trust.pub\n  records: signed\n"
	if t.group.parent == nil {
		text += "  key: %[2]s/signing.key\nauthority: {dir: %[2]s/ca, lifetime: %[3]s}\naccess: {initial: %[2]s/access.yaml}\n"
	}
	return fmt.Sprintf(text, filepath.Join(t.s.dir, t.name), t.s.dir, t.s.certificates)
}

// dialAsPublisher connects to an agent as a user with the role publisher.
func (t *site) dialAsPublisher(p *process) *grpc.ClientConn {
	dir := filepath.Join(t.s.dir, "ci")
	user, err := identity.Load(identity.Files{Cert: dir + "/tls.crt", Key: dir + "/tls.key", CA: dir + "/ca.crt"}, nil)
	t.s.must(err)
	conn, err := grpc.NewClient("passthrough:///"+t.host.Addr(fabricPort),
		grpc.WithTransportCredentials(credentials.NewTLS(user.ClientTLS(nil))),
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) { return p.Env.Dial(ctx, "tcp", addr) }))
	t.s.must(err)
	return conn
}

// Publish is called by the publisher.
func (p *process) Publish(ctx context.Context, req *adminv1.PublishRequest, _ ...grpc.CallOption) (
	grpc.ServerStreamingClient[adminv1.PublishResponse], error) {
	return p.publisher.Publish(ctx, req)
}

// StartRollout is called by the publisher, whose right the rollout then depends on.
func (p *process) StartRollout(ctx context.Context, req *adminv1.StartRolloutRequest, _ ...grpc.CallOption) (
	*adminv1.StartRolloutResponse, error) {
	return p.publisher.StartRollout(ctx, req)
}
