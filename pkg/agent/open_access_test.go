package agent

import (
	"slices"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/identity"
)

// TestOpenAccess: while doctor warns that everybody with a user certificate may do everything, the tree says since when.
func TestOpenAccess(t *testing.T) { inWorld(t, testOpenAccess) }

func testOpenAccess(t *testing.T) {
	s := runSecuredAs(t, identity.ID{Group: "hq", Site: "hq-a"})
	check := func(when string, since time.Time) {
		t.Helper()
		if got := s.overview.Tree("").GetAccessOpenSince(); got.IsValid() == since.IsZero() || got.IsValid() && !got.AsTime().Equal(since) {
			t.Errorf("%s: everybody may do everything since %v, want %v", when, got, since)
		}
		checks := s.doctor.Examine(t.Context())
		i := slices.IndexFunc(checks, func(c diagnose.Check) bool { return c.Name == "access" })
		if warns := checks[i].State != diagnose.CheckOK; warns == since.IsZero() {
			t.Errorf("%s: doctor says %q", when, checks[i].Detail)
		}
	}
	set := func(table *catalogv1.Access) (now *catalogv1.Access) {
		t.Helper()
		eventually(t, "the table applies", func() error { // refused until the new root knows the version of each member
			r, err := s.admin.SetAccess(t.Context(), &adminv1.SetAccessRequest{Force: true, Access: table})
			now = r.GetAccess()
			return err
		})
		return now
	}
	check("before the first decision", identity.IssuedAt(s.Identity.Authorities()[0]))
	set(&catalogv1.Access{Bindings: []*catalogv1.AccessBinding{{Role: "admin", Users: []string{"alice"}}}})
	check("with roles", time.Time{})
	check("without roles again", set(nil).GetChangedAt().AsTime())
}
