package integration

import (
	"fmt"
	"os"
	"testing"
	"time"
)

// loseData kills an agent and removes its data directory. Its registry has its own process, and is not
// affected.
func loseData(s *site) {
	s.t.Helper()
	s.kill()
	if err := os.RemoveAll(s.dir); err != nil {
		s.t.Fatal(err)
	}
}

// TestAgentsDataLost: an agent comes back with an empty disk beside an unchanged registry. Content that is
// there does not cross a link again. Old tags are not treated as pushes, but what was pushed meanwhile is.
func TestAgentsDataLost(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	sites := start(t,
		spec{name: "hq-a", group: "hq", registry: true, counted: true}, spec{name: "hq-b", group: "hq", registry: true},
		spec{name: "hq-w", group: "hq", extra: "registry: {type: none}\n"},
		spec{name: "gd-a", group: "hq/gd", registry: true},
	)
	a, b, province := sites["hq-a"], sites["hq-b"], sites["gd-a"]
	digests := map[string]string{}
	for i := range 4 {
		ref := fmt.Sprintf("app/web-%d:1", i)
		digests[ref] = push(t, a, ref, image(t, mib, 2))
	}
	pushed := time.Now()
	all := func() {
		t.Helper()
		for ref, digest := range digests {
			a.quiet(ref, digest)
			for _, s := range []*site{a, b, province} {
				if err := head(t, s, ref, digest); err != nil {
					t.Errorf("%s: %v", s.name, err)
				}
			}
		}
	}
	all()

	// A province, with a tag that was changed there meanwhile, and one that headquarters never had.
	local := push(t, province, "local/x:1", image(t, 1<<14, 1))
	loseData(province)
	push(t, province, "app/web-0:1", image(t, 1<<14, 1))
	before := a.link.down.Load()
	province.start()
	province.waitReady()
	all()
	between(t, "from headquarters to the province that lost its agent's data", a.link.down.Load()-before, 0, 2*chatter)
	if err := head(t, province, "local/x:1", local); err != nil {
		t.Error(err)
	}

	// A member of headquarters: one tag was pushed elsewhere meanwhile, one here.
	loseData(b)
	time.Sleep(time.Until(pushed.Add(clockBound * 3 / 2))) // so that the times of the pushes decide
	digests["app/web-1:1"] = push(t, a, "app/web-1:1", image(t, 1<<14, 1))
	shows(t, province, "app/web-1:1", digests["app/web-1:1"])
	digests["app/web-2:1"] = push(t, b, "app/web-2:1", image(t, 1<<14, 1))
	b.start()
	b.waitReady()
	shows(t, province, "app/web-2:1", digests["app/web-2:1"])
	all()
}
