package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// newcomer configures another member of a group, whose file lists itself and others.
func newcomer(t testing.TB, name string, lists ...*site) *site {
	t.Helper()
	s := prepareSite(t, lists[0], spec{name: name, group: lists[0].group})
	s.parents = lists[0].parents
	s.members = append([]*site{s}, lists...)
	t.Cleanup(func() {
		if s.cmd != nil {
			s.stop()
		}
	})
	return s
}

// TestMembers_GrowAndShrink_Long: headquarters grows from one site to three and shrinks back while a province
// follows. Leadership moves by a command, and when the root is stopped.
func TestMembers_GrowAndShrink_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	a := start(t, spec{name: "hq-a", group: "hq"})["hq-a"]
	b := newcomer(t, "hq-b", a)
	c := newcomer(t, "hq-c", b) // its file does not list the root
	gd := prepareSite(t, a, spec{name: "gd-a", group: "hq/guangdong"})
	gd.parents = append(gd.parents, b.fabric, c.fabric)
	gd.start()
	t.Cleanup(gd.stop)
	gd.waitReady()

	var digests []string
	pushed := func(at *site, others ...*site) {
		t.Helper()
		ref := fmt.Sprintf("team/app:%d", len(digests))
		digest := push(t, at, ref, image(t, 32<<10, 2))
		digests = append(digests, digest)
		for _, s := range append(others, at, gd) {
			waitServes(t, s, ref, digest)
		}
	}
	pushed(a)
	for _, s := range []*site{b, c} {
		out := a.mustCtl("member", "add", s.name, s.raft)
		if !strings.Contains(out, "can join") {
			t.Errorf("member add: %s", out)
		}
		list, err := a.memberList()
		if err != nil || list[s.name].State != "pending" || list[s.name].Voter {
			t.Errorf("before it has come: %v, %v", list, err)
		}
		pushed(a) // does not wait for members that have not joined yet
		s.start()
	}
	waitVoters(t, a, "hq-a", "hq-b", "hq-c")
	for i, digest := range digests {
		for _, s := range []*site{b, c} {
			waitServes(t, s, fmt.Sprint("team/app:", i), digest)
		}
	}
	if out := b.mustCtl("member", "add", "hq-c", c.raft); !strings.Contains(out, "already a member") {
		t.Errorf("added twice: %s", out)
	}
	pushed(b, a, c)

	for _, name := range []string{"hq-c", "hq-b"} {
		if out := a.mustCtl("member", "lead", name); out != name+" is the root\n" {
			t.Errorf("lead: %q", out)
		}
		eventually(t, name+" leads", func() error {
			if now := c.rootName(); now != name {
				return fmt.Errorf("%s leads", now)
			}
			return nil
		})
	}
	pushed(c, a, b)

	// A root that is stopped gracefully transfers leadership, so there is no wait for an election timeout.
	begin := time.Now()
	_ = b.cmd.Process.Signal(syscall.SIGTERM)
	eventually(t, "another leads", func() error {
		if now := a.rootName(); now == "" || now == "hq-b" {
			return fmt.Errorf("%q leads", now)
		}
		return nil
	})
	t.Logf("%s leads %s after SIGTERM to hq-b", a.rootName(), time.Since(begin).Round(time.Millisecond))
	_ = b.cmd.Wait()
	b.mu.Lock()
	if log := b.log.String(); !strings.Contains(log, `"leadership was transferred"`) {
		t.Error("hq-b did not hand leadership over")
	}
	b.mu.Unlock()
	pushed(a, c)
	b.start()
	b.waitReady() // it has had a vote all the time, and the next command needs it
	waitVoters(t, a, "hq-a", "hq-b", "hq-c")

	// Back to one member: the founder is removed first, and the current root removes itself.
	a.mustCtl("member", "lead", "hq-a")
	a.mustCtl("member", "remove", "hq-a")
	waitVoters(t, b, "hq-b", "hq-c")
	a.waitRemoved()
	pushed(b, c)
	eventually(t, "the tree says what a group of two can't survive", func() error {
		return checkContains(b.mustCtl("tree"), "two members and no witness", "nothing is published")
	})
	c.mustCtl("member", "remove", "hq-c")
	waitVoters(t, b, "hq-b")
	if err := checkContains(b.mustCtl("events"), "MemberRemoved", "hq-c was removed from hq, by local"); err != nil {
		t.Error(err)
	}
	c.waitRemoved()
	pushed(b)
	waitServes(t, a, "team/app:0", digests[0]) // its registry still works
	if _, code := b.ctl("member", "remove", "hq-b"); code != 1 {
		t.Errorf("the last member was removed: exit %d", code)
	}
	// Removed members can't join, whatever their files say.
	for _, s := range []*site{a, c} {
		s.kill()
		s.start()
		s.waitRemoved()
	}
	waitVoters(t, b, "hq-b")
	b.kill()
	b.start()
	b.waitReady()
	pushed(b)
	for _, s := range []*site{b, gd} {
		if n := s.metric("fanout_tree_resyncs_sent_total"); n != 0 {
			t.Errorf("%s sent %v resyncs", s.name, n)
		}
	}
	// One of them is added again.
	b.mustCtl("member", "add", "hq-c", c.raft)
	waitVoters(t, b, "hq-b", "hq-c")
	pushed(c, b)
	if err := checkContains(b.mustCtl("events"), "MemberAdded", "hq-c at "+c.raft+" may join hq, by local"); err != nil {
		t.Error(err)
	}
}

// TestMembers_ReplaceADeadMachine_Long: a new machine with an empty disk and the same name needs no command. A
// dead one that comes back after its removal can't join.
func TestMembers_ReplaceADeadMachine_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	hq := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"}, spec{name: "hq-c", group: "hq"})
	a, b, c := hq["hq-a"], hq["hq-b"], hq["hq-c"]
	first := push(t, a, "team/app:1", image(t, 32<<10, 2))
	for _, s := range hq {
		waitServes(t, s, "team/app:1", first)
	}
	before, err := a.memberList()
	if err != nil {
		t.Fatal(err)
	}
	c.kill()
	if err := os.RemoveAll(c.dir); err != nil {
		t.Fatal(err)
	}
	digest := push(t, b, "team/app:2", image(t, 32<<10, 2))
	c.start()
	waitVoters(t, a, "hq-a", "hq-b", "hq-c")
	after, err := a.memberList()
	if err != nil || after["hq-c"].ID == before["hq-c"].ID {
		t.Errorf("the server is the one it was: %v, %v", after["hq-c"], err)
	}
	waitServes(t, c, "team/app:2", digest)
	waitServes(t, c, "team/app:1", first)

	c.kill()
	eventually(t, "its death is seen", func() error {
		list, err := a.memberList()
		if err == nil && list["hq-c"].State != "unreachable" {
			err = fmt.Errorf("%v", list["hq-c"])
		}
		return err
	})
	if out, code := a.ctl("member", "remove", "hq-b"); code != 1 || len(out) > 0 {
		t.Errorf("one of two that live was removed: exit %d: %s", code, out)
	}
	a.mustCtl("member", "remove", "hq-c")
	waitVoters(t, a, "hq-a", "hq-b")
	c.start()
	c.waitRemoved()
	c.kill()
	for _, dir := range []string{"raft", "store"} {
		if err := os.RemoveAll(filepath.Join(c.dir, dir)); err != nil {
			t.Fatal(err)
		}
	}
	c.start()
	c.waitRemoved()
	waitServes(t, c, "team/app:1", first)
	waitVoters(t, a, "hq-a", "hq-b")
	digest = push(t, a, "team/app:3", image(t, 32<<10, 2))
	waitServes(t, b, "team/app:3", digest)
}
