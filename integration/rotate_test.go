package integration

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/trust"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// issuerOf returns the ID of the key that signed the certificate in a directory.
func issuerOf(t testing.TB, dir string) []byte {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(dir, "tls.crt"))
	if err != nil {
		t.Fatal(err)
	}
	block, _ := pem.Decode(data)
	cert, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		t.Fatal(err)
	}
	return cert.AuthorityKeyId
}

// rotation is a tree whose keys are replaced.
type rotation struct {
	t        *testing.T
	ca, keys string            // directories of the authority and of the keys for signed records
	dirs     map[string]string // of the certificates, by site
	signing  []string          // trust.key of headquarters' agents
	sites    map[string]*site
	digests  map[string]string // pushed images
}

func (r *rotation) ctl(args ...string) {
	r.t.Helper()
	if out, err := exec.Command(filepath.Join(binaries, "fanoutctl"), args...).CombinedOutput(); err != nil {
		r.t.Fatalf("fanoutctl %v: %v: %s", args, err, out)
	}
}

func newRotation(t *testing.T) *rotation {
	r := &rotation{t: t, ca: filepath.Join(t.TempDir(), "ca"), keys: filepath.Join(t.TempDir(), "trust"),
		dirs: map[string]string{}, digests: map[string]string{}}
	r.ctl("ca", "init", "--dir", r.ca, "--trust-domain", "example.com")
	r.ctl("trust", "init", "--dir", r.keys)
	secured := func(name, group, trust, more string) spec {
		r.dirs[name] = filepath.Join(t.TempDir(), "issued")
		r.ctl("ca", "issue", "--ca-dir", r.ca, "--out", r.dirs[name], "--group", group, "--site", name, "--ttl", "1m")
		return spec{name: name, group: group, counted: name == "gd-a", hurried: true, extra: fmt.Sprintf(
			"tls: {cert: %[1]s/tls.crt, key: %[1]s/tls.key, ca: %[1]s/ca.crt, trustDomain: example.com, renew: true}\n"+
				"trust: {root: %s/root.pub, records: signed%s}\n%s", r.dirs[name], r.keys, trust, more)}
	}
	master := func(name, more string) spec {
		file := filepath.Join(t.TempDir(), "signing.key")
		r.signing = append(r.signing, file)
		return secured(name, "hq", ", key: "+file, more)
	}
	specs := []spec{master("hq-a", fmt.Sprintf("authority: {dir: %s, lifetime: 1m}\n", r.ca)), master("hq-b", ""), master("hq-c", ""),
		secured("gd-a", "hq/gd", "", ""), secured("sz-a", "hq/gd/sz", "", "")}
	r.copySigning(r.signing...)
	r.sites = start(t, specs...)
	return r
}

// copySigning copies the signing key to agents of headquarters.
func (r *rotation) copySigning(to ...string) {
	r.t.Helper()
	data, err := os.ReadFile(filepath.Join(r.keys, "signing.key"))
	for _, file := range to {
		err = errors.Join(err, os.WriteFile(file, data, 0o600))
	}
	if err != nil {
		r.t.Fatal(err)
	}
}

// replaceSigning copies the signing key to one agent after another. Meanwhile one leads that still has the old file.
func (r *rotation) replaceSigning(leader string) {
	r.t.Helper()
	r.copySigning(r.signing[0])
	user := filepath.Join(r.t.TempDir(), "user")
	r.ctl("ca", "issue", "--ca-dir", r.ca, "--out", user, "--user", "alice")
	eventually(r.t, leader+" leads headquarters", func() error {
		if out, code := r.sites["hq-a"].ctl(append(userFlags(user), "member", "lead", leader)...); code != 0 {
			return fmt.Errorf("exit %d: %s", code, out)
		}
		return nil
	})
	r.push()
	r.copySigning(r.signing[1:]...)
}

// push pushes an image at one of the masters.
func (r *rotation) push() {
	r.t.Helper()
	ref := fmt.Sprintf("app/web:%d", len(r.digests))
	r.digests[ref] = push(r.t, r.sites[[]string{"hq-a", "hq-b", "hq-c"}[len(r.digests)%3]], ref, image(r.t, 1<<14, 1))
}

// knows returns an error until a site has a version of the list of signing keys.
func (r *rotation) knows(site string, version uint64) error {
	data, err := os.ReadFile(filepath.Join(r.sites[site].dir, "raft", "trust"))
	if err != nil {
		return err
	}
	var told treev1.Trust
	if err := proto.Unmarshal(data, &told); err != nil {
		return err
	}
	d, err := trust.OpenDocument(nil, told.GetDocument())
	if err == nil && d.Version != version {
		err = fmt.Errorf("%s has version %d of the signing keys, not %d", site, d.Version, version)
	}
	return err
}

// TestRotate_UnderLoad_Long: pushes and a large transfer go on while all sites change to a new authority and a new signing
// key, and drop the old ones. Each image arrives everywhere, and the large one is not sent again.
func TestRotate_UnderLoad_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	r := newRotation(t)
	const size = 24 * mib
	link := r.sites["gd-a"].link
	first := issuerOf(t, r.dirs["sz-a"])
	r.push()
	waitServes(t, r.sites["sz-a"], "app/web:0", r.digests["app/web:0"])
	link.throttle(192 << 10) // so that the transfer goes on during all of it
	before := link.down.Load()
	r.digests["large/image:1"] = push(t, r.sites["hq-b"], "large/image:1", image(t, size, 1))
	link.waitCarried(t, before, mib)

	r.ctl("ca", "rotate", "--dir", r.ca)
	r.ctl("trust", "rotate", "--dir", r.keys)
	r.replaceSigning("hq-b")
	eventually(t, "all sites have new keys", func() error {
		r.push()
		for name, dir := range r.dirs {
			if bytes.Equal(issuerOf(t, dir), first) {
				return fmt.Errorf("%s has a certificate of the old authority", name)
			}
		}
		return r.knows("sz-a", 2)
	})
	r.ctl("ca", "rotate", "--dir", r.ca, "--finish", "--server", "unix:"+filepath.Join(filepath.Dir(r.sites["hq-a"].dir), "s"))
	r.ctl("trust", "retire", "--dir", r.keys)
	r.replaceSigning("hq-c")
	eventually(t, "no site trusts the old keys", func() error {
		r.push()
		for name, dir := range r.dirs {
			if data, err := os.ReadFile(filepath.Join(dir, "ca.crt")); err != nil || bytes.Count(data, []byte("BEGIN CERTIFICATE")) != 1 {
				return fmt.Errorf("%s trusts the old authority, %v", name, err)
			}
		}
		return r.knows("sz-a", 3)
	})
	r.push()
	t.Logf("%d images were pushed; %d of %d bytes have crossed the link, which broke %d times", len(r.digests), link.down.Load()-before, size, link.breaks.Load())
	link.unthrottle()
	for ref, digest := range r.digests {
		for _, s := range r.sites {
			waitServes(t, s, ref, digest)
		}
	}
	const (
		perPush = 24 << 10                 // including its manifest and record
		lost    = streams*piece + buffered // when a connection ends with its certificate
	)
	most := maxLinkBytes(size+int64(len(r.digests))*perPush) + mib + link.breaks.Load()*lost
	requireBytesBetween(t, "everything", link.down.Load()-before, size, most)
}
