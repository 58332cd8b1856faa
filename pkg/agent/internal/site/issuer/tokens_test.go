package issuer

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestVoid: a token is valid as long as its creator could create it again, and until its site is revoked.
func TestVoid(t *testing.T) {
	t.Parallel()
	day := func(n int) *timestamppb.Timestamp {
		return timestamppb.New(time.Date(2026, 3, n, 0, 0, 0, 0, time.UTC))
	}
	table := &catalogv1.Access{Bindings: []*catalogv1.AccessBinding{
		{Role: "admin", Users: []string{"alice", "hq/gd/gina", "user/local"}, Teams: []string{"admins"}},
		{Role: "operator", Users: []string{"dora"}},
		{Role: "operator", Users: []string{"bob"}, Teams: []string{"gd"}, Groups: []string{"hq/gd/**"}},
	}}
	for _, id := range []string{"user/alice", "group/hq/gd/user/gina", "user/local", "group/hq/site/hq-x", "group/hq/gd/site/stolen"} {
		table.Revocations = append(table.Revocations, &catalogv1.Revocation{Id: id, At: day(10), By: "root"})
	}
	const revoked, noRole = ", who created it, was revoked by root", ", who created it, no longer has the role to "
	for _, c := range []struct {
		by, group, site    string
		teams              []string
		certified, created int // 0: an older version created it
		used               bool
		want               string
	}{
		{by: "alice", group: "hq", certified: 1, created: 5, want: "alice" + revoked},
		{by: "alice", group: "hq", certified: 1, created: 11, want: "alice" + revoked}, // through a member that lagged
		{by: "alice", group: "hq", certified: 11, created: 11},
		{by: "alice", group: "hq", want: "alice" + revoked},
		{by: "hq/gd/gina", group: "hq", certified: 1, created: 5, want: "hq/gd/gina" + revoked},
		{by: "user/local", group: "hq", certified: 1, created: 5, want: "user/local" + revoked},
		{by: "site hq-x", group: "hq", certified: 5, created: 5, want: "site hq-x" + revoked},
		{by: "site hq-b", group: "hq", certified: 5, created: 5},
		{by: "local", group: "hq", certified: 5, created: 5},
		{by: "dora", group: "hq", certified: 1, created: 5, want: "dora" + noRole + "administer"},
		{by: "bob", group: "hq/gd/sz", certified: 1, created: 5},
		{by: "bob", group: "hq/hn", certified: 1, created: 5, want: "bob" + noRole + "operate"},
		{by: "oidc:eve", teams: []string{"gd"}, group: "hq/gd", certified: 5, created: 5},
		{by: "oidc:eve", teams: []string{"gd"}, group: "hq/hn", certified: 5, created: 5, want: "oidc:eve" + noRole + "operate"},
		{by: "oidc:eve", group: "hq/hn"},
		{by: "bob", group: "hq/gd", site: "stolen", certified: 1, created: 5, used: true, want: "its site was revoked by root"},
		{by: "bob", group: "hq/gd", site: "stolen", certified: 1, created: 11, used: true},
		{by: "bob", group: "hq/gd", site: "stolen", used: true, want: "its site was revoked by root"},
		{by: "bob", group: "hq/gd", site: "stolen"},
	} {
		token := &catalogv1.JoinToken{CreatedBy: c.by, Group: c.group, Site: c.site, CreatorTeams: c.teams, EndsAt: day(20)}
		if c.created > 0 {
			token.CreatedAt, token.CreatorCertifiedAt = day(c.created), day(c.certified)
		}
		if c.used {
			token.UsedBy = []byte("key")
		}
		if got := VoidReason(table, token); got != c.want {
			t.Errorf("%+v: %q", c, got)
		}
	}
}
