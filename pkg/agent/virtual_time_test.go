package agent

import (
	"fmt"
	"path"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/internal/testing/world"
)

// bubbleGoroutines returns the stacks of the other goroutines in the caller's bubble, once they all wait.
func bubbleGoroutines() []string {
	synctest.Wait()
	buf := make([]byte, 16<<20)
	stacks := strings.Split(string(buf[:runtime.Stack(buf, true)]), "\n\n")
	bubble := regexp.MustCompile(`synctest bubble \d+\]`).FindString(stacks[0])
	return slices.DeleteFunc(stacks[1:], func(s string) bool { return !strings.Contains(s, bubble) })
}

// TestVirtualTime: agents deliver an image over a slow link without a socket, and leave no goroutine when they stop.
func TestVirtualTime(t *testing.T) {
	for _, name := range []string{"plain oci", "plain embedded", "tls oci", "tls embedded"} {
		security, kind, _ := strings.Cut(name, " ")
		t.Run(name, func(t *testing.T) {
			inWorldAlone(t, func(t *testing.T) {
				fake := kind == "oci"
				specs := []spec{{name: "hq-a", group: "hq", fake: fake, extra: "sweep: {interval: 10s}\n"},
					{name: "gd-a", group: "hq/gd", fake: fake}, {name: "gd-b", group: "hq/gd", fake: fake}}
				if security == "tls" {
					specs = withKeys(t, specs...)
				}
				sites := prepareSites(t, specs...)
				link := sites["hq-a"].world.Link("hq", "hq/gd")
				link.Shape(world.Mbit, 40*time.Millisecond)
				before := len(bubbleGoroutines())
				for _, sp := range specs {
					sites[sp.name].start()
				}
				time.Sleep(10 * time.Second)

				digest := sites["hq-a"].push("team/app:1", image(mib, 1))
				sites["gd-a"].waitServes("team/app:1", digest)
				sites["gd-b"].waitServes("team/app:1", digest)

				link.Silence() // so that nobody gets an answer to a goodbye
				for _, sp := range slices.Backward(specs) {
					sites[sp.name].stop()
				}
				if left := bubbleGoroutines(); len(left) != before {
					t.Errorf("%d goroutines before, and now:\n%s", before, strings.Join(left, "\n\n"))
				}
			})
		})
	}
}

// waitsSoFar returns how often goroutines of this process have woken from a wait, by the function that waited.
func waitsSoFar() map[string]int64 {
	records := make([]runtime.BlockProfileRecord, 10_000)
	n, _ := runtime.BlockProfile(records)
	waits := map[string]int64{}
	helper := regexp.MustCompile(`^(runtime|sync)\.|/(wait|work|world)\.|tree\.pause`)
	for _, r := range records[:n] {
		for frames := runtime.CallersFrames(r.Stack()); ; {
			f, more := frames.Next()
			if !helper.MatchString(f.Function) || !more {
				waits[path.Base(f.Function)] += r.Count
				break
			}
		}
	}
	return waits
}

// TestIdle bounds what agents cost while nothing happens. It is not parallel, because it profiles the process.
func TestIdle(t *testing.T) {
	const maxGoroutines, maxWakeUps = 90, 1050 // for each agent; the wake-ups are those of a minute
	inWorldAlone(t, func(t *testing.T) {
		sites := prepareSites(t, spec{name: "hq-a", group: "hq", fake: true}, spec{name: "sz-a", group: "hq/sz", fake: true})
		others := len(bubbleGoroutines())
		sites["hq-a"].start()
		sites["sz-a"].start()
		time.Sleep(time.Minute)

		before := waitsSoFar()
		runtime.SetBlockProfileRate(1)
		time.Sleep(time.Minute)
		runtime.SetBlockProfileRate(0)
		var wakeUps int64
		var causes []string
		for function, n := range waitsSoFar() {
			if n -= before[function]; n > 0 {
				wakeUps, causes = wakeUps+n, append(causes, fmt.Sprintf("%5d %s", n, function))
			}
		}
		slices.Sort(causes)
		goroutines := len(bubbleGoroutines()) - others
		t.Logf("two agents have %d goroutines, and %d wake-ups a minute:\n%s", goroutines, wakeUps,
			strings.Join(causes, "\n"))
		if goroutines > 2*maxGoroutines || wakeUps == 0 || wakeUps > 2*maxWakeUps {
			t.Errorf("want at most %d goroutines and %d wake-ups for each", maxGoroutines, maxWakeUps)
		}
	})
}
