package integration

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// TestStandby_Long follows docs/operate/backup.md#a-standby-for-headquarters, from init to a fix that reaches a city.
func TestStandby_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("it runs five agents")
	}
	t.Parallel()
	o := newOperated(t)
	read := func(site, name string) []byte {
		data, err := os.ReadFile(o.path(site, name))
		o.must(err)
		return data
	}
	join := func(at, site, flags string) {
		line := strings.Fields(o.ctl(at, "fanoutctl token create --site "+site+" "+flags))
		o.stop[site] = o.at(site).agent(append(line[1:], o.at(site).flags()...)...)
	}
	o.initHeadquarters()
	o.join("gd-a", "fanoutctl token create --group hq/gd --site gd-a")
	o.join("sz-a", "fanoutctl token create --group hq/gd/sz --site sz-a")
	join("hq-a", "dr", "--standby")
	t.Log(o.ctl("hq-a", "fanoutctl member list", "standby"), o.ctl("hq-a", "fanoutctl tree", "dr (standby)"))
	eventually(t, "the standby has the authority", func() error {
		_, err := os.Stat(o.path("dr", "etc/ca/ca.crt"))
		return err
	})

	// The key and the settings change after the standby has joined.
	o.stop["hq-a"]()
	o.ctl("hq-a", "fanoutctl trust renew --dir "+o.path("hq-a", "etc/trust"))
	changed := append(read("hq-a", "etc/fanoutd.yaml"), "publish: {exclude: [scratch/**]}\n"...)
	o.must(os.WriteFile(o.path("hq-a", "etc/fanoutd.yaml"), changed, 0o600))
	o.start("hq-a")
	eventually(t, "status names the key", func() error {
		out, _ := o.try("hq-a", "fanoutctl status")
		return checkContains(out, "lacks the current signing key")
	})
	o.must(os.WriteFile(o.path("dr", "etc/signing.key"), read("hq-a", "etc/trust/signing.key"), 0o600))
	o.push("1")
	o.waitServes("sz-a", "1", true)
	o.ctl("hq-a", "fanoutctl status")

	restore := "fanoutctl restore --from-standby --yes --config " + o.path("dr", "etc/fanoutd.yaml") + " --registry-host " + o.at("dr").host
	before := read("dr", "etc/fanoutd.yaml")
	_, err := o.try("dr", restore)
	o.must(checkContains(fmt.Sprint(err), "still answers"))
	if !bytes.Equal(before, read("dr", "etc/fanoutd.yaml")) {
		t.Fatal("the refused command has changed the configuration")
	}

	o.stop["hq-a"]()
	began := time.Now()
	_, err = o.try("dr", restore)
	o.must(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(read("hq-a", "etc/ca.crt"))
	secure := remote.WithTransport(&http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}})
	login := &authn.Basic{Username: "alice", Password: strings.TrimSpace(string(read("dr", "etc/users/alice/password")))}
	o.must(remote.Write(o.ref("dr", "fix"), image(t, 1<<10, 1), secure, remote.WithAuth(login)))
	o.waitServes("sz-a", "fix", true)
	t.Logf("the fix has reached the city after %s", time.Since(began))
	if remote.Write(o.ref("dr", "anonymous"), image(t, 1<<10, 1), secure) == nil {
		t.Error("a push needs no login")
	}
	o.must(checkContains(string(read("dr", "etc/fanoutd.yaml")), "scratch/**"))
	_, err = o.try("dr", restore)
	o.must(err)

	// The province forwards a new city's request, as it does renewals, although it was configured with the old address.
	o.start("hq-a")
	o.ctl("hq-a", "fanoutctl member list")
	join("dr", "gz-a", "--group hq/gd/gz")
	o.waitServes("gz-a", "1", true)
	o.ctl("dr", "fanoutctl tree", "4 sites: 4 synced")
}
