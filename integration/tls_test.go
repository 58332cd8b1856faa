package integration

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// TestEmbeddedRegistryTellsWhereHTTPHasTLS: the agent is notified at once of pushes to its own registry,
// whichever authority signed the certificate for its webhooks.
func TestEmbeddedRegistryTellsWhereHTTPHasTLS(t *testing.T) {
	t.Parallel()
	hq := start(t, spec{name: "hq-a", group: "hq"})["hq-a"]
	gd := prepareSite(t, hq, spec{name: "gd-a", group: "hq/gd"})
	issue := newAuthority(t)
	dir := issue("--group", "hq/gd", "--site", "gd-a")
	gd.extra = fmt.Sprintf("http:\n  listen: %s\n  tls: {cert: %s/tls.crt, key: %[2]s/tls.key}\n", gd.http, dir)
	gd.start()
	t.Cleanup(gd.stop)
	digest := push(t, hq, "app/web:1", image(t, 1<<12, 1))
	waitServes(t, gd, "app/web:1", digest)
	push(t, gd, "app/web:1", image(t, 1<<12, 1)) // a drift, which is repaired at once, or minutes later by the sweep
	waitServes(t, gd, "app/web:1", digest)

	// The agent uses a renewed certificate after SIGHUP.
	before := served(t, gd.http)
	renewed := issue("--group", "hq/gd", "--site", "gd-a")
	for _, f := range []string{"tls.crt", "tls.key"} {
		if err := os.Rename(filepath.Join(renewed, f), filepath.Join(dir, f)); err != nil {
			t.Fatal(err)
		}
	}
	if err := gd.cmd.Process.Signal(syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	eventually(t, "http.listen shows the new certificate", func() error {
		if served(t, gd.http) == before {
			return errors.New("it shows the old one")
		}
		return nil
	})
}

// served returns the serial number of a server's certificate.
func served(t testing.TB, addr string) string {
	t.Helper()
	c, err := tls.Dial("tcp", addr, &tls.Config{InsecureSkipVerify: true})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	return c.ConnectionState().PeerCertificates[0].SerialNumber.String()
}

func TestMutualTLS(t *testing.T) {
	t.Parallel()
	issue := newAuthority(t)
	site := func(name, group string) spec {
		return spec{name: name, group: group, extra: tlsConfig(issue("--group", group, "--site", name))}
	}
	sites := start(t, site("hq-a", "hq"), site("hq-b", "hq"), site("hq-c", "hq"), site("gd-a", "hq/gd"), site("sz-a", "hq/gd/sz"))
	digest := push(t, sites["hq-b"], "app/web:1.0", image(t, 1<<12, 2))
	for _, s := range sites {
		waitServes(t, s, "app/web:1.0", digest)
	}
	user := issue("--user", "alice")
	flags := []string{"--tls-cert", user + "/tls.crt", "--tls-key", user + "/tls.key", "--tls-ca", user + "/ca.crt", "--trust-domain", "example.com"}
	if out, code := sites["gd-a"].ctl(append(flags, "tree")...); code != 0 || !strings.Contains(string(out), "sz-a") {
		t.Errorf("tree with a user's certificate: exit %d: %s", code, out)
	}
	if _, code := sites["gd-a"].ctl("tree"); code == 0 {
		t.Error("tree without a certificate was answered")
	}
	// Any member of headquarters can have every site checked, even two groups below, although it can't
	// connect to children.
	sites["hq-c"].publishAndWaitAs(flags, "app/web:1.0")
	if v, code := sites["hq-b"].verify("sz-a", append(flags, "--deep")...); code != 0 || v.State != "equal" || v.Blobs == 0 {
		t.Errorf("verify of all: exit %d, the city is %+v", code, v)
	}
	if out, code := sites["hq-c"].ctl(append(flags, "diff", "hq-a", "sz-a")...); code != 0 {
		t.Errorf("diff: exit %d: %s", code, out)
	}
	img, err := remote.Image(reference(t, sites["sz-a"], "app/web:1.0"))
	if err != nil {
		t.Fatal(err)
	}
	layers, err := img.Layers()
	if err != nil {
		t.Fatal(err)
	}
	lost, err := layers[0].Digest()
	if err != nil {
		t.Fatal(err)
	}
	sites["sz-a"].removeContent(lost.String())
	if v, code := sites["hq-a"].verify("sz-a", append(flags, "sz-a")...); code != 4 || len(v.Differences) != 1 || v.Differences[0].Kind != "missing-blob" {
		t.Errorf("verify of a damaged city: exit %d, %+v", code, v)
	}
	if v, code := sites["hq-a"].verify("sz-a", append(flags, "sz-a", "--repair")...); code != 0 || v.Repaired != 1 {
		t.Errorf("repair of a city: exit %d, %+v", code, v)
	}
	if err := sites["sz-a"].checkStored(lost.String()); err != nil {
		t.Error(err)
	}
}

// TestForeignCertificateIsRefused: a site with a certificate for another group can't start, and one with a
// certificate from another authority can't attach.
func TestForeignCertificateIsRefused(t *testing.T) {
	t.Parallel()
	issue := newAuthority(t)
	other := newAuthority(t)
	sites := start(t, spec{name: "hq-a", group: "hq", extra: tlsConfig(issue("--group", "hq", "--site", "hq-a"))})
	stranger := prepareSite(t, sites["hq-a"], spec{name: "gd-a", group: "hq/gd", extra: tlsConfig(other("--group", "hq/gd", "--site", "gd-a"))})
	stranger.start()
	t.Cleanup(stranger.stop)
	digest := push(t, sites["hq-a"], "app/web:1.0", image(t, 1<<16, 1))
	waitServes(t, sites["hq-a"], "app/web:1.0", digest)
	eventually(t, "the stranger reports the reason why it is not attached", func() error {
		stranger.mu.Lock()
		defer stranger.mu.Unlock()
		if !strings.Contains(stranger.log.String(), "certificate") {
			return fmt.Errorf("nothing of a certificate in its log")
		}
		return nil
	})
	if err := checkServes(t, stranger, "app/web:1.0", digest); err == nil {
		t.Error("a site with a certificate from another authority received an image")
	}
	wrong := prepareSite(t, sites["hq-a"], spec{name: "gd-b", group: "hq/gd", extra: tlsConfig(issue("--group", "hq/hn", "--site", "gd-b"))})
	wrong.start()
	if err := wrong.cmd.Wait(); err == nil {
		t.Error("an agent started with a certificate for another group")
	}
	if log := wrong.log.String(); !strings.Contains(log, "hq/hn") {
		t.Errorf("its log does not say which group the certificate is for: %s", log)
	}
}

// TestEmbeddedRegistryWithUsers: sites whose registries have users and HTTPS receive images as others do, and each user does only what is allowed.
func TestEmbeddedRegistryWithUsers(t *testing.T) {
	t.Parallel()
	issue := newAuthority(t)
	site := func(name, group, auth string) spec {
		dir := issue("--group", group, "--site", name, "--ip", "127.0.0.1")
		return spec{name: name, group: group, extra: tlsConfig(dir), keys: ", auth: {" + auth + "}"}
	}
	users := filepath.Join(t.TempDir(), "users")
	if err := os.WriteFile(users, []byte("alice:$2y$05$RblEHmdWlLS01Yi.QCXnnOggouLOMJnjTT0lsY/VtY.9flIMhciym\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	sites := start(t, site("hq-a", "hq", "htpasswd: "+users), site("gd-a", "hq/gd", "anonymousPull: true"))
	client := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	t.Cleanup(client.CloseIdleConnections)
	over := remote.WithTransport(client)
	img := image(t, 1<<16, 2)
	if err := remote.Write(reference(t, sites["hq-a"], "app/web:1"), img, over); err == nil {
		t.Error("a push without a password is accepted")
	}
	if err := remote.Write(reference(t, sites["hq-a"], "app/web:1"), img, over, remote.WithAuth(&authn.Basic{Username: "alice", Password: "secret"})); err != nil {
		t.Fatal(err)
	}
	eventually(t, "gd-a shows the image", func() error {
		_, err := remote.Get(reference(t, sites["gd-a"], "app/web:1"), over)
		return err
	})
	if err := remote.Write(reference(t, sites["gd-a"], "app/web:1"), image(t, 1<<10, 1), over); err == nil {
		t.Error("a push to a site below headquarters is accepted")
	}
}
