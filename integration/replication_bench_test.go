package integration

import (
	"encoding/binary"
	"flag"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

var replicationRounds = flag.Int("replication.rounds", 3, "BenchmarkReplication: how often each tool does each kind of work")

// BenchmarkReplication gives the same work to fanout and to Harbor's own replication, in turns, and prints the medians.
//
// It needs the real Harbors of TestHarbor, and for three targets also C and D. The core of Harbor A must listen on
// 127.0.0.1:8080, since its replication calls it there. It counts the requests to a Harbor if a variable such as
// FANOUT_TEST_HARBOR_A_ACCESS_LOG names the log of its proxy. The replication reads its source past that proxy.
//
//	integration/testdata/updates.sh /tmp/updates history
//	go test ./integration -run '^$' -bench Replication -benchtime 1x -timeout 2h -args -deltas.dir /tmp/updates
func BenchmarkReplication(b *testing.B) {
	for _, w := range []replicationWork{
		{name: "one", targets: []string{"B"}, run: (*contest).pushSmallImages},
		{name: "three", targets: []string{"B", "C", "D"}, run: (*contest).pushSmallImages},
		{name: "slow", targets: []string{"B"}, slow: true, run: (*contest).pushSmallImages},
		{name: "releases", targets: []string{"B"}, slow: true, run: (*contest).pushReleases},
	} {
		b.Run(w.name, w.compare)
	}
}

type replicationWork struct {
	name    string
	targets []string // the letters of their Harbors
	slow    bool     // the link has 10 Mbit/s, and a round trip of 50 ms
	run     func(*contest) contestCost
}

// contestCost has a figure for each of contestUnits.
type contestCost [len(contestUnits)]float64

var contestUnits = [...]string{"s", "source-requests", "target-requests", "machine-cpu-s", "agents-cpu-s", "link-MB"}

func (w replicationWork) compare(b *testing.B) {
	tools := []struct {
		name    string
		connect func(*contest)
		costs   []contestCost
	}{{name: "fanout", connect: (*contest).startAgents}, {name: "harbor", connect: (*contest).addRules}}
	for round := range *replicationRounds {
		for turn := range tools {
			tool := &tools[(round+turn)%len(tools)]
			b.Run(fmt.Sprint(tool.name, "-", round+1), func(b *testing.B) {
				c := newContest(b, w)
				tool.connect(c)
				c.warmUp()
				cost := w.run(c)
				tool.costs = append(tool.costs, cost)
				b.ReportMetric(0, "ns/op") // that includes the setup
				for i, unit := range contestUnits {
					b.ReportMetric(cost[i], unit)
				}
			})
		}
	}
	for _, tool := range tools {
		if len(tool.costs) == 0 {
			continue
		}
		fmt.Printf("%s, medians of %s:", w.name, tool.name)
		for i, unit := range contestUnits {
			fmt.Printf("  %.1f %s", medianOf(tool.costs, func(c contestCost) float64 { return c[i] }), unit)
		}
		fmt.Println()
	}
}

// contest is one run of one tool, in a new project.
type contest struct {
	testbed
	slow    bool
	project string
	from    *realHarbor
	to      []*realHarbor
}

func newContest(b *testing.B, w replicationWork) *contest {
	c := &contest{testbed: testbed{b: b}, slow: w.slow, project: uniqueName("app")}
	prepare := func(letter string) *realHarbor {
		h := namedHarbor(b, letter)
		h.createRobot(uniqueName("robot"))
		h.createProject(c.project, -1)
		h.removeAtEnd(c.project)
		return h
	}
	c.from = prepare("A")
	c.source = c.from.asRobot()
	for _, letter := range w.targets {
		h := prepare(letter)
		c.to, c.targets = append(c.to, h), append(c.targets, h.asRobot())
	}
	return c
}

// linkTo returns the address at which the other site reaches a server.
func (c *contest) linkTo(addr string) string {
	if !c.slow {
		return addr
	}
	link := newLongLink(c.b, addr, 10, 50*time.Millisecond)
	c.links = append(c.links, &link.bytes)
	return link.addr
}

func (c *contest) addRules() {
	for _, h := range c.to {
		far := *h
		far.url = strings.Replace(h.url, h.addr, c.linkTo(h.addr), 1)
		c.from.replicate(c.project, &far)
	}
}

func (c *contest) startAgents() {
	secret := filepath.Join(c.b.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("hush\n"), 0o600); err != nil {
		c.b.Fatal(err)
	}
	settings := fmt.Sprintf("webhook: {secretFile: %q}\npublish: {repositories: ['%s/**']}\n", secret, c.project)
	production := asInProduction(chosenAgent())
	specs := []spec{{name: "hq", group: "hq", extra: c.from.agentConfig(c.from.addr, settings), laid: func(s *site) {
		production(s)
		s.gate = c.linkTo(s.fabric)
	}}}
	for i, h := range c.to {
		name := fmt.Sprint("p", i)
		specs = append(specs, spec{name: name, group: "hq/" + name, extra: h.agentConfig(h.addr, ""), laid: production})
	}
	sites := start(c.b, specs...)
	for _, s := range sites {
		c.agents = append(c.agents, s)
	}
	c.from.addWebhook(c.project, "http://"+sites["hq"].http+"/hooks/harbor", "hush", "Default", "PUSH_ARTIFACT")
}

// warmUp delivers a tiny image, so that both tools have connected before a measurement begins.
func (c *contest) warmUp() {
	c.pushAndAwait(newParcel(c.b, c.project+"/first", 1, image(c.b, 1<<10, 1)))
}

func (c *contest) pushAndAwait(parcels ...parcel) {
	c.push(parcels)
	c.awaitAll(parcels...)
}

// pushSmallImages measures from the first of 100 pushes until all targets show all images.
func (c *contest) pushSmallImages() (cost contestCost) {
	parcels := smallImages(c.b, c.project, newSource().Uint64())
	c.addCost(&cost, func() { c.pushAndAwait(parcels...) })
	for _, r := range c.targets {
		c.verify(r, parcels)
	}
	return cost
}

// pushReleases pushes the releases of the Java service one by one, and adds up the times from the end of each push until
// the target shows it. The first one does not count, so it is pushed to both Harbors.
func (c *contest) pushReleases() (cost contestCost) {
	releases := c.releasesOf("shop/java")
	testbed{b: c.b, source: c.targets[0]}.push(releases[:1])
	c.push(releases[:1])
	for _, release := range releases[1:] {
		c.push([]parcel{release})
		c.addCost(&cost, func() { c.awaitAll(release) })
	}
	c.verify(c.targets[0], releases)
	return cost
}

// releasesOf returns the images of a service in the history. Their layers get a new date in the header of gzip, since
// Harbor keeps the blobs of earlier runs.
func (c *contest) releasesOf(service string) (releases []parcel) {
	checkDeltaFlags(c.b)
	read := func(file string) []byte {
		content, err := os.ReadFile(filepath.Join(*deltasDir, file))
		if err != nil {
			c.b.Fatalf("run testdata/updates.sh for %s: %v", *deltasDir, err)
		}
		return content
	}
	layers := map[string]ggcr.Layer{}
	for push := range strings.Lines(string(read("history.txt"))) {
		if !strings.HasPrefix(push, service+":") {
			continue
		}
		var img ggcr.Image = empty.Image
		for _, file := range strings.Fields(push)[1:] {
			if layers[file] == nil {
				content := read(file)
				binary.LittleEndian.PutUint32(content[4:], uint32(time.Now().Unix()))
				layers[file] = static.NewLayer(content, types.DockerLayer)
			}
			img = withLayers(c.b, img, layers[file])
		}
		releases = append(releases, newParcel(c.b, c.project+"/service", len(releases)+1, img))
	}
	return releases
}

// addCost adds the cost of some work to a sum.
func (c *contest) addCost(sum *contestCost, work func()) {
	before, began := c.readings(), time.Now()
	work()
	sum[0] += time.Since(began).Seconds()
	for i, after := range c.readings() {
		sum[i] += after - before[i]
	}
}

// readings returns all counters but the time.
func (c *contest) readings() contestCost {
	var atTargets float64
	for _, h := range c.to {
		atTargets += h.requests()
	}
	atSource := math.NaN() // the replication reads past the proxy
	if len(c.agents) > 0 {
		atSource = c.from.requests()
	}
	bytes, agents := c.counters()
	return contestCost{0, atSource, atTargets, machineTime(c.b), agents.Seconds(), float64(bytes) / 1e6}
}

// requests counts the lines of the access log, without the benchmark's own pushes and polls.
func (h *realHarbor) requests() (n float64) {
	if h.accessLog == "" {
		return math.NaN()
	}
	log, err := os.ReadFile(h.accessLog)
	if err != nil {
		h.t.Fatal(err)
	}
	for line := range strings.Lines(string(log)) {
		isOwnPing := strings.Contains(line, "GET /v2/ ") && strings.Contains(line, "Go-http-client")
		if !isOwnPing && !strings.Contains(line, "go-containerregistry") {
			n++
		}
	}
	return n
}

// machineTime returns the seconds for which all processors together have been busy.
func machineTime(b *testing.B) float64 {
	var user, nice, system, idle, waiting, irq, softIRQ float64
	stat, err := os.ReadFile("/proc/stat")
	if err == nil {
		_, err = fmt.Sscan(strings.TrimPrefix(string(stat), "cpu"), &user, &nice, &system, &idle, &waiting, &irq, &softIRQ)
	}
	if err != nil {
		b.Fatal(err)
	}
	return (user + nice + system + irq + softIRQ) / 100
}
