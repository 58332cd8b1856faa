package main

import (
	"bytes"
	"crypto/ed25519"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/pkg/identity"
)

// TestJoin_UpgradeKey gives a key to a site that has joined before. It changes upgrade.KeysFile, so it is not parallel.
func TestJoin_UpgradeKey(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can install keys")
	}
	dir := t.TempDir()
	defer func(usual string) { upgrade.KeysFile = usual }(upgrade.KeysFile)
	upgrade.KeysFile = filepath.Join(t.TempDir(), "installed.pub")

	write := func(name string, content []byte) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	join := func(site, keyFile string) (string, error) {
		var out bytes.Buffer
		cmd := joinCommand(io.Discard)
		cmd.SetOut(&out)
		cmd.SetArgs([]string{"--group", "hq", "--site", site, "--dir", dir, "--if-missing", "--no-start", "-o", "json", "--upgrade-key", keyFile})
		err := cmd.Execute()
		return out.String(), err
	}

	// The key is checked before anything else, including the missing token.
	if _, err := join("hq-a", write("wrong.pub", []byte("text"))); err == nil || !strings.Contains(err.Error(), "no public key") {
		t.Errorf("a file without a key: %v", err)
	}

	ca := filepath.Join(t.TempDir(), "ca")
	if err := identity.InitCA(ca, "fanout.internal"); err != nil {
		t.Fatal(err)
	}
	if err := identity.Issue(ca, identity.ID{Group: "hq", Site: "hq-a"}, identity.IssueOptions{OutDir: dir}); err != nil {
		t.Fatal(err)
	}
	write("fanoutd.yaml", fmt.Appendf(nil, `{site: hq-a, group: hq, dataDir: %[1]s/data, registry: {type: none},
		raft: {listen: "127.0.0.1:1"}, fabric: {listen: "127.0.0.1:2"},
		tls: {cert: %[1]s/tls.crt, key: %[1]s/tls.key, ca: %[1]s/ca.crt, trustDomain: fanout.internal}}`, dir))
	key := upgrade.Keys{make(ed25519.PublicKey, ed25519.PublicKeySize)}.PEM()
	keyFile := write("upgrade.pub", key)

	if _, err := join("hq-b", keyFile); err == nil {
		t.Error("the flags of another site were accepted")
	}
	for _, want := range []string{`"changed": true`, `"changed": false`} {
		if out, err := join("hq-a", keyFile); err != nil || !strings.Contains(out, want) {
			t.Errorf("got %s and %v, want %s", out, err, want)
		}
	}
	if installed, err := os.ReadFile(upgrade.KeysFile); !bytes.Equal(installed, key) {
		t.Errorf("the installed file has %q: %v", installed, err)
	}
}
