package tree_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/pkg/tree"
)

func TestRepair_EmptyLog(t *testing.T) {
	for _, c := range []struct {
		name, group, servers string
		needed               bool
	}{
		{"an interrupted first start", "hq", `{"id":"a/1","new":true}`, false},
		{"headquarters of one", "hq", `{"id":"a/1"}`, true},
		{"a city of one", "hq/c", `{"id":"a/1"}`, false},
		{"a group of two", "hq/c", `{"id":"a/1","others":{"b":"b:1"}}`, true},
		{"a group of two that grows", "hq", `{"id":"a/1","others":{"b":"b:1"},"growing":true}`, false},
		{"headquarters of one that grows", "hq", `{"id":"a/1","growing":true}`, true},
		{"a group of three", "hq", `{"id":"a/1","others":{"b":"b:1","c":"c:1"}}`, false},
		{"the members are not known", "hq/c", "", true},
	} {
		dir := t.TempDir()
		if err := errors.Join(os.Mkdir(dir+"/raft", 0o700), os.WriteFile(dir+"/raft/raft.db", nil, 0o600),
			os.WriteFile(dir+"/raft/servers.json", []byte(c.servers), 0o600)); err != nil {
			t.Fatal(err)
		}
		incarnation, err := tree.Repair(tree.Config{
			Site: "a", Group: c.group, DataDir: dir, Incarnation: "1", RaftListen: "a:1", Members: map[string]string{"a": "a:1"},
		})
		_, gone := os.Stat(dir + "/raft/raft.db")
		if errors.Is(err, tree.ErrLogNeeded) != c.needed || (gone == nil) != c.needed || incarnation == "1" {
			t.Errorf("%s: %q, %v; the log: %v", c.name, incarnation, err, gone)
		}
	}
}

// repairAfterPowerCut returns the error of Repair if a power cut damaged the site's log now. It works on a copy.
func (s *site) repairAfterPowerCut(damage func(log *os.File) error) error {
	t, cfg := s.f.t, s.cfg
	t.Helper()
	synctest.Wait()
	cfg.DataDir, cfg.Incarnation = t.TempDir(), "i1"
	if err := os.CopyFS(cfg.DataDir, os.DirFS(filepath.Join(s.f.dir, cfg.Site))); err != nil {
		t.Fatal(err)
	}
	log, err := os.OpenFile(filepath.Join(cfg.DataDir, "raft", "raft.db"), os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(damage(log), log.Close()); err != nil {
		t.Fatal(err)
	}
	incarnation, err := tree.Repair(cfg)
	if incarnation == cfg.Incarnation {
		return errLogKept
	}
	return err
}

var errLogKept = errors.New("the member continues with its log")

func truncate(log *os.File) error { return log.Truncate(0) }

// tearLastWrite damages one of the two pages that name the last transactions.
func tearLastWrite(log *os.File) error {
	_, err := log.WriteAt([]byte("damaged!"), int64(os.Getpagesize())+64)
	return err
}

// TestRepair_WhileAMemberIsReplaced: the leader and the new member can complete the replacement without the third
// member. So that one must not wait for a person, whenever it loses its log.
func TestRepair_WhileAMemberIsReplaced(t *testing.T) { inWorld(t, testRepairWhileAMemberIsReplaced) }

func testRepairWhileAMemberIsReplaced(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"a", "b", "c"})
	f.start("a", "b", "c")
	leader := root(t, hq)
	followers := slices.DeleteFunc(slices.Clone(hq), func(s *site) bool { return s == leader })
	replaced, third := followers[0], followers[1]
	time.Sleep(5 * time.Second)

	replaced.kill()
	replaced.wipe()
	replaced.start()
	for began := time.Now(); has(voters(leader), replaced.cfg.Site); time.Sleep(100 * time.Microsecond) {
		if time.Since(began) > timeout {
			t.Fatal("the leader does not replace the member")
		}
	}
	replaced.kill() // before it has caught up, so it gets no vote
	time.Sleep(5 * time.Second)
	if err := third.repairAfterPowerCut(truncate); err != nil {
		t.Errorf("a log that can't be read must be replaced: %v", err)
	}
	if err := third.repairAfterPowerCut(tearLastWrite); !errors.Is(err, errLogKept) {
		t.Errorf("a log that can be read must be kept, since the group may need it: %v", err)
	}

	// Here the new member has got no vote, so the group is lost with this log. The member must say what to do.
	third.kill()
	until(t, "the leader steps down", func() bool { return !leader.node.IsRoot() })
	if err := os.Remove(filepath.Join(f.dir, third.cfg.Site, "raft", "raft.db")); err != nil {
		t.Fatal(err)
	}
	third.incarnation++
	third.start()
	until(t, "it names the remedy", func() bool { return has(third.node.Waiting(), "if they elect no root, create the group again") })
}

// TestRepair_RightAfterTheVotersHaveChanged: a city that has just got its second member must not start a group of its
// own again.
func TestRepair_RightAfterTheVotersHaveChanged(t *testing.T) {
	inWorld(t, testRepairRightAfterTheVotersHaveChanged)
}

func testRepairRightAfterTheVotersHaveChanged(t *testing.T) {
	f := newFabric(t)
	f.group("hq", []string{"hq-a"})
	city := f.group("hq/city", []string{"a"}, "hq-a")
	first := city[0]
	second := f.newcomer("b", first, first)
	f.start("hq-a", "a", "b")
	add(t, city, second)
	until(t, "b has a vote", func() bool { return voters(first) == "a b" })
	time.Sleep(10 * time.Millisecond) // until that is committed
	if err := first.repairAfterPowerCut(truncate); !errors.Is(err, tree.ErrLogNeeded) {
		t.Errorf("got %v, want %v", err, tree.ErrLogNeeded)
	}
}

// TestRepair_ThirdMemberNeverStarted: a group of two stays one if a third member is only announced.
func TestRepair_ThirdMemberNeverStarted(t *testing.T) { inWorld(t, testRepairThirdMemberNeverStarted) }

func testRepairThirdMemberNeverStarted(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"a", "b"})
	f.start("a", "b")
	add(t, hq, f.newcomer("c", hq[0], hq...))
	time.Sleep(5 * time.Second)
	if err := hq[0].repairAfterPowerCut(truncate); !errors.Is(err, tree.ErrLogNeeded) {
		t.Errorf("got %v, want %v", err, tree.ErrLogNeeded)
	}
}
