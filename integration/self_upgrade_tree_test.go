// This file has the tree on which the tests of upgrades through the tree run, and their commands.

package integration

import (
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/crane"
	"github.com/google/go-containerregistry/pkg/name"
	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/fanout-io/fanout/internal/names/upgraderef"
	selfupgrade "github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/internal/upgrade/layout"
	"github.com/fanout-io/fanout/pkg/view"
)

const (
	liveBuild     = upgraderef.Repository + ":" + upgraderef.Tag
	localRegistry = "127.0.0.1:5000"
	packagedDir   = "/var/lib/fanoutd"
	witnessSite   = "gd-c"
)

// upgradeTree is a tree of hosts with the real systemd, which have installed the real package.
type upgradeTree struct {
	t   *testing.T
	key string // the file of the release engineer's private key

	hq       *host
	province []*host // It may be empty. The last member is a witness.
	city     *host
	router   *natRouter // hides the city

	// groups has the paths of the groups, from the city up to headquarters.
	groups []string
	// deliveries counts the images of requireAllWork.
	deliveries int
}

// treeShape says which optional parts an upgradeTree has.
type treeShape struct {
	hasProvince bool
	// cityDisk is the size of a separate disk for the city's data, such as "1G". It may be empty.
	cityDisk string
}

// newUpgradeTree sets up a tree with the commands of the manual. It makes the test parallel.
func newUpgradeTree(t *testing.T, shape treeShape) *upgradeTree {
	skipWithoutPrograms(t, "dpkg", "nft", "/lib/systemd/systemd")
	t.Parallel()
	network := newCable(t)
	deb := string(readBuilt(t, upgradablePackage))

	key, publicKey := newUpgradeKey(t)
	u := &upgradeTree{t: t, key: key, groups: []string{"hq/sz", "hq"}}
	u.hq = network.systemdHost("hq-a")
	if shape.hasProvince {
		u.groups = []string{"hq/gd/sz", "hq/gd", "hq"}
		u.province = []*host{network.systemdHost("gd-a"), network.systemdHost("gd-b"), network.systemdHost(witnessSite)}
	}
	u.city = bootSystemd(t, "sz-a")
	u.router = network.connectBehindNAT(u.city)
	t.Cleanup(u.keepLogs)

	if shape.cityDisk != "" {
		u.city.run("mount --mkdir -t tmpfs -o size=" + shape.cityDisk + " disk " + packagedDir)
	}
	for _, h := range u.sites() {
		h.appendFile("root/fanout.deb", deb)
		h.appendFile("root/upgrade.pub", publicKey)
		h.run("dpkg --install fanout.deb")
	}

	u.hq.run("fanoutctl init --site hq-a --upgrade-key upgrade.pub")
	for _, h := range u.province {
		u.join(h, "hq/gd")
	}
	u.join(u.city, u.groups[0])
	u.requireAllWork(packagedVersion)
	t.Log("the tree runs")
	return u
}

// newUpgradeKey returns the file of a new private key, and its public key in PEM.
func newUpgradeKey(t *testing.T) (file, publicKey string) {
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}

	file = filepath.Join(t.TempDir(), "upgrade.key")
	if err := os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), 0o600); err != nil {
		t.Fatal(err)
	}
	return file, string(selfupgrade.Keys{public}.PEM())
}

func (u *upgradeTree) join(h *host, group string) {
	var line string
	eventually(u.t, "a token for "+h.name, func() (err error) {
		line, err = u.hq.try("fanoutctl token create --group " + group + " --site " + h.name)
		return err
	})

	line = strings.TrimSpace(line) + " --service --upgrade-key upgrade.pub"
	if h.name == witnessSite {
		line += " --registry-type none"
	}
	h.run(line)
	u.hq.waitOutput("fanoutctl tree", h.name+` .*(synced|witness)`)
}

func (u *upgradeTree) sites() []*host {
	return slices.Concat([]*host{u.hq}, u.province, []*host{u.city})
}

// keepLogs saves the journal and the state of each site, if the test has failed.
func (u *upgradeTree) keepLogs() {
	if !u.t.Failed() {
		return
	}
	dir := filepath.Join("..", "_artifacts", u.t.Name())
	if err := os.MkdirAll(dir, 0o755); err != nil {
		u.t.Error(err)
	}

	const script = `sh -c 'journalctl --unit fanoutd --output short-precise; cat /var/lib/fanoutd/versions/state.json
		fanoutctl tree; fanoutctl rollout show fanout/upgrade; fanoutctl why fanout/upgrade:live sz-a'`
	for _, h := range u.sites() {
		ctx, cancel := context.WithTimeout(context.Background(), waitLimit)
		out, _ := h.command(ctx, script).CombinedOutput()
		cancel()
		if err := os.WriteFile(filepath.Join(dir, h.name+".log"), out, 0o644); err != nil {
			u.t.Error(err)
		}
	}
	u.t.Log("the logs are in", dir)
}

// writeBuild writes the unsigned build of a program as "make package" does, and returns its directory.
func (u *upgradeTree) writeBuild(version string, program []byte) string {
	u.t.Helper()
	file := filepath.Join(u.t.TempDir(), "fanoutd")
	if err := os.WriteFile(file, program, 0o755); err != nil {
		u.t.Fatal(err)
	}
	dir := filepath.Join(u.t.TempDir(), "upgrade")
	if err := layout.Write(dir, version, map[string]string{"linux/" + runtime.GOARCH: file}); err != nil {
		u.t.Fatal(err)
	}
	return dir
}

// signBuild signs a build, on a machine that has no agent.
func (u *upgradeTree) signBuild(dir, key string) {
	u.t.Helper()
	if out, err := exec.Command(filepath.Join(binaries, "fanoutctl"), "upgrade", "sign", dir, "--key", key).CombinedOutput(); err != nil {
		u.t.Fatalf("signing: %v: %s", err, out)
	}
}

// manifestOfBuild returns the manifest of the build in a directory, and the blob of its config.
func (u *upgradeTree) manifestOfBuild(dir string) (manifest string, config []byte) {
	u.t.Helper()
	build, err := layout.Read(dir)
	if err != nil {
		u.t.Fatal(err)
	}
	content, config, err := build.Manifest()
	if err != nil {
		u.t.Fatal(err)
	}
	return string(content), config
}

// pushBuild pushes the parts of a build to headquarters.
func (u *upgradeTree) pushBuild(version, manifest string, blobs ...[]byte) {
	u.t.Helper()
	tag, err := name.NewTag(localRegistry + "/" + upgraderef.Repository + ":" + version)
	if err != nil {
		u.t.Fatal(err)
	}

	transport := remote.WithTransport(transportIn(u.hq.pid))
	for _, blob := range blobs {
		if err := remote.WriteLayer(tag.Repository, static.NewLayer(blob, types.OCIUncompressedLayer), transport); err != nil {
			u.t.Fatal(err)
		}
	}
	if err := remote.Put(tag, raw{content: manifest, mediaType: types.OCIManifestSchema1}, transport); err != nil {
		u.t.Fatal(err)
	}
}

// release signs a program as a version, and pushes it.
func (u *upgradeTree) release(build func() (string, error), version string) {
	u.t.Helper()
	u.releaseWithKey(build, version, u.key)
}

func (u *upgradeTree) releaseWithKey(build func() (string, error), version, key string) {
	u.t.Helper()
	program := withVersion(u.t, build, version)
	dir := u.writeBuild(version, program)
	u.signBuild(dir, key)
	manifest, config := u.manifestOfBuild(dir)
	u.pushBuild(version, manifest, config, program)
}

// promoteLine writes a plan with one wave for each group, and returns the line that promotes a version with it. The
// city is the canary. canaryKeys are further keys of its wave.
func (u *upgradeTree) promoteLine(version string, canaryKeys ...string) string {
	var waves []string
	for i, group := range u.groups {
		keys := []string{"name: " + filepath.Base(group), "groups: [" + group + "]"}
		if i == 0 {
			keys = append(keys, canaryKeys...)
		}
		waves = append(waves, "{"+strings.Join(keys, ", ")+"}")
	}

	u.hq.run("rm -f plan.yaml")
	u.hq.appendFile("root/plan.yaml", planOf(waves...))
	return "fanoutctl promote " + upgraderef.Repository + ":" + version + " --plan plan.yaml --yes"
}

func (u *upgradeTree) promote(version string, canaryKeys ...string) {
	u.t.Helper()
	u.hq.run(u.promoteLine(version, canaryKeys...))
	u.t.Log("promoted", version)
}

// rollBack rolls the upgrade back, and waits for the end of that.
func (u *upgradeTree) rollBack() {
	u.t.Helper()
	u.hq.run("fanoutctl rollout rollback " + upgraderef.Repository + " --yes")
	u.waitPhase("rolled-back")
}

func (u *upgradeTree) finalize() {
	u.t.Helper()
	out := u.hq.run("fanoutctl rollout finalize " + upgraderef.Repository + " --yes 2>&1")
	if !strings.Contains(out, "The upgrade is final.") {
		u.t.Errorf("finalize does not confirm its success:\n%s", out)
	}
}

// ask runs fanoutctl at headquarters, and decodes its document. A document counts also if the exit code reports a problem.
func (u *upgradeTree) ask(command string, document any) error {
	out, exit := u.hq.try("fanoutctl " + command + " -o json")
	if err := json.Unmarshal([]byte(out), document); err != nil {
		return errors.Join(err, exit)
	}
	return nil
}

// upgradeLimit bounds the wait for a whole upgrade. Each site has a trial, and one that fails may be repeated.
func (u *upgradeTree) upgradeLimit() time.Duration {
	_, limit := trialTimes()
	return waitLimit + time.Duration(len(u.sites())+2)*limit
}

// waitPhase waits until the upgrade has a phase. It fails at once if the upgrade stops in another one.
func (u *upgradeTree) waitPhase(phase string) (rollout shownRollout) {
	u.t.Helper()
	within(u.t, u.upgradeLimit(), "the upgrade is "+phase, func() error {
		rollout = shownRollout{}
		if err := u.ask("rollout show "+upgraderef.Repository, &rollout); err != nil || rollout.Phase == phase {
			return err
		}

		err := fmt.Errorf("it is %s: %s: %+v", rollout.Phase, rollout.Reason, rollout.Waves)
		if slices.Contains([]string{"paused", "succeeded", "failed", "aborted", "rolled-back"}, rollout.Phase) {
			u.t.Fatalf("the upgrade should be %s, but %v", phase, err)
		}
		return err
	})
	u.t.Logf("the upgrade is %s: %s", phase, rollout.Reason)
	return rollout
}

// checkVersions returns an error unless headquarters sees that all sites are in order, and run a version.
func (u *upgradeTree) checkVersions(version string) error {
	var tree view.Tree
	if err := u.ask("tree", &tree); err != nil {
		return err
	}

	count := 0
	for _, group := range tree.Groups {
		for _, member := range group.Members {
			if member.Version != version || member.State == "unreachable" {
				return fmt.Errorf("%s is %s, and has version %s: %s", member.Site, member.State, member.Version, member.Reason)
			}
			count++
		}
	}
	if count != len(u.sites()) {
		return fmt.Errorf("the tree has %d sites, want %d", count, len(u.sites()))
	}
	return nil
}

// requireAllWork waits until all sites run a version, and a new image has reached all registries.
func (u *upgradeTree) requireAllWork(version string) {
	u.t.Helper()
	within(u.t, u.upgradeLimit(), "all sites run "+version, func() error { return u.checkVersions(version) })

	u.deliveries++
	ref := fmt.Sprint("shop/web:", u.deliveries)
	u.waitDelivered(ref, u.push(ref))

	for _, h := range u.sites() {
		h.waitOutput("systemctl is-active fanoutd", "^active")
	}
}

// push pushes a new image to headquarters, and returns its digest.
func (u *upgradeTree) push(ref string) string {
	u.t.Helper()
	img := image(u.t, 1<<10, 1)
	eventually(u.t, "headquarters takes "+ref, func() error { return u.tryPush(ref, img) })
	digest, err := img.Digest()
	if err != nil {
		u.t.Fatal(err)
	}
	return digest.String()
}

func (u *upgradeTree) tryPush(ref string, img ggcr.Image) error {
	return crane.Push(img, localRegistry+"/"+ref, crane.WithTransport(transportIn(u.hq.pid)))
}

// waitDelivered waits until all registries serve an image.
func (u *upgradeTree) waitDelivered(ref, digest string) {
	u.t.Helper()
	for _, h := range u.sites() {
		if h.name != witnessSite {
			eventually(u.t, h.name+" serves "+ref, func() error { return h.checkServes(ref, digest) })
		}
	}
}

// checkServes returns an error unless the host's embedded registry serves an image under a ref.
func (h *host) checkServes(ref, digest string) error {
	got, err := crane.Digest(localRegistry+"/"+ref, crane.WithTransport(transportIn(h.pid)))
	if err == nil && got != digest {
		return fmt.Errorf("it serves %s, want %s", got, digest)
	}
	return err
}

// upgradeState returns what the host has stored about upgrades. It returns the zero value if there is no state.
func (h *host) upgradeState() (state selfupgrade.State) {
	if dir, err := selfupgrade.OpenDir(filepath.Join(h.dir, packagedDir)); err == nil {
		state = dir.State()
	}
	return state
}

// candidatePhase returns the phase of the host's candidate, or "" if it has none.
func (h *host) candidatePhase() selfupgrade.Phase {
	if next := h.upgradeState().Candidate; next != nil {
		return next.Phase
	}
	return ""
}

// waitCandidate waits until the candidate of a host has a phase.
func (u *upgradeTree) waitCandidate(h *host, phase selfupgrade.Phase) {
	u.t.Helper()
	within(u.t, u.upgradeLimit(), fmt.Sprint("the candidate of ", h.name, " is in the phase ", phase), func() error {
		if got := h.candidatePhase(); got != phase {
			return fmt.Errorf("its phase is %q, and the last failure is %+v", got, h.upgradeState().Failure)
		}
		return nil
	})
}

// waitCityRuns waits until headquarters has heard that the city runs a version.
func (u *upgradeTree) waitCityRuns(version string) {
	u.t.Helper()
	within(u.t, u.upgradeLimit(), "the city runs "+version, func() error {
		var tree view.Tree
		if err := u.ask("tree", &tree); err != nil {
			return err
		}
		isCity := func(group view.Group) bool {
			return group.Group == u.groups[0] && len(group.Members) == 1 && group.Members[0].Version == version
		}
		if !slices.ContainsFunc(tree.Groups, isCity) {
			return errors.New("it has another version")
		}
		return nil
	})
}

// waitExplained waits until "why" says some words about the upgrade of a site.
func (u *upgradeTree) waitExplained(h *host, words ...string) {
	u.t.Helper()
	var out string
	eventually(u.t, "why explains the failure at "+h.name, func() error {
		out, _ = u.hq.try("fanoutctl why " + liveBuild + " " + h.name) // Its exit code reports the failure.
		return checkContains(strings.Join(strings.Fields(out), " "), words...)
	})
	u.t.Log(out)
}

// requireStoppedAtCanary waits until the upgrade has paused, and checks that only the city has tried the build.
func (u *upgradeTree) requireStoppedAtCanary() {
	u.t.Helper()
	rollout := u.waitPhase("paused")
	if canary := rollout.Waves[0].Groups[0]; canary.Phase != "failed" {
		u.t.Errorf("the canary is %+v, want it to have failed", canary)
	}

	for _, h := range u.sites() {
		if next := h.upgradeState().Candidate; h != u.city && next != nil && next.Trials > 0 {
			u.t.Errorf("%s has tried the build, too", h.name)
		}
	}
}
