package agent

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/catalog"
	enroll "github.com/fanout-io/fanout/pkg/join"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestRevoke_GrantsOnly: nobody takes over a table without bindings by revoking a site.
func TestRevoke_GrantsOnly(t *testing.T) { inWorld(t, testRevokeGrantsOnly) }

func testRevokeGrantsOnly(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	alice, guest := f.userClient("alice", f.hq), f.userClient("guest", f.hq)
	eventually(t, "the grants apply", func() error {
		_, err := alice.SetAccess(t.Context(), &adminv1.SetAccessRequest{Access: &catalogv1.Access{
			Grants: []*catalogv1.Grant{{Groups: []string{"hq/gd"}, Repositories: []string{"app/**"}}}}})
		return err
	})
	req := &adminv1.RevokeRequest{Group: "hq/gd", Site: "gd-a"}
	if _, err := guest.Revoke(t.Context(), req); status.Code(err) != codes.PermissionDenied {
		t.Errorf("guest revokes a site: %v", err)
	}
	if _, err := alice.Revoke(t.Context(), req); err != nil {
		t.Errorf("alice revokes a site: %v", err)
	}
}

// TestTokens_EndWithTheRightsOfTheirCreator: also when the rights come back. An operator sees and deletes the tokens of
// their own groups.
func TestTokens_EndWithTheRightsOfTheirCreator(t *testing.T) {
	inWorld(t, testTokensEndWithTheRightsOfTheirCreator)
}

func testTokensEndWithTheRightsOfTheirCreator(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	root := f.hq.admin
	setRoles(t, root, role("admin", "alice"), role("operator", "bob", "hq/gd/**", "hq/hn/**"))
	alice, bob := f.userClient("alice", f.hq), f.userClient("bob", f.hq)
	stolen, narrowed, kept := f.tokenOf(alice, "hq", "hq-b"), f.tokenOf(bob, "hq/hn", "hn-a"), f.tokenOf(bob, "hq/gd", "gd-a")
	pasted := f.tokenOf(bob, "hq/gd", "gd-b")
	if list, err := bob.Tokens(t.Context(), &adminv1.TokensRequest{}); err != nil || len(list.GetTokens()) != 3 {
		t.Errorf("bob sees %v, %v", list, err)
	}
	if _, err := f.userClient("mallory", f.hq).Tokens(t.Context(), &adminv1.TokensRequest{}); status.Code(err) != codes.PermissionDenied {
		t.Errorf("without a role: %v", err)
	}
	if _, err := bob.DeleteToken(t.Context(), &adminv1.DeleteTokenRequest{Key: pasted.Token.Key(), Group: "hq/gd"}); err != nil {
		t.Error(err)
	}
	refused := func(e *enroll.Enrollment) {
		t.Helper()
		if _, err := e.Enroll(t.Context()); err == nil || !strings.Contains(err.Error(), "this token is not valid") {
			t.Errorf("%s: %v", e.Site.Name, err)
		}
	}
	f.revoke(&adminv1.RevokeRequest{User: "alice"})
	refused(stolen)
	setRoles(t, root, role("admin", "alice"), role("operator", "bob", "hq/gd/**"))
	eventually(t, "the tokens are deleted", func() error {
		if left := f.hq.Node.Catalog().Tokens(); len(left) != 1 {
			return fmt.Errorf("left: %v", left)
		}
		return nil
	})
	setRoles(t, root, role("admin", "alice"), role("operator", "bob"))
	refused(narrowed)
	for _, e := range []*enroll.Enrollment{kept, f.tokenOf(f.userClient("alice", f.hq), "hq/sc", "sc-a")} {
		if _, err := e.Enroll(t.Context()); err != nil {
			t.Errorf("%s: %v", e.Site.Name, err)
		}
	}
}

// TestApproval_GivenAgain: when its approver has lost the role, a publisher can't resume a rollout, and another approver
// can approve it.
func TestApproval_GivenAgain(t *testing.T) { inWorld(t, testApprovalGivenAgain) }

func testApprovalGivenAgain(t *testing.T) {
	hq := runTree(t, nil, "hq")["hq"]
	s := hq.admin
	setRoles(t, s, role("approver", "oidc:carol"))
	hq.push("prod/web:1")
	r, err := s.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{"prod/web:1"}, As: "live",
		Plan: planOf("{name: one, groups: [hq], soak: 1h, gates: {before: [approval: {}]}}")})
	must(t, err)
	id := r.GetRollout().GetId()
	steer := func(person, verb string) error {
		req := &adminv1.SteerRolloutRequest{Id: id, Verb: verb}
		_, err := hq.newGuard(guard.Login).Invoke(guard.WithLogin(t.Context(), &login.Person{Name: person}),
			adminv1.AdminService_SteerRollout_FullMethodName, req,
			func(ctx context.Context, _ any) (any, error) { return s.SteerRollout(ctx, req) })
		return err
	}
	must(t, steer("carol", catalog.SteerApprove))
	setRoles(t, s, role("approver", "oidc:dave"), role("publisher", "oidc:paul"))
	hq.waitPhase(id, catalog.RolloutPaused)
	if err := steer("paul", catalog.SteerResume); err == nil || !strings.Contains(err.Error(), "needs a new approval") {
		t.Errorf("a publisher resumes: %v", err)
	}
	must(t, steer("dave", catalog.SteerApprove))
	hq.waitPhase(id, catalog.RolloutSoaking)
}

func planOf(wave string) []byte {
	return fmt.Appendf(nil, "{apiVersion: fanout/v1, kind: Plan, metadata: {name: try}, spec: {waves: [%s]}}", wave)
}

// TestPromote_HeadquartersAlone: where an approval is required, a release without one is not for groups that join, so it
// never becomes what everybody shows. A member that was added and has never run holds up no promotion.
func TestPromote_HeadquartersAlone(t *testing.T) { inWorld(t, testPromoteHeadquartersAlone) }

func testPromoteHeadquartersAlone(t *testing.T) {
	hq := runTree(t, nil, "hq")["hq"]
	s := hq.admin
	eventually(t, "the policy applies", func() error {
		_, err := s.SetPolicies(t.Context(), &adminv1.SetPoliciesRequest{Policies: []*catalogv1.Policy{{Name: "releases",
			Repositories: []string{"prod/**"}, Delivery: catalog.DeliveryStaged, Approval: catalog.ApprovalRequired}}})
		return err
	})
	if _, err := s.AddMember(t.Context(), &adminv1.AddMemberRequest{Site: "tomorrow", RaftAddress: freeAddr(t)}); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		pushed, promoted, gates string
		all                     bool
	}{
		{"prod/a:1", "prod/a:1", "", false},
		{"prod/b:1", "prod/b*:1", ", gates: {after: [approval: {}]}", false},
		{"prod/c:1", "prod/c:1", ", gates: {before: [approval: {}]}", true},
		{"app/d:1", "app/d:1", "", true},
	} {
		hq.push(c.pushed)
		time.Sleep(5 * time.Second) // a pattern finds only what is published
		r, err := s.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{c.promoted}, As: "live",
			Plan: planOf("{name: one, groups: [hq]" + c.gates + "}")})
		warnings := strings.Join(r.GetWarnings(), "; ")
		if err != nil || r.GetRollout().GetPlan().GetAllGroups() != c.all || strings.Contains(warnings, "join later") == c.all ||
			strings.Contains(warnings, "tomorrow") {
			t.Errorf("%+v: %v, %v", c, r, err)
		}
	}
}
