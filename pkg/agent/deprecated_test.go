//lint:file-ignore SA1019 This file tests deprecated names.

package agent_test

import (
	"fmt"
	"os"
	"testing"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// This file uses an Agent as a program outside of the module does, so it must import no internal package.

// .ci/api does not look into internal types. This list keeps their released methods and fields from being removed.
var _ = func(a *agent.Agent) []any {
	return []any{
		a.Calls.Calls, a.Calls.Close,
		a.Checks.FirstSweep, a.Checks.State().Err, a.Checks.State().Swept,
		a.Counts.Collectors, a.Counts.Delivered, a.Counts.Failed, a.Counts.Saved, a.Counts.Webhooks,
		a.Events.Add, a.Events.Normal, a.Events.ReportError, a.Events.Since, a.Events.Warning,
		a.Explainer.Address, a.Explainer.Explain, a.Explainer.Summarize,
		a.Login.CheckReachable, a.Login.Begin, a.Login.BeginDevice, a.Login.ClientID, a.Login.Close, a.Login.Finish,
		a.Login.FinishDevice, a.Login.Issuer, a.Login.Refresh, a.Login.Resume, a.Login.Verify,
		a.Missing.All, a.Missing.Found, a.Missing.Has, a.Missing.Replace,
		a.Names.CatalogName, a.Names.NameHere, a.Names.Rules.Name, a.Names.Tenant,
		a.OldChanged.Set, a.RegistryChanged.Wait,
		a.Peers.Close, a.Peers.Conn, a.Peers.Dial, a.Peers.Dialer.LastRoute, a.Peers.Renewed, a.Peers.Transfer, a.Peers.Tunnel,
		a.Queue.LinkProbe().Repository, a.Queue.LinkProbe().Tag, a.Queue.LinkProbe().Digest,
		a.Store.Store, a.Store.Name, a.Store.ReadValue, a.Store.WriteValue,
		a.Ahead.ForgetAll, a.LacksLayers.Forget, a.Promotions.Of, a.Receipts.Note,
	}
}

// newAgent returns an agent that does not run.
func newAgent(t *testing.T, registry string) *agent.Agent {
	t.Helper()
	file := fmt.Appendf(nil, `
site: gd-a
group: hq/gd
dataDir: %q
raft: {listen: "127.0.0.1:7401", members: {gd-a: "127.0.0.1:7401"}}
fabric: {listen: "127.0.0.1:7400", parents: ["127.0.0.2:7400"]}
registry: %s
`, t.TempDir(), registry)
	cfg, err := config.Parse("fanoutd.yaml", file, os.LookupEnv)
	if err != nil {
		t.Fatal(err)
	}
	a, err := agent.New(cfg, agent.Options{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = a.Close() })
	return a
}

func TestReleasedFields(t *testing.T) {
	a := newAgent(t, `{type: oci, url: "http://127.0.0.1:5000", names: [{match: "shop/**", as: "mirror/**"}]}`)
	ref, snap := catalog.Ref{Repository: "shop/web", Tag: "1"}, a.Site.Node.Catalog()
	if a.Site.Config != a.Config || a.Site.HasCatalog() {
		t.Error("Site differs from the agent")
	}

	a.Progress.Want(ref, 7)
	a.Progress.Seen(7, nil)
	pending, revision := a.Site.Progress.Snapshot()
	if pending["shop/web:1"].GetRevision() != 7 || revision != 7 || a.Progress.Reached() != 7 || a.Progress.Covers() != nil {
		t.Errorf("at revision %d, these refs are pending: %v", revision, pending)
	}
	if a.MarkWatched(ref, 7); a.Progress.Get(ref) != nil {
		t.Error("the ref stays pending after MarkWatched")
	}
	if a.Progress.Touch(); len(a.Progress.Dirty) != 1 {
		t.Error("no report is due after Touch")
	}

	record := &catalogv1.Record{Repository: "shop/web", Tag: "1", Revision: 8, Releases: []*catalogv1.Release{{}}}
	if a.Ahead.Note(ref, 8); !a.Ahead.Has(record) {
		t.Error("Ahead lacks the record after Note")
	}
	if a.Ahead.Forget(ref); a.Ahead.Has(record) {
		t.Error("Ahead has the record after Forget")
	}
	if at := a.FirstSeen.At(ref, record); !at.IsZero() {
		t.Errorf("an unknown record was seen at %v", at)
	}
	if why, due := a.LacksLayers.Why(ref, ""); why != nil || due {
		t.Errorf("an unknown ref lacks layers: %v", why)
	}
	if !a.Kept.Has(snap, ref) || len(a.Promotions.Sources(snap, "shop/web", "")) > 0 {
		t.Error("an empty catalog must keep every ref, and have no promotions")
	}

	a.Names.Claim("shop/web")
	if a.Names.Reassign("mirror/web", "shop/web", "mirror/web"); a.Names.Owner("mirror/web") != "mirror/web" {
		t.Errorf("after Reassign, the name belongs to %q", a.Names.Owner("mirror/web"))
	}
}

func TestReleasedFields_Witness(t *testing.T) {
	a := newAgent(t, "{type: none}")
	if a.TagTime.Add(time.Second); a.Site.TagTime.Get() != time.Second {
		t.Errorf("the average of one second is %v", a.TagTime.Get())
	}
}
