package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// unsteady builds an agent whose clock can be set wrong: it adds the duration in the file clock, beside its
// configuration, to the time of every command that it proposes as root. The product has nothing like that:
// one line of one file is replaced for this build.
func unsteady(t *testing.T) (binary string) {
	t.Helper()
	const now = "timestamppb.New(l.node.cfg.Env.Now())"
	dir := t.TempDir()
	root, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(root, "pkg/tree/propose.go")
	src, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if n := strings.Count(string(src), now); n != 1 {
		t.Fatalf("%s takes the time %d times: update this test", file, n)
	}
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	replace := map[string]string{
		file: write("propose.go", strings.Replace(string(src), now, "timestamppb.New(wrongTime())", 1)),
		filepath.Join(root, "pkg/tree/wrongtime.go"): write("wrongtime.go", `package tree

import (
	"os"
	"path/filepath"
	"strings"
	"time"
)

func wrongTime() time.Time {
	text, _ := os.ReadFile(filepath.Join(filepath.Dir(os.Args[2]), "clock"))
	off, _ := time.ParseDuration(strings.TrimSpace(string(text)))
	return time.Now().Add(off)
}
`),
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		t.Fatal(err)
	}
	binary = filepath.Join(binaries, "fanoutd-unsteady") // programs may not be allowed to run in the temporary directory
	cmd := exec.Command("go", "build", "-overlay", write("overlay.json", string(overlay)), "-o", binary, "github.com/fanout-io/fanout/cmd/fanoutd")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return binary
}

// TestPromote_ClockOfARoot_Long: the clock of headquarters' root jumps a day ahead in the middle of a wave, and
// the clock of the next root is right again. No deadline ends early because of that, and no deadline or soak
// lasts until the day has passed.
func TestPromote_ClockOfARoot_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	binary := unsteady(t)
	fake := serveFake(t, "oci", harbortest.Config{Knobs: harbortest.Knobs{Plain: true}})
	laid := func(s *site) { s.binary = binary }
	sites := start(t, spec{name: "hq-a", group: "hq", laid: laid}, spec{name: "hq-b", group: "hq", laid: laid}, spec{name: "hq-c", group: "hq", laid: laid},
		spec{name: "gd-a", group: "hq/gd", extra: fake.extra})
	p := promotionAt(t, sites["hq-a"], sites["hq-b"], sites["hq-c"])
	gd := sites["gd-a"]
	digest := push(t, sites["hq-a"], "app/web:1", image(t, 1<<16, 2))
	sites["hq-a"].waitDeliveredEverywhere("app/web:1", digest)

	// released makes the province's registry refuse tags, so that its release can't end before end is called.
	released := func(as, plan string) (end func()) {
		t.Helper()
		remove := fake.AddFault(harbortest.Fault{Match: tagPuts("app/web", as), Status: 503, Code: "UNAVAILABLE", Message: "try later", RetryAfter: "600"})
		p.begin(planOf(plan), as, "app/web:1")
		p.waitPhase("awaiting-approval", 0)
		p.waitGroupPhase("hq/gd", "staged")
		p.steer("approve")
		p.waitGroupPhase("hq/gd", "running")
		return func() {
			remove()
			gd.kill() // otherwise it would wait for as long as the registry asked
			gd.start()
		}
	}
	const gate = "gates: {before: [{approval: {}}]}"
	end := released("ahead", "{name: all, groups: [hq/gd], onOffline: wait, onFailure: rollback, deadline: 1h, soak: 4s, "+gate+"}")
	root := rootOf(t, sites, sites["hq-a"])
	const day = 24 * time.Hour
	root.skewClock(day)
	p.steer("pause")
	p.steer("resume")
	r := p.waitPhase("running", 0)
	if at := r.GetSteps()[len(r.GetSteps())-1].GetAt().AsTime(); time.Until(at) < day/2 {
		t.Fatalf("the clock did not jump: the last step is of %v", at)
	}
	p.ask("the root looks with its clock a day ahead", func(ctx context.Context, c adminv1.AdminServiceClient) error {
		if now, _ := rollout(ctx, c, p.id); now.GetObserved() != now.GetVersion() || now.GetVersion() < r.GetVersion() {
			return fmt.Errorf("version %d was observed of %d", now.GetObserved(), now.GetVersion())
		}
		return nil
	})
	p.waitGroupPhase("hq/gd", "running")

	root.kill()
	root.skewClock(0)
	root.start()
	end()
	p.waitPhase("soaking", 0)
	begin := time.Now()
	p.waitPhase("succeeded", 1)
	if took := time.Since(begin); took < 2*time.Second {
		t.Errorf("a soak of 4s was over in %v", took)
	}
	fake.waitServes("app/web:ahead", digest)

	// The catalog's clock now stands still for a day. Deadlines still end.
	begin = time.Now()
	end = released("late", "{name: all, groups: [hq/gd], onOffline: wait, onFailure: abort, deadline: 6s, "+gate+"}")
	p.waitPhase("failed", 0)
	if took := time.Since(begin); took < 6*time.Second {
		t.Errorf("a deadline of 6s was over in %v", took)
	}
	p.waitGroupPhase("hq/gd", "failed", "not delivered within 6s")
	end()
	fake.waitServes("app/web:late", digest)
}
