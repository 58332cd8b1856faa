package tree_test

import (
	"bytes"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/pkg/tree"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

func hashOf(name string) []byte {
	return append([]byte("$2a$10$"+name), bytes.Repeat([]byte("."), 53-len(name))...)
}

func (r checkRestorable) editAccount(verb, name string, groups ...string) {
	r.t.Helper()
	req := &adminv1.ChangePullAccountRequest{Verb: verb, Name: name, Groups: groups, Repositories: []string{"**"}, Hash: hashOf(name)}
	change, err := pull.Edit{Request: req, Actor: "alice", Now: time.Now(), Headquarters: "hq"}.Apply(
		pull.TableOf(r.hq.node.Catalog().Access()))
	if err != nil {
		r.t.Fatal(err)
	}
	r.change(change)
}

func accountsAt(s *site) (names string) {
	for _, a := range pull.For(s.node.Catalog(), s.cfg.Group).Accounts {
		names += a.Name + " "
	}
	return names
}

// TestPullAccounts: a group is sent only its own hashes, other changes of the table keep the accounts, and a restore
// brings back the accounts but undoes no revocation.
func TestPullAccounts(t *testing.T) { inWorld(t, testPullAccounts) }

func testPullAccounts(t *testing.T) {
	r := newRestorable(t, func(hq *site) {
		hq.alters = func(m proto.Message) {
			if sent, _ := proto.Marshal(m); bytes.Contains(sent, hashOf("hainan")) {
				t.Errorf("the province is sent the hash of another one: %v", m)
			}
		}
	})
	r.editAccount(pull.Create, "hainan", "hq/hn/**")
	r.editAccount(pull.Create, "kept", "hq/gd/**")
	r.editAccount(pull.Create, "stolen", "**")
	withProjects, _ := pull.TableOf(r.hq.node.Catalog().Access()).WithProjects([]string{"shop"})
	r.change(withProjects.Change())
	r.admin("carol")
	r.admin("alice")
	r.follows()
	if got := accountsAt(r.gd); got != "kept stolen " {
		t.Errorf("the province has %q", got)
	}

	saved := r.hq.saved()
	r.editAccount(pull.Revoke, "stolen")
	r.lose()
	r.restore(saved)
	r.follows()
	table := pull.TableOf(r.hq.node.Catalog().Access())
	if got := accountsAt(r.gd); got != "kept " || table.Account("stolen") != nil || len(table.PublicProjects) != 1 {
		t.Errorf("after the restore, the province has %q, and headquarters %v", got, table)
	}
}

// TestPullAccounts_Forged: a group on the way can't add a public project.
func TestPullAccounts_Forged(t *testing.T) { inWorld(t, testPullAccountsForged) }

func testPullAccountsForged(t *testing.T) {
	r := newRestorable(t, func(hq *site) {
		hq.f.sites["gd-a"].cfg.Trust = tree.Trust{Roots: roots, Signed: true}
		hq.alters = func(m proto.Message) {
			resp, _ := m.(*treev1.AttachResponse)
			if access := resp.GetHeartbeat().GetAccess(); len(access.GetPull()) > 0 {
				forged, _ := pull.TableOf(access).WithProjects([]string{"payroll"})
				access.Pull = forged.Change().GetSetPullAccess().GetPull()
			}
		}
	})
	r.follows()
	r.editAccount(pull.Create, "nodes", "**")
	r.hq.publish("app", "later", "later")
	until(t, "the province has the next record", func() bool { return r.gd.shows("app", "later", "later") })
	if got := r.gd.node.Catalog().Access().GetPull(); len(got) > 0 {
		t.Errorf("the province has stored %q", got)
	}
}
