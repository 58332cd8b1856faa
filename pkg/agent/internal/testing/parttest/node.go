package parttest

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Node is the only member of a group. It applies proposals to the catalog at once.
type Node struct {
	Follower     bool  // IsRoot returns false
	BadSignature error // CheckRecord returns it

	t       testing.TB
	mu      sync.Mutex
	machine *catalog.Machine
	changed wait.Notifier
}

// Found starts the catalog at the newest feature level, and returns its node.
func (s *State) Found(t testing.TB) *Node {
	n := &Node{t: t, machine: s.Catalog, changed: wait.NewNotifier()}
	n.Apply(&catalogv1.Change{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: feature.Latest}}})
	n.Apply(&catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e1"}}})
	return n
}

func (n *Node) Catalog() *catalog.Snapshot          { return n.machine.Snapshot() }
func (n *Node) IsRoot() bool                        { return !n.Follower }
func (n *Node) Roster() tree.Roster                 { return tree.Roster{} }
func (n *Node) Tunnels() []tree.Tunnel              { return nil }
func (n *Node) Toward(string) (tree.Tunnel, bool)   { return tree.Tunnel{}, false }
func (n *Node) Sync(context.Context) error          { return nil }
func (n *Node) DiskTrouble() error                  { return nil }
func (n *Node) CheckRecord(*catalogv1.Record) error { return n.BadSignature }

// Watch supports one watcher at a time.
func (n *Node) Watch() (changed <-chan struct{}, stop func()) { return n.changed, func() {} }

// Propose numbers the first change as the leader does, and applies all.
func (n *Node) Propose(_ context.Context, actor string, changes ...*catalogv1.Change) ([]catalog.Result, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	defer n.changed.Set()
	next := n.Catalog().Position().GetRevision() + 1
	if p := changes[0].GetPublish(); p != nil {
		p.Revision, p.Group = next, "hq"
	} else if u := changes[0].GetUnpublish(); u != nil {
		u.Revision = next
	}
	command := &catalogv1.Command{Level: n.Catalog().Level(), Actor: actor, Time: timestamppb.Now(), Changes: changes}
	return n.machine.Apply(command), nil
}

// Change applies a change, and returns its refusal.
func (n *Node) Change(ctx context.Context, actor string, c *catalogv1.Change) error {
	results, _ := n.Propose(ctx, actor, c)
	return results[0].Err
}

// Apply applies a change that must succeed, and returns its record if it has one.
func (n *Node) Apply(c *catalogv1.Change) *catalogv1.Record {
	n.t.Helper()
	results, _ := n.Propose(n.t.Context(), "test", c)
	if err := results[0].Err; err != nil {
		n.t.Fatal(err)
	}
	return results[0].Record
}

// Publish records the push of a manifest to a tag.
func (n *Node) Publish(repo, tag string, m registry.Manifest) *catalogv1.Record {
	n.t.Helper()
	old, _ := n.Catalog().Get(catalog.Ref{Repository: repo, Tag: tag})
	return n.Apply(&catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
		Expect: old.GetRevision(), Repository: repo, Tag: tag, Origin: "hq-a",
		Target: &catalogv1.Descriptor{MediaType: m.MediaType, Digest: m.Digest, Size: int64(len(m.Content))},
	}}})
}

// Purge purges the image of a record, and returns the tombstone.
func (n *Node) Purge(record *catalogv1.Record) *catalogv1.Record {
	n.t.Helper()
	return n.Apply(&catalogv1.Change{Kind: &catalogv1.Change_Unpublish{Unpublish: &catalogv1.Unpublish{
		Expect: record.GetRevision(), Repository: record.GetRepository(), Tag: record.GetTag(), Purge: true,
	}}})
}

// Run runs the loop of a part until the test ends.
func Run(t testing.TB, loop func(context.Context)) {
	var wg sync.WaitGroup
	wg.Go(func() { loop(t.Context()) })
	t.Cleanup(wg.Wait)
}

// Pass lets virtual time pass, and waits until all work that is due has been done.
func Pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}
