package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// runMembers starts the members of headquarters in one process. The first founds the group and leads it.
func runMembers(t *testing.T, registries ...string) []*live {
	t.Helper()
	var specs []spec
	for i, kind := range registries {
		specs = append(specs, spec{name: fmt.Sprint("s", i), group: "hq", atHome: true})
		if kind != "embedded" {
			specs[i].extra = "registry: {type: " + kind + "}\n"
		}
	}
	var out []*live
	sites := prepareSites(t, specs...)
	for _, sp := range specs {
		sites[sp.name].start()
		out = append(out, sites[sp.name].inside())
	}
	return out
}

// readOnlyRaftLog makes writes to a member's raft log fail until the returned function is called: the agent's file
// descriptor is replaced by one that can only read.
func readOnlyRaftLog(t *testing.T, l *live) (restore func()) {
	t.Helper()
	path := filepath.Join(l.Config.DataDir, "raft/raft.db")
	links, err := filepath.Glob("/proc/self/fd/*")
	must(t, err)
	for _, link := range links {
		if name, err := os.Readlink(link); err != nil || name != path {
			continue
		}
		var fd int
		if _, err := fmt.Sscan(filepath.Base(link), &fd); err != nil {
			t.Fatal(err)
		}
		writable, err := syscall.Dup(fd)
		must(t, err)
		readOnly, err := syscall.Open(path, syscall.O_RDONLY, 0)
		must(t, err)
		replace := func(by int) {
			if err := errors.Join(syscall.Dup3(by, fd, syscall.O_CLOEXEC), syscall.Close(by)); err != nil {
				t.Error(err)
			}
		}
		replace(readOnly)
		return func() { replace(writable) }
	}
	t.Fatalf("no open file is %s", path)
	return nil
}

// TestKeepsChanging_RaftLog: a member that can't write its raft log has an old catalog, so the leader refuses its
// proposals. It tries ever more rarely, reports why, and resumes when the log can be written.
func TestKeepsChanging_RaftLog(t *testing.T) { inWorld(t, testKeepsChangingRaftLog) }

func testKeepsChangingRaftLog(t *testing.T) {
	members := runMembers(t, "embedded", "embedded", "none")
	leader, member := members[0], members[1]
	const ref = "app/web:1"
	eventually(t, "the first member leads", func() error {
		if !leader.Node.IsRoot() {
			return errors.New("it does not")
		}
		return nil
	})
	member.waitServes(ref, leader.push(ref))
	member.waitRefState(ref, "")

	restore := readOnlyRaftLog(t, member)
	known, _ := member.Node.Catalog().Get(refOf(ref))
	leader.push(ref)
	eventually(t, "the leader publishes a push that the member can't replicate", func() error {
		rec, _ := leader.Node.Catalog().Get(refOf(ref))
		if disk := member.Node.DiskTrouble(); disk == nil || rec.GetRevision() == known.GetRevision() {
			return fmt.Errorf("the leader has %v, the member's raft log: %v", rec, disk)
		}
		return nil
	})
	member.push(ref)
	if pause := member.meanRetryPause(ref, "disk-error"); pause < leastPause {
		t.Errorf("the next attempt follows after %v, want at least %v", pause, leastPause)
	}

	restore()
	eventually(t, "both show the same", func() error {
		if a, b, p := leader.servedDigest(ref), member.servedDigest(ref), member.refs.NextWork(refOf(ref)); a != b || p != nil {
			return fmt.Errorf("%s and %s; pending: %v", a, b, p)
		}
		return nil
	})
}

// TestHolds_LateCatalog: a member whose catalog is late does not release what the newest one needs. The content of a lost push has
// no other tag.
func TestHolds_LateCatalog(t *testing.T) { inWorld(t, testHoldsLateCatalog) }

func testHoldsLateCatalog(t *testing.T) {
	members := runMembers(t, "embedded", "embedded", "none")
	leader, member := members[0], members[1]
	digests := []string{member.push("app/web:1"), member.push("app/web:2")}
	eventually(t, "the member has both", func() error {
		for i, digest := range digests {
			if rec, _ := member.Node.Catalog().Get(refOf(fmt.Sprint("app/web:", i+1))); rec.GetTarget().GetDigest() != digest {
				return fmt.Errorf("it has %v", rec)
			}
		}
		return nil
	})
	restore := readOnlyRaftLog(t, member)
	won, _ := leader.Node.Catalog().Get(refOf("app/web:1"))
	lost, _ := leader.Node.Catalog().Get(refOf("app/web:2"))
	leader.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_NoteConflict{NoteConflict: &catalogv1.NoteConflict{Conflict: &catalogv1.Conflict{
		Repository: "app/web", Tag: "1", Target: lost.GetTarget(), Site: member.Config.Site, Winner: digests[0], Revision: won.GetRevision(),
		Reason: "pushed differently"}}}})
	must(t, member.registry.Hold(t.Context(), "app/web", digests[1]))
	holds := func(ctx context.Context) {
		t.Helper()
		if err := member.sweeper.Holds.Reconcile(ctx, false); err != nil {
			t.Error(err)
		}
		if held, err := member.registry.HasHold("app/web", digests[1]); !held || err != nil {
			t.Errorf("the hold is gone: %v", err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	holds(ctx)
	restore()
	holds(t.Context())
}
