package main

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/internal/upgrade/layout"
)

// upgradeKey is a key pair, with its files as openssl writes them.
type upgradeKey struct {
	public                  ed25519.PublicKey
	privatePEM              string
	privateFile, publicFile string
}

func newUpgradeKey(t *testing.T) upgradeKey {
	t.Helper()
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}

	m := aMachine(t)
	privatePEM := string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
	return upgradeKey{
		public:      public,
		privatePEM:  privatePEM,
		privateFile: m.write("upgrade.key", privatePEM),
		publicFile:  m.write("upgrade.pub", string(upgrade.Keys{public}.PEM())),
	}
}

// endorse returns the file in which k endorses another key.
func (k upgradeKey) endorse(t *testing.T, other upgradeKey) string {
	t.Helper()
	r := runCtl(t, "upgrade", "endorse", other.publicFile, "--key", k.privateFile)
	if r.code != 0 {
		t.Fatalf("%+v", r)
	}
	return aMachine(t).write("endorsement", r.out)
}

// unsignedBuild returns the directory of a build of version 1.2.3, whose program has the content "program".
func unsignedBuild(t *testing.T) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "upgrade")
	programs := map[string]string{"linux/amd64": aMachine(t).write("fanoutd", "program")}
	if err := layout.Write(dir, "1.2.3", programs); err != nil {
		t.Fatal(err)
	}
	return dir
}

func readBuild(t *testing.T, dir string) *upgrade.Build {
	t.Helper()
	build, err := layout.Read(dir)
	if err != nil {
		t.Fatal(err)
	}
	return build
}

func TestUpgradeSign(t *testing.T) {
	t.Parallel()
	dir := unsignedBuild(t)
	first, second := newUpgradeKey(t), newUpgradeKey(t)

	r := runCtl(t, "upgrade", "sign", dir, "--key", first.privateFile)
	contains(t, r.out, "version 1.2.3 for linux/amd64 with key "+upgrade.IDOf(first.public).String(),
		" docker://REGISTRY/fanout/upgrade:1.2.3\n", "fanoutctl promote fanout/upgrade:1.2.3 --plan PLAN\n")
	if again := runCtl(t, "upgrade", "sign", dir, "--key", first.privateFile); again != r {
		t.Errorf("the second run gives %+v, and the first %+v", again, r)
	}

	r = runTyping(t, second.privatePEM, "upgrade", "sign", dir, "--key", "-", "-o", "json")
	contains(t, r.out, `"signatures": 2`, `"ref": "fanout/upgrade:1.2.3"`)
	for _, key := range []upgradeKey{first, second} {
		if err := readBuild(t, dir).Verify(upgrade.Keys{key.public}); err != nil {
			t.Error(err)
		}
	}
}

func TestUpgradeSign_Endorsements(t *testing.T) {
	t.Parallel()
	dir := unsignedBuild(t)
	oldest, older, newest := newUpgradeKey(t), newUpgradeKey(t), newUpgradeKey(t)
	args := []string{"upgrade", "sign", dir, "--key", newest.privateFile, "--endorsement", oldest.endorse(t, older)}

	r := runCtl(t, args...)
	contains(t, r.err, "leads to no signature", upgrade.IDOf(older.public).String())
	if r.code != exitFailed || len(readBuild(t, dir).Envelope.Signatures) > 0 {
		t.Errorf("a chain with a gap has changed the build: %+v", r)
	}

	args = append(args, "--endorsement", older.endorse(t, newest))
	for range 2 {
		contains(t, runCtl(t, args...).out, "Signatures: 1. Endorsements: 2.")
	}
	if err := readBuild(t, dir).Verify(upgrade.Keys{oldest.public}); err != nil {
		t.Error(err)
	}
}

func TestUpgradeVerify(t *testing.T) {
	t.Parallel()
	dir := unsignedBuild(t)
	key, other := newUpgradeKey(t), newUpgradeKey(t)
	requireRefused := func(key upgradeKey, words string) {
		t.Helper()
		r := runCtl(t, "upgrade", "verify", dir, "--key", key.publicFile)
		contains(t, r.err, words)
		if r.code != exitFailed {
			t.Errorf("%+v", r)
		}
	}

	requireRefused(key, "not signed")
	runCtl(t, "upgrade", "sign", dir, "--key", key.privateFile)
	contains(t, runCtl(t, "upgrade", "verify", dir, "--key", key.publicFile).out, "1.2.3 for linux/amd64 is signed")
	requireRefused(other, upgrade.IDOf(key.public).String())

	if err := os.WriteFile(layout.BlobPath(dir, upgrade.ProgramOf([]byte("program")).Digest), []byte("changed"), 0o644); err != nil {
		t.Fatal(err)
	}
	requireRefused(key, "was changed")
}

func TestUpgrade_Refuses(t *testing.T) {
	t.Parallel()
	dir, changed := unsignedBuild(t), unsignedBuild(t)
	program := layout.BlobPath(changed, upgrade.ProgramOf([]byte("program")).Digest)
	if err := os.WriteFile(program, []byte("changed"), 0o644); err != nil {
		t.Fatal(err)
	}
	key := newUpgradeKey(t)
	twoKeys := aMachine(t).write("two.pub", string(upgrade.Keys{key.public, newUpgradeKey(t).public}.PEM()))

	tests := []struct {
		args []string
		want string
	}{
		{[]string{"sign", dir}, "required flag"},
		{[]string{"sign", dir, "--key", key.publicFile}, "no private key"},
		{[]string{"sign", t.TempDir(), "--key", key.privateFile}, "not a build for upgrades"},
		{[]string{"sign", changed, "--key", key.privateFile}, program + " was changed"},
		{[]string{"sign", dir, "--key", key.privateFile, "--endorsement", key.publicFile}, "not an endorsement"},
		{[]string{"sign", dir, "--key", "-", "--endorsement", "-"}, "only one file"},
		{[]string{"endorse", key.privateFile, "--key", key.privateFile}, "only public keys"},
		{[]string{"endorse", key.publicFile, "--key", key.privateFile}, "the older key"},
		{[]string{"endorse", twoKeys, "--key", key.privateFile}, "has 2 keys"},
	}
	for _, test := range tests {
		r := runCtl(t, slices.Concat([]string{"upgrade"}, test.args)...)
		if r.code == 0 || r.out != "" || !strings.Contains(r.err, test.want) {
			t.Errorf("%q: %+v; want %q", test.args, r, test.want)
		}
	}
}
