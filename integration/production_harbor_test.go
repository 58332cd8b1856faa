package integration

import (
	"flag"
	"fmt"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

var (
	walkOldImages = flag.Int("walk.old", 4, "TestProductionHarbor: the number of images that Harbor has before fanout")
	walkKeep      = flag.Duration("walk.keep", 0, "TestProductionHarbor: keep the tree this long after the walk, and then end the test")
)

const (
	harborWalkPage = "start/production-harbor.md"

	// These are headings of the pages.
	withOneMaster  = "With one master"
	withTwoMasters = "With two masters"
	masterFails    = "A master has failed"
)

var harborWalkSites = []string{"hq-a", "hq-b", "hq-c", "gd-a", "sz-a"}

// TestProductionHarbor_TwoMasters_Long follows docs/start/production-harbor.md beside a Harbor that is in use. It then loses a master as
// docs/fix/emergencies.md shows, and removes fanout again.
func TestProductionHarbor_TwoMasters_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	w := newHarborWalk(t)
	w.installWithout(withOneMaster)
	w.requireImagesAt("harbor-a", "harbor-b", "harbor-gd", "harbor-sz")
	w.keepIfAsked()

	w.follow("fix/emergencies.md", func(h heading) bool { return h.section == masterFails })
	w.images = append(w.images, "shop/web:1.1")
	w.requireImagesAt("harbor-a", "harbor-b", "harbor-gd", "harbor-sz")

	w.follow(harborWalkPage, func(h heading) bool { return h.section == "Remove fanout again" })
	w.requireImagesAt("harbor-a", "harbor-b", "harbor-gd", "harbor-sz")
	for _, name := range harborNames {
		w.harbors.requireNoAgent(name)
	}
}

// TestProductionHarbor_OneMaster_Long follows the other choice of that page. It then adds the second master, as
// docs/install/two-masters.md shows.
func TestProductionHarbor_OneMaster_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	w := newHarborWalk(t)
	w.installWithout(withTwoMasters)
	w.requireImagesAt("harbor-a", "harbor-gd", "harbor-sz")
	w.keepIfAsked()

	w.follow("install/two-masters.md", func(h heading) bool { return h.section == "From one master to two" })
	w.follow(harborWalkPage, func(h heading) bool { return h.isStep(7, 7) })
	w.follow("start/production.md", func(h heading) bool { return h.isStep(10, 10) })
	w.requireImagesAt("harbor-a", "harbor-b", "harbor-gd", "harbor-sz")
	if robots := w.harbors.robots("harbor-a"); slices.Contains(robots, "robot$fanout-hq-b") {
		t.Errorf("the first master still has the robot of hq-b: %q", robots)
	}
}

// isStep reports whether a heading belongs to one of the numbered steps from first to last.
func (h heading) isStep(first, last int) bool {
	var step int
	_, err := fmt.Sscanf(h.section, "%d.", &step)
	return err == nil && first <= step && step <= last
}

// harborWalk is a company that has used Harbor before fanout.
type harborWalk struct {
	*company
	harbors *companyHarbors
	images  []string // all that were pushed to headquarters
}

func newHarborWalk(t *testing.T) *harborWalk {
	skipWithoutPrograms(t, "containerd", "podman", "haproxy", "openssl", "curl")
	t.Parallel()

	network := newCable(t)
	harborsHost := network.harborsHost()
	c := newCompany(t, network, slices.Concat(harborWalkSites, []string{"lb"}))
	w := &harborWalk{company: c, harbors: startCompanyHarbors(c, harborsHost)}

	w.useHarbor()
	w.prepareMachines()
	w.pasted = map[string]string{"secret-file": robotSecret, "password-file": harbortest.AdministratorPassword}
	w.actions = map[string]func(){
		"copy-robots": func() { w.harbors.createRobot("harbor-b", "ci", "pull", "push") },
		"move-name": func() {
			w.addresses["harbor.example.com"] = w.addresses["lb.example.com"]
			w.publishNames()
		},
		"stop-first-master":  func() { w.harbors.stop("harbor-a") },
		"start-first-master": func() { w.harbors.start("harbor-a") },
	}
	return w
}

// useHarbor gives headquarters' Harbor a public and a private project with images, and the robots of the pipeline and the clusters.
func (w *harborWalk) useHarbor() {
	w.harbors.createProject("harbor-a", "library", true)
	w.harbors.createProject("harbor-a", "shop", false)
	w.harbors.createRobot("harbor-a", "ci", "pull", "push")
	w.harbors.createRobot("harbor-a", "clusters", "pull")

	for i := range *walkOldImages {
		repository := []string{"library/base", "shop/web"}[i%2]
		w.push(fmt.Sprintf("%s:0.%d", repository, i/2+1))
	}
}

func (w *harborWalk) push(ref string) {
	w.harbors.push("harbor-a", ref)
	w.images = append(w.images, ref)
}

// prepareMachines does what the page asks for in words, and logs the pipeline in to Harbor.
func (w *harborWalk) prepareMachines() {
	ca := w.harbors.file("ca.crt")
	for _, site := range harborWalkSites {
		w.hosts[site].appendFile("root/harbor-ca.crt", ca)
		// A person types this password at a prompt.
		w.hosts[site].appendFile("root/profile.sh", "export FANOUT_HARBOR_PASSWORD="+harbortest.AdministratorPassword+"\n")
	}

	lb := w.hosts["lb"]
	lb.appendFile("etc/haproxy/harbor-ca.crt", ca)
	lb.appendFile("etc/haproxy/harbor.pem", w.harbors.file("tls.crt")+w.harbors.file("tls.key"))
	for file, source := range map[string]string{
		"lib/systemd/system/haproxy.service":              "/lib/systemd/system/haproxy.service",
		"usr/share/doc/fanout/deploy/haproxy/haproxy.cfg": "../deploy/haproxy/haproxy.cfg",
	} {
		content, err := os.ReadFile(source)
		if err != nil {
			w.t.Fatal(err)
		}
		lb.appendFile(file, string(content))
	}

	ci := w.hosts["ci"]
	ci.appendFile("etc/docker/certs.d/harbor.example.com/ca.crt", ca)
	ci.appendFile("root/profile.sh", "registry=harbor.example.com\n")
	ci.run("podman login harbor.example.com --username 'robot$ci' --password " + robotSecret)
}

// installWithout follows the ten steps without the subsections of the other choice, and then the shared steps.
func (w *harborWalk) installWithout(otherChoice string) {
	followSteps := func(first, last int) {
		w.follow(harborWalkPage, func(h heading) bool { return h.isStep(first, last) && h.subsection != otherChoice })
	}

	followSteps(1, 4)
	w.requireNothingOldHasMoved()
	followSteps(5, 10)
	w.images = append(w.images, "shop/web:1.0")
	w.follow("start/production.md", func(h heading) bool { return h.isStep(8, 10) })

	w.requireStartedOnce(harborWalkSites)
	w.requireLoginAtCity()
}

// requireNothingOldHasMoved checks that the sites have only a new push, once headquarters has seen all old images.
func (w *harborWalk) requireNothingOldHasMoved() {
	hq := w.hosts["hq-a"]
	old := len(w.images)
	hq.waitOutput("fanoutctl publish --existing --dry-run", fmt.Sprintf(`^(\S+\n){%d}$`, old))

	const fresh = "library/base:new"
	w.push(fresh)
	hq.run("fanoutctl publish --wait " + fresh)

	for _, name := range []string{"harbor-b", "harbor-gd", "harbor-sz"} {
		for _, ref := range w.images[:old] {
			// Harbor answers 401 if it lacks the project, too.
			_, err := w.harbors.digest(name, ref, w.harbors.admin)
			if !hasStatus(err, http.StatusNotFound) && !hasStatus(err, http.StatusUnauthorized) {
				w.t.Errorf("nobody has published %s, but reading it at %s gives %v", ref, name, err)
			}
		}
	}
	if _, err := w.harbors.digest("harbor-sz", fresh, w.harbors.admin); err != nil {
		w.t.Errorf("a new push has not reached the city: %v", err)
	}
}

// requireLoginAtCity checks that only the public project is open at the city, and that a node pulls with its old secret.
func (w *harborWalk) requireLoginAtCity() {
	if _, err := w.harbors.digest("harbor-sz", "library/base:0.1", w.harbors.anonymous); err != nil {
		w.t.Errorf("a public image needs a login at the city: %v", err)
	}

	const pull = "ctr images pull --snapshotter native --hosts-dir /etc/containerd/certs.d "
	for _, ref := range []string{"shop/web:0.1", "shop/web:1.0"} {
		if _, err := w.harbors.digest("harbor-sz", ref, w.harbors.anonymous); !hasStatus(err, http.StatusUnauthorized) {
			w.t.Errorf("reading %s at the city without a login: got %v, want a refusal", ref, err)
		}
		w.hosts["node"].run(pull + "--user 'robot$clusters:" + robotSecret + "' harbor.example.com/" + ref)
	}
}

// requireImagesAt checks that some Harbors have all images, with the same digests.
func (w *harborWalk) requireImagesAt(names ...string) {
	var want map[string]string
	for _, name := range names {
		digests := map[string]string{}
		for _, ref := range w.images {
			digest, err := w.harbors.digest(name, ref, w.harbors.admin)
			if err != nil {
				w.t.Fatalf("%s lacks %s: %v", name, ref, err)
			}
			digests[ref] = digest
		}

		if want == nil {
			want = digests
		}
		if diff := cmp.Diff(want, digests); diff != "" {
			w.t.Errorf("the images of %s (-) and %s (+) differ:\n%s", names[0], name, diff)
		}
	}
}

// keepIfAsked leaves the tree to a person, and ends the test afterwards, because that person may have changed anything.
func (w *harborWalk) keepIfAsked() {
	if *walkKeep == 0 {
		return
	}

	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(w.hosts)) {
		fmt.Fprintf(&text, "%-6s nsenter -t %d -m -u -n -p\n", name, w.hosts[name].pid)
	}
	fmt.Printf("The tree runs for %v, or until you remove %s. These commands enter its machines:\n%s",
		*walkKeep, w.harbors.path("hosts"), &text)

	for end := time.Now().Add(*walkKeep); time.Now().Before(end); time.Sleep(time.Second) {
		if _, err := os.Stat(w.harbors.path("hosts")); err != nil {
			break
		}
	}
	w.t.Skip("the tree was kept, so the steps after the walk are left out")
}
