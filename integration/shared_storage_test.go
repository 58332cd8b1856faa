package integration

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// sharing returns the configuration keys of embedded registries that share a directory.
func sharing(t testing.TB, word string) string {
	return fmt.Sprintf(", shared: %s, data: %q", word, t.TempDir())
}

const noRegistry = "registry: {type: none}\n"

// TestSharedStorage_Long: two registries share a storage. One of them fetches each blob once, and the other one
// finds it there. The same holds for a deletion, its undoing and a repair.
func TestSharedStorage_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	keys := sharing(t, "nas")
	sites := start(t, spec{name: "hq-a", group: "hq", counted: true},
		spec{name: "gd-a", group: "hq/gd", keys: keys, extra: "sweep: {interval: 2s}\n"}, spec{name: "gd-b", group: "hq/gd", keys: keys, extra: "sweep: {interval: 2s}\n"},
		spec{name: "gd-w", group: "hq/gd", extra: noRegistry})
	hq, a, b := sites["hq-a"], sites["gd-a"], sites["gd-b"]
	const size, layers = mib, 3
	before := hq.link.down.Load()
	digest := push(t, hq, "app/web:1", image(t, size, layers))
	waitServes(t, a, "app/web:1", digest)
	waitServes(t, b, "app/web:1", digest)
	hq.waitDeliveredEverywhere("app/web:1", digest)
	if crossed := hq.link.down.Load() - before; crossed > maxLinkBytes(size*layers) {
		t.Errorf("%d bytes crossed for %d", crossed, size*layers)
	}
	ra, rb := a.receivedBytes(), b.receivedBytes()
	if min(ra, rb) != 0 || max(ra, rb) < size*layers {
		t.Errorf("gd-a took %v bytes and gd-b %v: one should have taken all", ra, rb)
	}

	var doc struct{ Digest string }
	hq.ctlJSON(&doc, "unpublish", "app/web:1")
	eventually(t, "the deletion arrives", func() error { return checkGone(t, a, "app/web:1") })
	if got := holdDirs(t, b, "app/web"); len(got) != 1 {
		t.Errorf("holds %v", got)
	}
	hq.ctlJSON(&doc, "undo", "app/web:1")
	waitServes(t, b, "app/web:1", digest)
	hq.waitDeliveredEverywhere("app/web:1", digest)

	// A client moves the tag there. It is moved back, and stays.
	other := push(t, b, "app/web:1", image(t, 1<<16, 1))
	eventually(t, "the tag is moved back", func() error {
		d, err := remote.Head(reference(t, a, "app/web:1"))
		if err == nil && d.Digest.String() != digest {
			err = fmt.Errorf("it shows %s, pushed was %s", d.Digest, other)
		}
		return err
	})
	hq.waitDeliveredEverywhere("app/web:1", digest)
	if after := a.receivedBytes() + b.receivedBytes(); after != ra+rb {
		t.Errorf("%v bytes were taken for what was there", after-ra-rb)
	}
}

// TestSharedStorage_Users: two registries with users share a storage behind a balancer, so each request of a client goes
// to another one. Logins, uploads and pulls continue there, and each push is published once.
func TestSharedStorage_Users(t *testing.T) {
	t.Parallel()
	issue, users := newAuthority(t), filepath.Join(t.TempDir(), "users")
	if err := os.WriteFile(users, []byte("alice:$2y$05$RblEHmdWlLS01Yi.QCXnnOggouLOMJnjTT0lsY/VtY.9flIMhciym\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	site := func(name, group, keys string) spec {
		return spec{name: name, group: group, extra: tlsConfig(issue("--group", group, "--site", name, "--ip", "127.0.0.1")), keys: keys}
	}
	shared := sharing(t, "nas") + ", auth: {htpasswd: " + users + ", anonymousPull: true}"
	sites := start(t, site("hq-a", "hq", shared), site("hq-b", "hq", shared), site("gd-a", "hq/gd", ", auth: {anonymousPull: true}"))
	hq, gd := sites["hq-a"], sites["gd-a"]
	var requests atomic.Int64
	balancer := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true,
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, []string{hq.reg, sites["hq-b"].reg}[requests.Add(1)%2])
		}}
	client := &http.Transport{TLSClientConfig: balancer.TLSClientConfig}
	t.Cleanup(client.CloseIdleConnections)
	through := remote.WithTransport(balancer)
	if err := remote.Write(reference(t, hq, "app/web:1"), image(t, 1<<10, 1), through); err == nil {
		t.Error("a push without a password is accepted")
	}
	for range 3 {
		img := image(t, 1<<16, 3)
		if err := remote.Write(reference(t, hq, "app/web:1"), img, through, remote.WithAuth(&authn.Basic{Username: "alice", Password: "secret"})); err != nil {
			t.Fatal(err)
		}
		want, err := img.Digest()
		if err != nil {
			t.Fatal(err)
		}
		if got, err := remote.Head(reference(t, hq, "app/web:1"), through); err != nil || got.Digest != want {
			t.Errorf("a pull without a password: %v, %v", got, err)
		}
		eventually(t, "gd-a shows the push", func() error {
			got, err := remote.Head(reference(t, gd, "app/web:1"), remote.WithTransport(client))
			if err == nil && got.Digest != want {
				err = fmt.Errorf("it shows %s", got.Digest)
			}
			return err
		})
	}
	var published struct {
		Revision uint64
		Copies   int
	}
	out, code := hq.ctl(append(userFlags(issue("--user", "alice")), "publish", "app/web:1", "--wait", "-o", "json")...)
	if err := json.Unmarshal(out, &published); err != nil || code != 0 || published.Revision != 3 || published.Copies != 1 {
		t.Errorf("revision %d with %d copies after three pushes to one storage: exit %d, %v", published.Revision, published.Copies, code, err)
	}
}
