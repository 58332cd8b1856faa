package integration

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestUpgrade_Long fills a small tree with an old release, and upgrades its members one by one, from the top and
// from the bottom, while pushes continue. Nothing is lost, and the commands of both releases work with the
// agents of both.
func TestUpgrade_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	for _, f := range storageFormats {
		t.Run(fmt.Sprintf("format %d of %.7s", f.format, f.commit), func(t *testing.T) {
			u := newUpgrade(t, releasePrograms(t, f.commit))
			began := time.Now()
			u.fill()
			u.keep()
			t.Logf("filled after %s", time.Since(began))
			top := []string{"hq-a", "hq-b", "hq-w", "gd-a", "hn-a", "sz-a"}
			u.pass("from the top", top)
			u.restore()
			slices.Reverse(top)
			u.pass("from the bottom", top)
			if f.refused {
				u.refusesTheOld(f.format)
			}
		})
	}
}

// TestUpgrade_CoversAllReleases: make test-upgrade selects a subtest by the commit in .ci/releases, and would pass if there
// were none.
func TestUpgrade_CoversAllReleases(t *testing.T) {
	releases, err := os.ReadFile(filepath.Join("..", ".ci", "releases"))
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(releases)) {
		commit, version, _ := strings.Cut(strings.TrimSpace(line), " ")
		covered := false
		for _, f := range storageFormats {
			covered = covered || strings.HasPrefix(f.commit, commit)
		}
		if !covered {
			t.Errorf("storageFormats has no row for version %s, commit %s", version, commit)
		}
	}
}

// upgrade is a tree and what the old release put into it.
type upgrade struct {
	t        *testing.T
	old, now tool
	sites    map[string]*site
	files    string // directory of policies, plans, saved catalogs and kept data

	delivered map[string]string // ref → digest at every site, except at frozen ones if it is newer than the freeze
	kept      string            // digest of a deleted image
	running   string            // ID of the rollout in progress
	release   string            // digest that it promotes
	large     string            // digest of an image that the city has received in part
	crossed   int64             // bytes of it that the city has received
	contested string            // ref with different pushes at the two masters
	documents map[string]any    // by command
}

const largeSize = 12 * mib

func newUpgrade(t *testing.T, old string) *upgrade {
	u := &upgrade{
		t: t, old: tool{t, old}, now: tool{t, binaries}, files: t.TempDir(),
		delivered: map[string]string{}, documents: map[string]any{},
	}
	use := func(s *site) { s.binary = filepath.Join(old, "fanoutd") }
	config := func(tier string) string { return fmt.Sprintf(oldConfig, tier) }
	u.sites = start(t,
		spec{name: "hq-a", group: "hq", extra: config("hq") + oldPublish, laid: use},
		spec{name: "hq-b", group: "hq", extra: config("hq") + oldPublish, laid: use},
		spec{name: "hq-w", group: "hq", extra: config("hq") + oldPublish + witnessRegistry, laid: use},
		spec{name: "gd-a", group: "hq/gd", extra: config("province"), laid: use, counted: true},
		spec{name: "hn-a", group: "hq/hn", extra: config("province"), laid: use},
		spec{name: "sz-a", group: "hq/gd/sz", extra: config("city"), laid: use},
	)
	return u
}

// file writes a file and returns its path.
func (u *upgrade) file(name, content string) string {
	path := filepath.Join(u.files, name)
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		u.t.Fatal(err)
	}
	return path
}

// fill creates data of each kind in the tree.
func (u *upgrade) fill() {
	t, a, b := u.t, u.sites["hq-a"], u.sites["hq-b"]
	t.Helper()
	small := func(at *site, ref string) string {
		u.delivered[ref] = push(t, at, ref, image(t, 16<<10, 2))
		return u.delivered[ref]
	}
	u.old.mustRun(a, "policy", "apply", "-f", u.file("policies.yaml", oldPolicies))
	a.waitDeliveredEverywhere("app/web:1", small(a, "app/web:1"))
	small(a, "app/web:1") // the tag moves
	small(b, "app/web:2")
	u.kept = push(t, a, "app/gone:1", image(t, 16<<10, 2))
	a.waitDeliveredEverywhere("app/gone:1", u.kept)
	u.old.mustRun(a, "unpublish", "app/gone:1", "--wait")
	for { // until neither agent knew about the push at the other master
		ref := fmt.Sprint("app/contested:", len(u.delivered))
		both := &pushes{t: t, acked: map[string]string{}}
		for _, s := range []*site{a, b} {
			both.push(ref, image(t, 16<<10, 1), s)
		}
		both.wg.Wait()
		var won string
		eventually(t, "one of the two is everywhere", func() error {
			where := a.where(ref)
			for _, w := range where {
				if won = where[0].Digest; w.State != "delivered" || w.Digest != won {
					return fmt.Errorf("%+v", w)
				}
			}
			return errors.Join(checkServes(t, a, ref, won), checkServes(t, b, ref, won))
		})
		u.delivered[ref] = won
		var doc conflictDoc
		a.ctlJSON(&doc, "conflicts")
		if len(doc.Conflicts) > 0 {
			u.contested = ref
			break
		}
	}

	// Two promotions: one has ended, one waits for an approval.
	plan := u.file("plan.yaml", oldPlan)
	ended := push(t, a, "prod/api:1", image(t, 16<<10, 2))
	u.published("prod/api:1", ended)
	u.old.mustRun(a, "promote", "prod/api:1", "--yes", "--wait")
	u.delivered["prod/api:1"] = ended
	u.release = push(t, b, "prod/web:1", image(t, 16<<10, 2))
	u.published("prod/web:1", u.release)
	u.old.mustRun(a, "promote", "prod/web:1", "--plan", plan, "--yes")
	u.running = a.waitRolloutAwaitsApproval()
	for ref, digest := range u.delivered {
		a.waitDeliveredEverywhere(ref, digest)
	}
	u.old.mustRun(u.sites["hn-a"], "freeze", "hq/hn", "--reason", "stocktaking", "--until", "10h")

	for _, command := range []string{
		"images app/** --all", "conflicts", "deletions", "policy list", "rollout list", "rollout show " + u.running,
		"where app/web:1", "where app/gone:1", "where prod/api:1",
	} {
		doc, err := u.old.document(a, strings.Fields(command)...)
		if err != nil {
			t.Fatal(err)
		}
		u.documents[command] = doc
	}
	u.old.mustRun(a, "catalog", "save", filepath.Join(u.files, "catalog"))
	u.understood(filepath.Join(u.files, "catalog"))

	// The city receives a part of a large image.
	link := u.sites["gd-a"].link
	link.throttle(4 * mib)
	before := link.down.Load()
	u.large = push(t, a, "large/image:1", image(t, largeSize, 1))
	link.waitCarried(t, before, largeSize/2)
	u.sites["sz-a"].kill()
	u.crossed = link.down.Load() - before
	link.throttle(64 << 10)
}

// published waits until headquarters has published a push.
func (u *upgrade) published(ref, digest string) {
	u.t.Helper()
	eventually(u.t, ref+" is published", func() error {
		for _, w := range u.sites["hq-a"].where(ref) {
			if w.Want == digest {
				return nil
			}
		}
		return errors.New("not yet")
	})
}

// keep stops all agents and copies what they have stored.
func (u *upgrade) keep() {
	for name, s := range u.sites {
		s.stop()
		if err := os.CopyFS(filepath.Join(u.files, name), os.DirFS(s.dir)); err != nil {
			u.t.Fatal(err)
		}
	}
}

// restore stops all agents and restores what keep has copied.
func (u *upgrade) restore() {
	for name, s := range u.sites {
		s.stop()
		if err := errors.Join(os.RemoveAll(s.dir), os.Rename(filepath.Join(u.files, name), s.dir)); err != nil {
			u.t.Fatal(err)
		}
	}
}

// pass starts all agents with the old release, upgrades one after the other while pushes continue, and checks
// that nothing is lost.
func (u *upgrade) pass(name string, order []string) {
	t, a, b, link := u.t, u.sites["hq-a"], u.sites["hq-b"], u.sites["gd-a"].link
	t.Helper()
	began := time.Now()
	link.throttle(64 << 10) // so that the old release can't complete what the current one must resume
	before := link.down.Load()
	for _, s := range u.sites {
		s.binary = filepath.Join(u.old.dir, "fanoutd")
		s.start()
	}
	for _, s := range u.sites {
		s.waitReady()
	}
	stop := u.pushing()
	asked := false
	for _, name := range order {
		s := u.sites[name]
		s.stop()
		s.binary = ""
		s.start()
		s.waitReady()
		if (a.binary == "") != (b.binary == "") && !asked {
			asked = true
			u.unchanged(a, b)
		}
	}
	pushed := stop()
	link.unthrottle()
	t.Logf("%s: all agents replaced after %s, %d pushes meanwhile", name, time.Since(began), len(pushed))

	for _, s := range u.sites {
		eventually(t, s.name+" works at the newest feature level", func() error {
			if level, _ := s.findMetric("fanout_tree_feature_level"); level != catalog.FeatureLevel {
				return fmt.Errorf("level %v", level)
			}
			return nil
		})
	}
	u.unchanged(a)
	for _, name := range []string{"hq-a", "hq-b", "gd-a", "sz-a"} {
		for ref, digest := range pushed {
			waitServes(t, u.sites[name], ref, digest)
		}
		for ref, digest := range u.delivered {
			waitServes(t, u.sites[name], ref, digest)
		}
	}
	waitServes(t, u.sites["sz-a"], "large/image:1", u.large)
	const (
		perPush = 8 << 10                  // including its manifest and record
		lost    = streams*piece + buffered // at each of two restarts
	)
	most := maxLinkBytes(largeSize-u.crossed+int64(len(pushed))*perPush) + 2*lost
	requireBytesBetween(t, "the rest of a large blob", link.down.Load()-before, 0, most)
	u.continues()
	t.Logf("%s: done after %s", name, time.Since(began))
}

// pushing pushes at any registry of headquarters that answers, until stop is called. stop returns what was
// acknowledged.
func (u *upgrade) pushing() (stop func() map[string]string) {
	p := &pushes{t: u.t, acked: map[string]string{}}
	done := make(chan struct{})
	p.wg.Go(func() {
		tick := time.NewTicker(200 * time.Millisecond) // the pace of the pushes
		defer tick.Stop()
		for i := 0; ; i++ {
			p.now(fmt.Sprint("during/web:", i), image(u.t, 1<<10, 1), u.sites["hq-a"], u.sites["hq-b"])
			select {
			case <-done:
				return
			case <-tick.C:
			}
		}
	})
	stop = sync.OnceValue(func() map[string]string {
		close(done)
		p.wg.Wait()
		return p.acked
	})
	u.t.Cleanup(func() { stop() }) // also if the test ends early
	return stop
}

// unchanged checks that both releases still return everything that the old one returned when the tree was
// filled.
func (u *upgrade) unchanged(at ...*site) {
	u.t.Helper()
	for _, s := range at {
		for _, c := range []tool{u.old, u.now} {
			for command, was := range u.documents {
				moving := []string{"asOf"}
				if strings.HasPrefix(command, "rollout show") {
					moving = append(moving, "sites", "reason", "since", "windowNext") // the current state of the groups
				}
				eventually(u.t, command+" at "+s.name+" says what it did", func() error {
					is, err := c.document(s, strings.Fields(command)...)
					return errors.Join(err, checkNothingLost(was, is, moving...))
				})
			}
		}
	}
}

// continues completes, with the commands of both releases, what the old one has started.
func (u *upgrade) continues() {
	t, a, hn := u.t, u.sites["hq-a"], u.sites["hn-a"]
	t.Helper()
	u.now.mustRun(a, "policy", "apply", "-f", filepath.Join(u.files, "policies.yaml"))
	u.now.mustRun(a, "promote", "prod/api:1", "--plan", filepath.Join(u.files, "plan.yaml"), "--dry-run")
	u.old.mustRun(a, "rollout", "approve", u.running, "--yes")
	waitServes(t, u.sites["sz-a"], "prod/web:1", u.release)
	u.now.mustRun(a, "rollout", "watch", u.running)
	u.now.mustRun(a, "undo", "app/gone:1")
	waitServes(t, u.sites["sz-a"], "app/gone:1", u.kept)
	if err := checkGone(t, hn, "app/gone:1"); err != nil {
		t.Errorf("%s is frozen: %v", hn.name, err)
	}
	u.old.mustRun(hn, "thaw", "hq/hn")
	waitServes(t, hn, "app/gone:1", u.kept)
	waitServes(t, hn, "large/image:1", u.large)
	u.old.mustRun(a, "conflicts", "settle", u.contested, "--keep", u.delivered[u.contested])
	var doc conflictDoc
	a.ctlJSON(&doc, "conflicts")
	if len(doc.Conflicts) != 0 {
		t.Errorf("conflicts: %+v", doc)
	}
	u.saved(filepath.Join(u.files, "catalog")) // with the old release
	again := filepath.Join(u.files, "catalog-again")
	u.old.mustRun(a, "catalog", "save", again) // it can read what it saves
	u.saved(again)
}

// understood checks that the current version knows every field that the old one has stored.
func (u *upgrade) understood(path string) {
	u.t.Helper()
	f, err := os.Open(path)
	if err != nil {
		u.t.Fatal(err)
	}
	defer f.Close()
	kinds := map[string]bool{}
	for r := bufio.NewReader(f); ; {
		item := &catalogv1.SnapshotItem{}
		err := protodelim.UnmarshalFrom(r, item)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			u.t.Fatalf("%s: %v", path, err)
		}
		kinds[fmt.Sprintf("%T", item.GetKind())] = true
		err = protorange.Range(item.ProtoReflect(), func(p protopath.Values) error {
			if m, ok := p.Index(-1).Value.Interface().(protoreflect.Message); ok && len(m.GetUnknown()) > 0 {
				number, _, _ := protowire.ConsumeTag(m.GetUnknown())
				return fmt.Errorf("the release has stored field %d of %s, which is gone (%s)", number, m.Descriptor().FullName(), p.Path)
			}
			return nil
		})
		if err != nil {
			u.t.Error(err)
		}
	}
	if len(kinds) < 6 {
		u.t.Errorf("%s has only %v", path, kinds)
	}
}

// saved checks that a saved catalog can be read.
func (u *upgrade) saved(path string) {
	u.t.Helper()
	f, err := os.Open(path)
	if err != nil {
		u.t.Fatal(err)
	}
	defer f.Close()
	m, err := catalog.Restore(f)
	if err != nil {
		u.t.Fatalf("%s: %v", path, err)
	}
	for ref, digest := range u.delivered {
		r, err := catalog.ParseRef(ref)
		if err != nil {
			u.t.Fatal(err)
		}
		if rec, _ := m.Snapshot().Get(r); rec.GetTarget().GetDigest() != digest {
			u.t.Errorf("%s has %s under %s, not %s", path, rec.GetTarget().GetDigest(), ref, digest)
		}
	}
}

// firstWaitingFormat is the storage format of 0.5.0, the first release that keeps running when it finds newer data.
const firstWaitingFormat = 10

// refusesTheOld starts the old release again in an upgraded group. It stops or waits, and reports what to do. Nothing
// is lost.
func (u *upgrade) refusesTheOld(format int) {
	t, s := u.t, u.sites["hq-w"]
	t.Helper()
	s.stop()
	s.binary = filepath.Join(u.old.dir, "fanoutd")
	s.start()
	waitLogged := func(words string) {
		eventually(t, "the old release refuses the data", func() error {
			s.mu.Lock()
			defer s.mu.Unlock()
			if !strings.Contains(s.log.String(), words) {
				return fmt.Errorf("its log does not say %q", words)
			}
			return nil
		})
	}
	if format >= firstWaitingFormat {
		waitLogged("data of a newer version")
		s.stop()
	} else {
		waitLogged("upgrade this agent")
		_ = s.cmd.Wait() // it has failed
		s.killed = true  // the last output of the program is not a line of the log
	}
	s.binary = ""
	s.start()
	s.waitReady()
	digest := push(t, u.sites["hq-a"], "app/last:1", image(t, 16<<10, 1))
	waitServes(t, u.sites["sz-a"], "app/last:1", digest)
}

// waitRolloutAwaitsApproval returns the ID of a rollout that awaits an approval.
func (s *site) waitRolloutAwaitsApproval() (id string) {
	s.t.Helper()
	eventually(s.t, "a rollout awaits an approval", func() error {
		var list struct{ Rollouts []struct{ ID, Phase string } }
		s.ctlJSON(&list, "rollout", "list")
		for _, r := range list.Rollouts {
			if r.Phase == "awaiting-approval" {
				id = r.ID
				return nil
			}
		}
		return fmt.Errorf("%+v", list)
	})
	return id
}
