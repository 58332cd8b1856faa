package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/fanout-io/fanout/internal/upgrade"
)

// TestInit_UpgradeKey changes upgrade.KeysFile, so it is not parallel.
func TestInit_UpgradeKey(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can install keys")
	}
	m := aMachine(t)
	defer func(usual string) { upgrade.KeysFile = usual }(upgrade.KeysFile)
	upgrade.KeysFile = filepath.Join(m.home, "installed.pub")
	first, second := newUpgradeKey(t), newUpgradeKey(t)

	contains(t, m.init("", "--site", "hq-a", "--upgrade-key", first.privateFile).err, "only public keys")
	contains(t, m.init("", "--site", "hq-a", "--upgrade-key", first.publicFile, "--print").out, "site: hq-a")
	if left, err := os.ReadDir(m.home); err != nil || len(left) > 0 {
		t.Fatalf("a wrong key or --print left %v, %v", left, err)
	}

	flags := []string{"--site", "hq-a", "--if-missing", "--upgrade-key"}
	contains(t, m.init("", append(flags, first.publicFile)...).err, upgrade.IDOf(first.public).String())
	contains(t, m.init("", append(flags, second.publicFile)...).out, "It now has the key for upgrades.")
	if reportsChange(t, m.init("", append(flags, first.publicFile, "-o", "json")...)) {
		t.Error("a key that is installed already counts as a change")
	}
	if got := m.read("installed.pub"); got != string(upgrade.Keys{first.public, second.public}.PEM()) {
		t.Errorf("the installed keys are\n%s", got)
	}
}

func TestInit_UpgradeKeyInPod(t *testing.T) {
	flags := pflag.NewFlagSet("init", pflag.ContinueOnError)
	flags.String("upgrade-key", "", "")
	if err := flags.Set("upgrade-key", "upgrade.pub"); err != nil {
		t.Fatal(err)
	}
	if err := checkPodFlags(flags); err == nil || !strings.Contains(err.Error(), "never replaces its program") {
		t.Errorf("got %v", err)
	}
}
