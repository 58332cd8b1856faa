package integration

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

const harborInventory = `fanout:
  vars:
    ansible_user: root
    ansible_python_interpreter: /usr/bin/python3
    fanout_wait_seconds: 120
    fanout_harbor_password: %q
    fanout_follow_private: true
  hosts:
    gd-a: {fanout_group: hq/gd, fanout_registry: %q}
    hq-a: {fanout_group: hq, fanout_registry: %q}
`

// harborAccepts reports whether a login works at the Harbor of a host.
func harborAccepts(h *host, url string, login pullLogin) bool {
	h.t.Helper()
	req, err := http.NewRequestWithContext(h.t.Context(), http.MethodGet, url+"/v2/", nil)
	if err != nil {
		h.t.Fatal(err)
	}
	req.SetBasicAuth(login.name, login.secret)
	resp, err := transportIn(h.pid).RoundTrip(req)
	if err != nil {
		h.t.Fatal(err)
	}
	defer resp.Body.Close()
	return resp.StatusCode == http.StatusOK
}

// TestAnsiblePullAccounts_Long sets up, rotates and revokes accounts at the Harbors of headquarters and a province.
func TestAnsiblePullAccounts_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	f := newFleet(t, "gd-a", "hq-a")
	hq, gd := f.hosts["hq-a"], f.hosts["gd-a"]
	hqURL, gdURL := hq.serveEmptyHarbor(), gd.serveEmptyHarbor()
	f.write("inventory.yml", fmt.Sprintf(harborInventory, harbortest.AdministratorPassword, gdURL, hqURL), 0o600)

	const mark = "PullSecret" // each secret has it
	old := pullLogin{name: "robot$clusters", secret: mark + `1 '"$HOME %s\n)`}
	rotated := pullLogin{name: old.name, secret: mark + "2"}
	office := pullLogin{name: "robot$office", secret: mark + "3"}
	changeAccount := func(command string, login pullLogin) {
		hq.appendFile("root/secret", login.secret)
		hq.run(fmt.Sprintf("fanoutctl pull-account %s '%s' --secret-file secret", command, login.name))
		hq.run("rm secret")
	}
	setSecrets := func(a, b pullLogin) {
		text := fmt.Sprintf("fanout_pull_secrets: {%q: %q, %q: %q}", a.name, a.secret, b.name, b.secret)
		f.write("group_vars/fanout.yml", text, 0o600)
	}
	requireWorksAt := func(login pullLogin, want string) {
		t.Helper()
		var got []string
		if harborAccepts(hq, hqURL, login) {
			got = append(got, "hq")
		}
		if harborAccepts(gd, gdURL, login) {
			got = append(got, "gd")
		}
		if strings.Join(got, " ") != want {
			t.Fatalf("%v works at %q, want %q", login, got, want)
		}
	}

	// A text that has lost its digits keeps a site from being installed.
	f.write("numbers.yml", "fanout_settings: {labels: {area: 0755}, subscribe: {keep: 3, tags: {include: [1.10]}}}", 0o600)
	f.stops("install.yml --limit gd-a -e @"+f.dir+"/numbers.yml",
		"in fanout_settings.labels.area, fanout_settings.subscribe.tags.include, which")

	// The province joins after the accounts were created.
	f.write("first.yml", "sites: [hq-a]", 0o600)
	f.play("install.yml --limit hq-a -e @" + f.dir + "/first.yml")
	changeAccount("create --repository '**' --group hq --group hq/gd", old)
	changeAccount("create --repository '**' --group hq", office)
	hq.run("fanoutctl pull-account create 'robot$other' --repository '**' --group hq/gd")
	setSecrets(old, office)
	output := f.play("install.yml -vvv --diff")
	requireWorksAt(old, "hq gd")
	requireWorksAt(office, "hq")
	if err := checkContains(output, "has no secret for robot$other."); err != nil {
		t.Error(err)
	}
	if commands := gd.run("cat commands"); strings.Contains(commands, office.name) || !strings.Contains(commands, "--follow-private") {
		t.Errorf("the province has run\n%s", commands)
	}
	f.changesNothing("pull-accounts.yml")

	// An unreachable site stops no other.
	changeAccount("rotate", rotated)
	setSecrets(rotated, office)
	f.setAddress("gd-a", 0)
	f.stops("pull-accounts.yml", "unreachable=1")
	requireWorksAt(rotated, "hq")
	f.setAddress("gd-a", gd.pid)
	f.setAddress("hq-a", 0)
	f.stops("pull-accounts.yml", "No member of headquarters has answered")
	requireWorksAt(rotated, "hq gd")
	requireWorksAt(old, "")
	f.setAddress("hq-a", hq.pid)

	// A wrong secret delays no revocation. A site that misses the revocation fails.
	gd.run("ip link set eth0 down")
	hq.run("fanoutctl pull-account revoke 'robot$clusters'")
	setSecrets(rotated, pullLogin{name: office.name, secret: mark + "4"})
	failed, _ := f.try("pull-accounts.yml -vvv -e wait_retries=1")
	if err := checkContains(failed, "no valid secret of robot$office", "has not confirmed the current pull accounts"); err != nil {
		t.Error(err)
	}
	requireWorksAt(rotated, "gd")
	requireWorksAt(office, "hq")
	gd.run("ip link set eth0 up")
	f.play("pull-accounts.yml --limit gd-a")
	requireWorksAt(rotated, "")

	traces := output + failed + f.everywhere("journalctl --output=export") + f.everywhere("cat commands") +
		f.everywhere(`sh -c "grep -rsao `+mark+` /root /etc/fanout /var/lib/fanoutd || true"`)
	for _, secret := range []string{mark, harbortest.AdministratorPassword} {
		if strings.Contains(traces, secret) {
			t.Errorf("%s is visible", secret)
		}
	}
}
