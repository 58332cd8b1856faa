package agent

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestVerify_NotLookedAt: if the registry does not respond, verify reports an unknown state, and no
// differences between tags. A difference that the settings accept is reported as accepted.
func TestVerify_NotLookedAt(t *testing.T) { inWorld(t, testVerifyNotLookedAt) }

func testVerifyNotLookedAt(t *testing.T) {
	g := newGate(t, embeddedRegistry(t))
	g.config = fmt.Sprintf("{type: oci, url: %q}\nsweep: {interval: 1s}\ndrift: {deleted: accept}", g.url)
	tree := runTree(t, map[string]*gate{"hq/gd": g}, "hq", "hq/gd")
	gd := tree["hq/gd"]
	tree["hq"].push("app/web:1")
	eventually(t, "it is equal", func() error {
		if done, diffs := gd.runVerify(); done.GetState() != "equal" || done.GetRefs() != 1 || len(diffs) != 0 {
			return fmt.Errorf("%v %v", done, diffs)
		}
		return nil
	})
	gd.waitRefState("app/web:1", "") // otherwise the deleted tag would be delivered again
	g.refuseRequests(func(*http.Request) bool { return true })
	done, diffs := gd.runVerify()
	if done.GetState() != "unknown" || !strings.HasPrefix(done.GetReason(), "the registry ") ||
		len(diffs) != 1 || diffs[0].GetKind() != local.KindUnreadable || done.GetDifferences() != 1 {
		t.Errorf("%v %v", done, diffs)
	}
	g.refuseRequests(nil)
	must(t, gd.Registry.DeleteTag(t.Context(), "app/web", "1"))
	gd.Agent.queue.Add(queue.Key{Repository: "app/web", Tag: "1"})
	eventually(t, "the difference is accepted", func() error {
		done, diffs := gd.runVerify()
		if done.GetState() != "accepted" || len(diffs) != 1 || !diffs[0].GetAccepted() ||
			diffs[0].GetKind() != local.KindMissingTag ||
			!strings.Contains(diffs[0].GetReason(), causes.DifferenceAccepted().GetSummary()) {
			return fmt.Errorf("%v %v", done, diffs)
		}
		return nil
	})
}

// TestVerify_RepairsOwnGroups: an operator of headquarters alone can't repair the registries below with a request for all
// sites.
func TestVerify_RepairsOwnGroups(t *testing.T) { inWorld(t, testVerifyRepairsOwnGroups) }

func testVerifyRepairsOwnGroups(t *testing.T) {
	hq := runTree(t, nil, "hq", "hq/gd")["hq"]
	s := hq.admin
	if _, err := s.SetAccess(t.Context(), &adminv1.SetAccessRequest{Access: &catalogv1.Access{Bindings: []*catalogv1.AccessBinding{
		{Role: "admin", Users: []string{"local"}}, {Role: "operator", Users: []string{"oidc:bob"}, Groups: []string{"hq"}}}}}); err != nil {
		t.Fatal(err)
	}
	bob := guard.WithLogin(t.Context(), &login.Person{Name: "bob", Expiry: time.Now().Add(time.Hour)})
	for _, repair := range []bool{false, true} {
		eventually(t, fmt.Sprintf("both sites, repair %v", repair), func() error {
			results := &recordingStream[adminv1.VerifyResponse]{}
			_, err := hq.newGuard(guard.Login).Invoke(bob, adminv1.AdminService_Verify_FullMethodName, &adminv1.VerifyRequest{Repair: repair},
				func(ctx context.Context, req any) (any, error) {
					results.ctx = ctx
					return nil, s.Verify(req.(*adminv1.VerifyRequest), results)
				})
			got := map[string]string{}
			for _, m := range results.all {
				if d := m.GetDone(); d != nil {
					got[m.GetGroup()] = d.GetState() + " " + d.GetReason()
				}
			}
			if denied := strings.Contains(got["hq/gd"], "in group hq/gd: this needs the role operator"); err != nil || denied != repair ||
				!strings.HasPrefix(got["hq"], "equal") || !repair && !strings.HasPrefix(got["hq/gd"], "equal") {
				return fmt.Errorf("%v, %v", got, err)
			}
			return nil
		})
	}
}
