package agent

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// receiveSteps serves an address for notifications that refuses every third one. It returns the configuration for it, and
// the IDs of the steps by their time and text.
func receiveSteps(t *testing.T) (extra string, steps *sync.Map) {
	const secret = "not told to anybody"
	var count atomic.Int64
	steps = new(sync.Map)
	url := serveHTTP(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil || count.Add(1)%3 == 0 {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		mac := hmac.New(sha256.New, []byte(secret))
		mac.Write(body)
		if got := r.Header.Get("Fanout-Signature"); got != "sha256="+hex.EncodeToString(mac.Sum(nil)) {
			t.Errorf("signature %q of %s", got, body)
		}
		var e struct {
			ID, Subject, Type, Time string
			Data                    struct{ Rollout, Text string }
		}
		err = json.Unmarshal(body, &e)
		if err != nil || e.Subject == "" || e.Subject != e.Data.Rollout || !strings.HasPrefix(e.Type, "io.fanout.rollout.") {
			t.Errorf("%s: %v", body, err)
		}
		if id, _ := steps.LoadOrStore(e.Time+" "+e.Data.Text, e.ID); id != e.ID {
			t.Errorf("%s is sent as %s and as %s", e.Data.Text, id, e.ID)
		}
	}))
	file := filepath.Join(t.TempDir(), "secret")
	must(t, os.WriteFile(file, []byte(secret+"\n"), 0o600))
	return fmt.Sprintf("notify: [{url: %q, secretFile: %q}]\n", url, file), steps
}

// The content is delivered everywhere first. Then the tag moves wave by wave, with a soak and an approval in between, and
// headquarters' root is killed in each phase.
func TestPromote_ThreeWaves(t *testing.T) { inWorld(t, testPromoteThreeWaves) }

func testPromoteThreeWaves(t *testing.T) {
	const ref = "prod/web:stable"
	notify, sent := receiveSteps(t)
	all := start(t, spec{name: "hq-a", group: "hq", extra: notify}, spec{name: "hq-b", group: "hq", extra: notify},
		spec{name: "hq-c", group: "hq", extra: notify},
		spec{name: "gd-a", group: "hq/gd", fake: true}, spec{name: "sz-a", group: "hq/gd/sz", fake: true},
		spec{name: "hn-a", group: "hq/hn", fake: true}, spec{name: "cs-a", group: "hq/hn/cs", fake: true})
	hq, root := all["hq-a"], all["hq-b"]
	hq.waitSiteState("sz-a", "synced")
	hq.waitSiteState("cs-a", "synced")
	hq.waitDeliveredEverywhere(ref, hq.push(ref, image(1<<10, 2)))
	hq.setStagedPolicy()
	var moved sync.Map // the time by group
	for _, name := range []string{"gd-a", "hn-a", "sz-a", "cs-a"} {
		all[name].faulty.OnMove(func(tag, _ string) {
			if tag == ref {
				moved.LoadOrStore(all[name].group, time.Now())
			}
		})
	}
	release := hq.push(ref, image(1<<10, 2))
	root.waitServes(ref, release)
	killRoot := func() { root.becomeRoot(); root.kill(); root.start() }

	root.becomeRoot()
	p := hq.promote(ref, "", "{name: canary, groups: [hq/gd/sz], soak: 8s, onOffline: wait}",
		"{name: provinces, groups: [hq/gd, hq/hn], maxConcurrent: 100%, onOffline: wait, gates: {after: [{approval: {}}]}}",
		`{name: rest, groups: ["**"], maxConcurrent: 100%, onOffline: wait}`)
	killRoot()
	p.waitPhase("soaking", 0)
	killRoot()
	p.waitPhase("awaiting-approval", 1)
	killRoot()
	root.becomeRoot()
	p.waitPhase("awaiting-approval", 1)
	until(t, "hq-a knows the root", func() bool { return hq.agent.Node.Sync(t.Context()) == nil })
	approved := time.Now()
	p.steer("approve")
	killRoot()
	r := p.waitPhase("succeeded", 3)

	for _, s := range all {
		s.waitServes(ref, release)
	}
	opened := func(wave uint32) time.Time { return r.GetWaves()[wave].GetOpened().AsTime() }
	for _, g := range r.GetGroups() {
		if at, ok := moved.Load(g.GetGroup()); g.GetGroup() != "hq" && (!ok || at.(time.Time).Before(opened(g.GetWave()))) {
			t.Errorf("%s showed the release before its wave opened", g.GetGroup())
		}
	}
	if opened(1).Sub(opened(0)) < 8*time.Second || opened(2).Before(approved) {
		t.Errorf("a wave has opened before the end of the soak or the approval: %v", r.GetWaves())
	}
	hasApprover := false
	for _, s := range r.GetSteps() {
		hasApprover = hasApprover || s.GetActor() == "local" && strings.HasPrefix(s.GetText(), "approve")
		until(t, s.GetText()+" is sent", func() bool {
			_, ok := sent.Load(s.GetAt().AsTime().UTC().Format(time.RFC3339Nano) + " " + s.GetText())
			return ok
		})
	}
	if !hasApprover {
		t.Errorf("no step has the approver: %v", r.GetSteps())
	}
	p.receipt("delivered", release, slices.Collect(maps.Keys(all))...)
}
