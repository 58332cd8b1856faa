package integration

import (
	"crypto/ed25519"
	"path/filepath"
	"strings"
	"testing"

	builds "github.com/fanout-io/fanout/internal/upgrade"
)

// TestAnsibleUpgradeKey_Long installs a fleet with one key for upgrades, and adds another one with a package.
func TestAnsibleUpgradeKey_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	f := newFleet(t, "hq-a", "gd-a")
	f.write("inventory.yml", `fanout:
  vars: {ansible_user: root, ansible_python_interpreter: /usr/bin/python3, fanout_wait_seconds: 120}
  hosts:
    hq-a: {fanout_group: hq}
    gd-a: {fanout_group: hq/gd, fanout_data_dir: /srv/fanout}
`, 0o600)

	newKey := func() string {
		public, _, err := ed25519.GenerateKey(nil)
		if err != nil {
			t.Fatal(err)
		}
		return string(builds.Keys{public}.PEM())
	}
	withKey := func(playbook, text string) string {
		f.write("upgrade.pub", text, 0o600)
		return playbook + " -e fanout_upgrade_key=" + filepath.Join(f.dir, "upgrade.pub")
	}
	requireKeys := func(want string) {
		t.Helper()
		got := f.everywhere(`sh -ec "stat -c %U:%a /etc/fanout-upgrade.pub; cat /etc/fanout-upgrade.pub"`)
		if got != strings.Repeat("root:644\n"+want, len(f.sites)) {
			t.Fatalf("the sites have\n%s\nwant\n%s", got, want)
		}
	}
	first, second := newKey(), newKey()
	private := strings.ReplaceAll(first, "PUBLIC", "PRIVATE")

	f.stops(withKey("install.yml", first+private), "must have only public Ed25519 keys")
	f.play(withKey("install.yml", first))
	requireKeys(first)
	f.changesNothing(withKey("install.yml", first))

	f.dist = quickPackage(t, "2")
	f.stops(withKey("upgrade.yml", private), "must have only public Ed25519 keys")
	f.hasVersions("1 1")
	f.play(withKey("upgrade.yml", "\ufeff"+strings.ReplaceAll(second, "\n", "\r\n")))
	f.hasVersions("2 2")
	requireKeys(first + second)
	f.changesNothing(withKey("upgrade.yml", second))

	if listed := f.hosts["hq-a"].run("tar -tf /var/backups/fanout/before-2.tar"); strings.Contains(listed, "fanout-upgrade") {
		t.Errorf("the backup has the key:\n%s", listed)
	}
}
