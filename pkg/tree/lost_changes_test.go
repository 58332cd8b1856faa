package tree_test

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// checkRestorable is a headquarters that signs, with a province.
type checkRestorable struct {
	t      *testing.T
	hq, gd *site
}

func newRestorable(t *testing.T, prepare func(hq *site)) checkRestorable {
	file := &keyFile{}
	file.write(t, 1, 'k')
	hq, gd, _ := signedFabric(t, file)
	prepare(hq)
	hq.f.start("hq-a", "gd-a")
	founded(t, hq)
	level(t, []*site{hq, gd}, catalog.FeatureLevel)
	r := checkRestorable{t, hq, gd}
	r.admin("alice")
	hq.publish("app", "leak", "leak")
	return r
}

func (r checkRestorable) change(c *catalogv1.Change) {
	r.t.Helper()
	if results, err := r.hq.node.Propose(r.t.Context(), "alice", c); err != nil || results[0].Err != nil {
		r.t.Fatal(err, results)
	}
}

func (r checkRestorable) admin(user string) {
	r.change(catalog.AccessChanges(nil, &catalogv1.Access{Bindings: []*catalogv1.AccessBinding{{Role: "admin", Users: []string{user}}}})[0])
}

func (r checkRestorable) revoke(id string) {
	r.change(&catalogv1.Change{Kind: &catalogv1.Change_SetRevocation{SetRevocation: &catalogv1.SetRevocation{
		Revocation: &catalogv1.Revocation{Id: id}}}})
}

func (r checkRestorable) purge(tag string) {
	rec, _ := r.hq.node.Catalog().Get(catalog.Ref{Repository: "app", Tag: tag})
	r.change(&catalogv1.Change{Kind: &catalogv1.Change_Unpublish{Unpublish: &catalogv1.Unpublish{
		Repository: "app", Tag: tag, Expect: rec.GetRevision(), Purge: true}}})
}

func (r checkRestorable) follows() {
	r.t.Helper()
	until(r.t, "the province follows", func() bool {
		at, table := r.hq.position(), r.gd.node.Catalog().Access()
		return r.gd.position().GetEpoch() == at.GetEpoch() && r.gd.position().GetRevision() == at.GetRevision() &&
			table.GetEpoch() == at.GetEpoch() && table.GetVersion() == r.hq.node.Catalog().Access().GetVersion()
	})
}

// lose replaces headquarters by an empty one, to which the province attaches.
func (r checkRestorable) lose() {
	r.t.Helper()
	r.follows()
	renew(r.t, []*site{r.hq})
	level(r.t, []*site{r.hq}, catalog.FeatureLevel)
	r.admin("alice")
	r.loss()
}

func (r checkRestorable) restore(saved *catalog.Snapshot) {
	r.t.Helper()
	if _, err := r.hq.node.RestoreCatalog(r.t.Context(), "bob", saved); err != nil {
		r.t.Fatal(err)
	}
}

func (r checkRestorable) loss() (text string) {
	r.t.Helper()
	until(r.t, "the province knows what it would lose", func() bool {
		text = r.gd.node.EpochLoss(r.hq.position().GetEpoch())
		return text != "" && !has(text, "perhaps")
	})
	return text
}

// TestRemind_Purges: exactly the purged images are purged again, whatever their tags have in the backup.
func TestRemind_Purges(t *testing.T) { inWorld(t, testRemindPurges) }

func testRemindPurges(t *testing.T) {
	r := newRestorable(t, func(*site) {})
	r.hq.publish("app", "fixed", "before the fix")
	r.hq.publish("app", "moved", "harmless")
	r.hq.publish("app", "again", "wanted")
	saved := r.hq.saved()
	r.hq.publish("app", "moved", "later leak")
	for _, tag := range []string{"leak", "fixed", "moved", "again"} {
		r.purge(tag)
	}
	r.hq.publish("app", "fixed", "the fix")
	r.admin("carol")
	r.lose()
	r.gd.kill()
	r.restore(saved)
	r.hq.unpublish("app", "again")
	r.hq.publish("app", "again", "wanted")
	r.gd.start()
	if got, want := r.loss(), "the purge of app@"+digest("wanted"); got != want {
		t.Errorf("the province loses %q, want %q", got, want)
	}
	reached := r.hq.position().GetRevision()
	acceptOffered(t, []*site{r.gd})
	r.follows()
	if got := r.hq.node.Catalog().Access().GetBindings()[0].GetUsers()[0]; got != "carol" {
		t.Errorf("%s is an admin again", got)
	}
	for _, content := range []string{"leak", "before the fix", "later leak"} {
		if !r.gd.node.Catalog().Purged("app", digest(content)) {
			t.Errorf("%q is not purged", content)
		}
	}
	if r.gd.shows("app", "moved", "harmless") {
		t.Error("the deleted tag is back with the image of the backup")
	}
	if r.gd.node.Catalog().Purged("app", digest("harmless")) || !r.gd.shows("app", "again", "wanted") || r.hq.position().GetRevision() != reached {
		t.Errorf("too much was purged, or after revision %d: %s", reached, everything(r.hq))
	}
}

// TestRemind_OnlyRevocations: they return without a foreign epoch, also if headquarters was restored before.
func TestRemind_OnlyRevocations(t *testing.T) { inWorld(t, testRemindOnlyRevocations) }

func testRemindOnlyRevocations(t *testing.T) {
	r := newRestorable(t, func(*site) {})
	for round := range 3 {
		saved := r.hq.saved()
		if round > 0 { // the last backup has an earlier revocation of the name
			r.revoke("user/mallory")
		}
		want := &catalogv1.Access{Revocations: r.hq.node.Catalog().Access().GetRevocations()}
		r.lose()
		r.restore(saved)
		r.follows()
		if got := (&catalogv1.Access{Revocations: r.gd.node.Catalog().Access().GetRevocations()}); !proto.Equal(got, want) {
			t.Errorf("round %d: got %v, want %v", round, got, want)
		}
	}
}

// TestRemind_NeedsSignatures: headquarters takes nothing that it can't verify, and the province keeps its revocations.
func TestRemind_NeedsSignatures(t *testing.T) {
	alter := func(m proto.Message) {
		resp, _ := m.(*treev1.AttachResponse)
		for _, r := range resp.GetHeartbeat().GetAccess().GetRevocations() {
			r.Id = "user/carol"
		}
		for _, rec := range resp.GetRecords().GetRecords() {
			if catalog.IsPurge(rec) {
				rec.Lifecycle.Purged = append(rec.Lifecycle.Purged, digest("other"))
			}
		}
		if resp, ok := m.(*treev1.GetRecordsResponse); ok {
			resp.Records = nil
		}
	}
	for name, prepare := range map[string]func(*site){
		"unsigned": func(hq *site) { hq.cfg.Trust = tree.Trust{} },
		"altered":  func(hq *site) { hq.alters = alter },
	} {
		subtestInWorld(t, name, func(t *testing.T) {
			r := newRestorable(t, prepare)
			saved := r.hq.saved()
			r.purge("leak")
			r.revoke("user/mallory")
			r.lose()
			r.restore(saved)
			if got := r.loss(); got != "the purge of app@"+digest("leak") {
				t.Errorf("the province loses %q", got)
			}
			acceptOffered(t, []*site{r.gd})
			r.follows()
			if table := r.gd.node.Catalog().Access(); len(table.GetRevocations()) != 1 {
				t.Errorf("the province has %v", table)
			}
			if table := r.hq.node.Catalog().Access(); len(table.GetRevocations()) > 0 || r.hq.position().GetRevision() != afterRestore+1 {
				t.Errorf("headquarters has %v at %v", table, r.hq.position())
			}
		})
	}
}
