package integration

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	ggcr "github.com/google/go-containerregistry/pkg/v1"
)

// seedEnv repeats the random choices of a test that printed its seed.
const seedEnv = "FANOUT_TEST_SEED"

func seeded(t testing.TB) *rand.Rand {
	t.Helper()
	seed := rand.Uint64()
	if text := os.Getenv(seedEnv); text != "" {
		var err error
		if seed, err = strconv.ParseUint(text, 10, 64); err != nil {
			t.Fatalf("%s: %v", seedEnv, err)
		}
	}
	t.Logf("to repeat the choices: %s=%d", seedEnv, seed)
	return rand.New(rand.NewPCG(seed, 0))
}

// victim is a process that is killed and started again.
type victim struct {
	what        string
	agent       *site // nil for a registry
	kill, start func()
}

func agentVictim(s *site, why string) victim { return victim{why + " " + s.name, s, s.kill, s.start} }

// TestKillsDuringCascade_Long kills and restarts agents, roots and registries at random moments, while images that
// were pushed at three registries go down the tree.
func TestKillsDuringCascade_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	const rounds, perRound, layerSize = 3, 2, 12 * mib
	rnd := seeded(t)
	// A registry that is killed may not have reported a push. If the agent does not notice that either, the
	// sweep finds the push.
	const sweep = "sweep: {interval: 10s}\n"
	sites := start(t,
		spec{name: "hq-a", group: "hq", counted: true, registry: true, extra: sweep}, spec{name: "hq-b", group: "hq", counted: true, registry: true, extra: sweep},
		spec{name: "hq-c", group: "hq", counted: true},
		spec{name: "gd-a", group: "hq/gd", counted: true, registry: true}, spec{name: "gd-b", group: "hq/gd", counted: true}, spec{name: "gd-c", group: "hq/gd", counted: true},
		spec{name: "hn-a", group: "hq/hn"}, spec{name: "sz-a", group: "hq/gd/sz"},
	)
	hq, gd := sites["hq-a"].members, sites["gd-a"].members
	for _, s := range slices.Concat(hq, gd) {
		s.link.throttle(12 * mib)
	}
	names := []string{"gd-a", "gd-b", "gd-c", "hn-a", "hq-a", "hq-b", "hq-c", "sz-a"}
	groups := [][]*site{hq, gd, {sites["hn-a"]}, {sites["sz-a"]}}

	const moving = "app/moving:latest"
	order := map[string]int{}
	var versions []ggcr.Image
	for i := range 2 * rounds {
		img := image(t, 64<<10, 1)
		d, err := img.Digest()
		if err != nil {
			t.Fatal(err)
		}
		order[d.String()] = i
		versions = append(versions, img)
	}
	stopWatching := sync.OnceFunc(watchNeverOlder(t, sites, moving, order))
	defer stopWatching()

	p := &pushes{t: t, acked: map[string]string{}}
	carriers := 0 // killed
	for round := range rounds {
		for i := range perRound {
			at := slices.Clone(hq)
			rnd.Shuffle(len(at), func(i, j int) { at[i], at[j] = at[j], at[i] })
			p.push(fmt.Sprintf("app/web-%d:%d", i, round), withLayers(t, image(t, 1<<10, 1), layer(t, layerSize)), at...)
		}
		next := versions[2*round : 2*round+2]
		p.wg.Go(func() {
			for _, img := range next {
				p.now(moving, img, sites["hq-b"])
			}
		})
		for _, kind := range rnd.Perm(3) {
			time.Sleep(time.Duration(rnd.IntN(700)) * time.Millisecond) // the random moment
			var v victim
			switch kind {
			case 0:
				v = agentVictim(sites[names[rnd.IntN(len(names))]], "agent")
			case 1:
				group := groups[rnd.IntN(len(groups))]
				v = agentVictim(rootOf(t, sites, group[0]), "root")
			case 2:
				s := sites[[]string{"hq-a", "hq-b", "gd-a"}[rnd.IntN(3)]]
				v = victim{"registry of " + s.name, nil, s.own.kill, s.own.start}
			}
			if slices.Contains(gd, v.agent) && rootOf(t, sites, v.agent) == v.agent {
				carriers++
			}
			away := time.Duration(rnd.IntN(1500)) * time.Millisecond
			t.Logf("round %d: kill -9 of %s for %s", round, v.what, away)
			v.kill()
			time.Sleep(away)
			v.start()
		}
		p.wg.Wait()
	}
	if t.Failed() {
		return
	}
	begin := time.Now()
	for ref, digest := range p.acked {
		for _, s := range sites {
			eventually(t, s.name+" shows "+ref, func() error { return checkServes(t, s, ref, digest) })
		}
	}
	t.Logf("all was everywhere %s after the last push was acknowledged", time.Since(begin).Round(time.Millisecond))
	for ref, digest := range p.acked {
		for _, s := range sites {
			requireComplete(t, s, ref, digest)
		}
	}
	stopWatching()

	// Headquarters sends each blob to two of its members and to two provinces; the province, to two members
	// and one city.
	for _, g := range []struct {
		name      string
		links     []*site
		receivers int64
		lost      int // members below that had pieces which no other member had
	}{{"headquarters", hq, 4, carriers}, {"the province", gd, 3, 0}} {
		var down, breaks int64
		for _, s := range g.links {
			down += s.link.down.Load()
			breaks += s.link.breaks.Load()
		}
		must := g.receivers * p.bytes
		most := maxLinkBytes(must) + breaks*(largeAtOnce*streams*piece+buffered) + int64(g.lost)*perRound*layerSize
		t.Logf("links of %s: %.1f MiB crossed, %.1f MiB had to at most, %d breaks in mid transfer, %d members lost with what they alone had; bound %.1f MiB",
			g.name, float64(down)/mib, float64(must)/mib, breaks, g.lost, float64(most)/mib)
		if down > most {
			t.Errorf("%d bytes crossed the links of %s, at most %d are explained", down, g.name, most)
		}
	}
}
