package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// TestRecovery_Long loses all machines of headquarters, long after a backup and while a city is off. Clients at the sites
// below notice neither that nor the recovery. The tree has the shape of the reference tree, with embedded registries.
func TestRecovery_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	t.Run("backup", func(t *testing.T) {
		t.Parallel()
		d := newDisaster(t)
		d.run(d.restoreBackup)
	})
	t.Run("standby", func(t *testing.T) {
		t.Parallel()
		d := newDisaster(t)
		d.add("dr", "--standby")
		d.ctl(d.hq, "fanoutctl tree", "dr (standby)")
		d.run(d.useStandby)
	})
}

const (
	disasterPolicy = `apiVersion: fanout/v1
kind: Policy
metadata: {name: releases}
spec: {repositories: [prod/**], delivery: staged}
`
	disasterGroups = `apiVersion: fanout/v1
kind: Group
metadata: {name: cities}
spec: {groups: ['hq/*/*'], subscribe: {keep: %d}}
---
apiVersion: fanout/v1
kind: Group
metadata: {name: logins}
spec: {groups: ['hq/gd/**'], pull: {login: ['prod/**']}}
`
)

// disaster is a tree that loses its headquarters.
type disaster struct {
	*operated
	hq        string // the site that takes commands and pushes
	clients   *pollers
	oldSecret string // of the pull account in the backup
	good      string // the digest of prod/api:live before the bad release
}

func newDisaster(t *testing.T) *disaster {
	d := &disaster{operated: newOperated(t, "operate/backup.md"), hq: "hq-a"}
	d.initHeadquarters()
	for _, s := range [][2]string{
		{"hq/gd", "gd-a"}, {"hq/gd/sz", "sz-a"}, {"hq/gd/zh", "zh-a"}, {"hq", "hq-b"}, {"hq", "hq-c"}, {"hq/gd", "gd-b"}, {"hq/gd", "gd-c"},
	} {
		d.join(s[1], "fanoutctl token create --group "+s[0]+" --site "+s[1])
	}
	return d
}

func (d *disaster) run(replaceHeadquarters func()) {
	d.fill()
	d.once(d.commands("Back up headquarters")[0] + " --config " + d.path(d.hq, "etc/fanoutd.yaml"))
	d.changeImages()
	d.changeSettings()
	d.add("gz-a", "--group hq/gd/gz")
	d.clients.add("gz-a", d.at("gz-a").host)

	// This city is ahead of the backup, and behind its province.
	d.clients.setOff("zh-a", true)
	d.kill("zh-a")
	d.deliver("team/app:latest")
	for _, site := range []string{"hq-a", "hq-b", "hq-c"} {
		d.kill(site)
		d.must(os.RemoveAll(d.at(site).dir))
	}

	began := time.Now()
	replaceHeadquarters()
	finished := time.Since(began)
	d.release("prod/web", "3")
	online := time.Since(began)
	d.start("zh-a")
	eventually(d.t, "the registry of zh-a answers", func() error {
		_, err := readWithLogin(d.at("zh-a").host, "", "team/lib/manifests/1")
		return err
	})
	d.clients.setOff("zh-a", false)
	d.clients.waitNewest()
	last := time.Since(began)
	d.requireNothingLost()
	d.t.Logf("%d pulls; after the first command: finished at %.1f s, release in the online cities at %.1f s, in the one that was off at %.1f s",
		d.clients.stop(), finished.Seconds(), online.Seconds(), last.Seconds())
}

// fill creates what the backup has, including a bad release and a leak.
func (d *disaster) fill() {
	d.oldSecret = d.once("fanoutctl pull-account create nodes --group hq/** --repository **")
	d.apply(disasterPolicy)
	d.apply(fmt.Sprintf(disasterGroups, 2))
	d.clients = startPollers(d.t, d.oldSecret)
	d.good = d.release("prod/api", "good")
	d.ctl(d.hq, "fanoutctl rollout watch prod/api:live")
	for _, site := range []string{"gd-a", "gd-b", "gd-c", "sz-a", "zh-a"} {
		d.clients.add(site, d.at(site).host)
	}
	d.release("prod/api", "bad")
	d.release("prod/web", "1")
	d.deliver("team/app:latest", "team/lib:1", "team/lib:2")
	d.push("leak")
	d.once("fanoutctl publish team/app:leak --wait")
	d.once("fanoutctl rollout watch prod/api:live")
	d.once("fanoutctl rollout watch prod/web:live")
}

func (d *disaster) changeImages() {
	d.once("fanoutctl unpublish team/app:leak --purge --yes --wait")
	d.clients.expect("team/app:leak", noImage)
	d.deliver("team/app:latest")
	d.release("prod/web", "2")
	d.clients.expect("prod/api:live", d.good)
	d.once("fanoutctl rollout rollback prod/api:live --yes --wait")
	d.clients.waitNewest()
}

func (d *disaster) changeSettings() {
	d.once("fanoutctl ca revoke user mallory")
	d.apply(fmt.Sprintf(disasterGroups, 4))
	d.deliver("team/lib:3", "team/lib:4") // so the backup's keep would remove two images
	secret := d.once("fanoutctl pull-account rotate nodes")
	d.clients.waitLogin(secret, nil)
	d.clients.useSecret(secret)
	d.once("fanoutctl pull-account rotate nodes --finish")
	d.clients.waitLogin(d.oldSecret, errLoginRefused)
	d.clients.expectRefused(d.oldSecret)
}

func (d *disaster) restoreBackup() {
	steps := d.commands("Restore headquarters on a new machine")
	d.once(steps[0] + " --no-service --dir " + d.at(d.hq).dir)
	d.start(d.hq)
	d.t.Log(d.ctl(d.hq, steps[1]+" --yes", "The restore is finished"))
}

func (d *disaster) useStandby() {
	d.hq = "dr"
	d.t.Log(d.once("fanoutctl restore --from-standby --yes --config " + d.path("dr", "etc/fanoutd.yaml")))
}

// requireNothingLost checks that the new headquarters has the later changes, too, and gives them to a new city.
func (d *disaster) requireNothingLost() {
	d.ctl(d.hq, "fanoutctl tree", "7 sites: 7 synced")
	d.ctl(d.hq, "fanoutctl access list", "mallory")
	d.ctl(d.hq, "fanoutctl get -o yaml", "keep: 4")
	d.clients.waitNewestAt(d.hq, d.at(d.hq).host)
	d.add("fs-a", "--group hq/gd/fs")
	d.clients.add("fs-a", d.at("fs-a").host)
	d.deliver("team/app:latest")
}

// once runs a command at headquarters, which must succeed at the first attempt.
func (d *disaster) once(line string) string {
	d.t.Helper()
	out, err := d.try(d.hq, line)
	if err != nil {
		d.t.Fatalf("%v\n%s", err, out)
	}
	return strings.TrimSpace(out)
}

func (d *disaster) add(site, flags string) {
	line := strings.Fields(d.once("fanoutctl token create --site " + site + " " + flags))
	d.stop[site] = d.at(site).agent(append(line[1:], d.at(site).flags()...)...)
}

func (d *disaster) apply(documents string) {
	file := filepath.Join(d.home, "settings.yaml")
	d.must(os.WriteFile(file, []byte(documents), 0o600))
	d.once("fanoutctl apply -f " + file)
}

// pushFor pushes a new image to ref, which the clients may get as pulled from now on.
func (d *disaster) pushFor(ref, pulled string) string {
	img := image(d.t, 1<<10, 1)
	digest, err := img.Digest()
	d.must(err)
	target, err := name.ParseReference(d.at(d.hq).host+":5000/"+ref, name.Insecure)
	d.must(err)
	d.clients.expect(pulled, digest.String())
	d.must(remote.Write(target, img))
	return digest.String()
}

func (d *disaster) deliver(refs ...string) {
	d.t.Helper()
	for _, ref := range refs {
		d.pushFor(ref, ref)
	}
	d.clients.waitNewest()
}

// release promotes a new image to the tag live, and waits until the clients have pulled it.
func (d *disaster) release(repository, tag string) (digest string) {
	d.t.Helper()
	ref := repository + ":" + tag
	digest = d.pushFor(ref, repository+":live")
	d.once("fanoutctl promote " + ref + " --as live --yes")
	d.clients.waitNewest()
	return digest
}
