package agent

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"golang.org/x/crypto/bcrypt"

	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/identity"
)

// TestRegistryAccess: agents use their own registries with HTTPS and users as without: they publish, deliver, sweep
// and collect garbage, and doctor finds nothing wrong.
func TestRegistryAccess(t *testing.T) { inWorld(t, testRegistryAccess) }

func testRegistryAccess(t *testing.T) {
	dir := t.TempDir()
	ca, cert, users := filepath.Join(dir, "ca"), filepath.Join(dir, "cert"), filepath.Join(dir, "users")
	must(t, identity.InitCA(ca, "example.com"))
	hash, err := bcrypt.GenerateFromPassword([]byte("secret"), bcrypt.MinCost)
	must(t, err)
	must(t, os.WriteFile(users, []byte("alice:"+string(hash)), 0o600))
	gates := map[string]*gate{}
	var ips []net.IP
	for group, auth := range map[string]string{"hq": "htpasswd: " + users, "hq/gd": "anonymousPull: true"} {
		addr := freeAddr(t)
		host, _, _ := net.SplitHostPort(addr)
		ips = append(ips, net.ParseIP(host))
		gates[group] = &gate{url: "http://" + addr, config: fmt.Sprintf(
			"{type: embedded, listen: %q, tls: {cert: %s, key: %s}, auth: {%s}}",
			addr, filepath.Join(cert, identity.CertFile), filepath.Join(cert, identity.KeyFile), auth)}
	}
	must(t, identity.Issue(ca, identity.ID{User: "server"}, identity.IssueOptions{OutDir: cert, IPs: ips}))
	pem, err := os.ReadFile(filepath.Join(cert, identity.CACertFile))
	must(t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)
	client := transport(t)
	client.TLSClientConfig = &tls.Config{RootCAs: roots}

	sites := runTree(t, gates, "hq", "hq/gd")
	ref := func(group string) name.Reference {
		r, err := name.ParseReference(sites[group].reg + "/app/web:1")
		must(t, err)
		return r
	}
	img, err := random.Image(4096, 3)
	must(t, err)
	if err := remote.Write(ref("hq"), img, remote.WithTransport(client)); err == nil {
		t.Error("a push without a login is accepted")
	}
	if err := remote.Write(ref("hq"), img, remote.WithTransport(client),
		remote.WithAuth(&authn.Basic{Username: "alice", Password: "secret"})); err != nil {
		t.Fatal(err)
	}
	eventually(t, "hq/gd shows the image", func() error {
		got, err := remote.Get(ref("hq/gd"), remote.WithTransport(client))
		if want, _ := img.Digest(); err == nil && got.Digest != want {
			return fmt.Errorf("it shows %s", got.Digest)
		}
		return err
	})
	if img, err = random.Image(4096, 3); err != nil {
		t.Fatal(err)
	}
	if err := remote.Write(ref("hq/gd"), img, remote.WithTransport(client)); err == nil {
		t.Error("a push below headquarters is accepted")
	}
	for group, s := range sites {
		eventually(t, group+" has all rights", func() error { // on a busy machine, a check may time out
			for _, c := range s.doctor.CheckRights(t.Context()) {
				if c.State != diagnose.CheckOK {
					return fmt.Errorf("%+v", c)
				}
			}
			return nil
		})
		if _, err := s.Embedded.Collect(t.Context()); err != nil {
			t.Errorf("%s: %v", group, err)
		}
	}
}
