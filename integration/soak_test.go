package integration

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

var (
	soakSeed     = flag.Uint64("soak.seed", 1, "seed of the randomised fault run")
	soakDuration = flag.Duration("soak.duration", 20*time.Second, "how long the randomised fault run breaks things")
)

// calmTime bounds the time from the end of the last fault until every registry has everything.
const calmTime = 90 * time.Second

// TestSoak_Long makes random changes and faults: clients push, retag and delete at all registries of headquarters,
// while agents and registries are killed, stopped and wiped, links are cut and slowed down, and disks are
// filled. Then the faults end, and everything is checked. `make soak SEED=… DURATION=…` runs it for longer.
// The same seed gives the same schedule, but its timing depends on the machine.
func TestSoak_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	if runtime.GOOS != "linux" {
		t.Skip("who dialled is found out in /proc")
	}
	disks := canMount(t)
	list := schedule(*soakSeed, *soakDuration, len(disks) > 0)
	t.Logf("seed %d, %s, %d actions; to repeat: make soak SEED=%[1]d DURATION=%[2]s", *soakSeed, *soakDuration, len(list))
	r := newRun(t, disks)
	defer func() {
		if t.Failed() {
			t.Logf("schedule and what became of it:\n%s", r.told())
			r.keepLogs()
		}
	}()
	watching, stop := context.WithCancel(context.Background())
	var watchers sync.WaitGroup
	watchers.Go(func() { r.watcher.run(watching) })
	watchers.Go(func() { watchCatalog(watching, r.history, r.at(soakHQ...)) })
	stopWatching := sync.OnceFunc(func() { stop(); watchers.Wait() })
	defer stopWatching()

	r.play(list)
	if t.Failed() {
		return
	}
	calm := time.Now()
	r.converged()
	t.Logf("all was everywhere %s after the last fault was healed and the last operation done", time.Since(calm).Round(10*time.Millisecond))
	stopWatching()
	r.check()
}

// specs describes the fabric: three sites at headquarters, two provinces with two sites each, and four
// cities.
func (r *run) specs() []spec {
	groups := make([]string, 0, len(soakGroups))
	for g := range soakGroups {
		groups = append(groups, g)
	}
	slices.Sort(groups)
	var specs []spec
	for _, group := range groups {
		for _, name := range soakGroups[group] {
			// A registry that is killed may not have reported a push. Then the sweep finds it.
			sp := spec{name: name, group: group, extra: fmt.Sprintf("sweep: {interval: %s}\n", soakSweep), registry: slices.Contains(soakOwn, name), laid: func(s *site) { r.wires.gate(r.t, s) }}
			if group == "hq" {
				sp.extra += "publish: {deletes: propagate}\n"
			}
			if !sp.registry {
				sp.keys = fmt.Sprintf(", gc: {interval: %s, grace: %s}", soakCollect, soakGrace)
			}
			if d := r.disks[name]; d != nil {
				sp.data = d.data()
			}
			specs = append(specs, sp)
		}
	}
	return specs
}

// Sweeps run often, and so does the garbage collection of the embedded registries, which removes what was not
// used for soakGrace.
const (
	soakSweep   = 5 * time.Second
	soakCollect = 700 * time.Millisecond
	soakGrace   = 2 * time.Second
)

// canMount mounts the small disks, if this user may do that.
func canMount(t *testing.T) map[string]*smallDisk {
	disks := map[string]*smallDisk{}
	may := false
	t.Run("disks", func(t *testing.T) { mountDisk(t, mib); may = true })
	if may {
		for _, name := range soakSmall {
			disks[name] = mountDisk(t, 1<<30)
		}
	}
	return disks
}

// told returns what happened, in order.
func (r *run) told() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.Join(r.story, "\n")
}

// say records what happened.
func (r *run) say(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.story = append(r.story, fmt.Sprintf("%s %7.2fs ", time.Now().Format(timeFormat), time.Since(r.began).Seconds())+fmt.Sprintf(format, args...))
}

// keepLogs writes the agents' complete logs to the directory of `go test -artifacts`.
func (r *run) keepLogs() {
	for _, s := range r.sites {
		s.mu.Lock()
		log := bytes.Clone(s.log.Bytes())
		s.mu.Unlock()
		if err := os.WriteFile(filepath.Join(r.t.ArtifactDir(), s.name+".log"), log, 0o600); err != nil {
			r.t.Error(err)
		}
	}
}
