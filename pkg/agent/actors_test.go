package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	enroll "github.com/fanout-io/fanout/pkg/join"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	seedv1 "github.com/fanout-io/fanout/proto/fanout/seed/v1"
)

// act is a call of alice.
type act struct {
	method string
	at     *joinedSite // nil: the first member of headquarters, which forwards calls to the second
	before func()
	call   func(context.Context, adminv1.AdminServiceClient) error
	event  string // the reason of the event about it; empty: the call is refused here
}

// TestActors: whoever changes something is named by the event about it, and by the log of calls: at whatever agent the
// command is given, and wherever it is carried out. Each method that changes something must be in the list.
func TestActors(t *testing.T) { inWorld(t, testActors) }

func testActors(t *testing.T) {
	f := newActors(t)
	acts := f.acts()
	for method, m := range access.Methods {
		changes := !m.Reads && (m.VerbOf != nil || m.Verb != "" && m.Verb != access.View)
		if name := method[strings.LastIndexByte(method, '/')+1:]; changes && !slices.ContainsFunc(acts, func(a act) bool {
			return a.method == name
		}) {
			t.Errorf("%s is missing in the list of this test", name)
		}
	}
	sites := []*joinedSite{f.hq, f.second, f.gd}
	clients := map[*joinedSite]adminv1.AdminServiceClient{}
	for _, s := range sites {
		clients[s] = f.alice(s)
	}
	for _, a := range acts {
		at := a.at
		if at == nil {
			at = f.hq
		}
		if a.before != nil {
			a.before()
		}
		result := calls.Done
		if a.event == "" {
			result = calls.Failed
			if err := a.call(t.Context(), clients[at]); err == nil {
				t.Errorf("%s: it is not refused", a.method)
			}
		} else {
			eventually(t, a.method, func() error { return a.call(t.Context(), clients[at]) })
			eventually(t, a.method+" has an event that names alice", func() error { return named(sites, a.event, "alice") })
		}
		logged, err := at.Calls.Calls(time.Time{}, func(c calls.Call) bool {
			return c.User == "alice" && strings.Split(c.Action, " ")[0] == a.method && c.Result == result
		})
		if err != nil || len(logged) == 0 || len(logged[0].Subjects) == 0 {
			t.Errorf("%s: the log of %s does not have it, or not what it is about: %v, %v", a.method, at.Config.Site, logged, err)
		}
	}
	for _, s := range sites {
		others, err := s.Calls.Calls(time.Time{}, func(c calls.Call) bool { return c.User != "alice" && !strings.HasPrefix(c.User, "site ") })
		if err != nil || len(others) > 0 {
			t.Errorf("the log of %s names others: %+v, %v", s.Config.Site, others, err)
		}
	}
	for _, ref := range []string{f.image, "app/web:stable"} {
		got := ""
		about, err := clients[f.hq].Calls(t.Context(), &adminv1.CallsRequest{Ref: ref})
		for err == nil {
			var c *adminv1.CallsResponse
			if c, err = about.Recv(); err == nil && c.GetResult() == calls.Done {
				got += c.GetAction() + ", "
			}
		}
		if !errors.Is(err, io.EOF) || !strings.Contains(got, "StartRollout, ") || ref != f.image && got != "TakeOver, StartRollout, SteerRollout abort, " {
			t.Errorf("calls about %s: %s%v", ref, got, err)
		}
	}

	// The page makes calls for people who logged in.
	carol := guard.WithLogin(t.Context(), &login.Person{Name: "carol", Expiry: time.Now().Add(time.Hour)})
	eventually(t, "a call of the page", func() error {
		_, err := f.hq.newGuard(guard.Login).Invoke(carol, adminv1.AdminService_SetPolicies_FullMethodName, &adminv1.SetPoliciesRequest{
			Policies: []*catalogv1.Policy{{Name: "shop", Repositories: []string{"shop/**"}, Delivery: "staged"}}},
			func(ctx context.Context, req any) (any, error) {
				return f.hq.admin.SetPolicies(ctx, req.(*adminv1.SetPoliciesRequest))
			})
		return err
	})
	eventually(t, "the event names carol", func() error { return named(sites, "PoliciesSet", "by oidc:carol") })
}

// TestActors_Agents: where roles apply, headquarters still gets the signed receipts of all members of a group. Without
// them, no rollout would end there.
func TestActors_Agents(t *testing.T) { inWorld(t, testActorsAgents) }

func testActorsAgents(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	sites := []*joinedSite{f.join("hq/gd", "gd-a"), f.join("hq/gd", "gd-b")}
	eventually(t, "roles apply at headquarters", func() error {
		_, err := f.hq.admin.SetAccess(t.Context(), &adminv1.SetAccessRequest{
			Access: &catalogv1.Access{Bindings: []*catalogv1.AccessBinding{{Role: "admin", Users: []string{"alice"}}}}})
		return err
	})
	for _, s := range sites {
		eventually(t, "roles apply at "+s.Config.Site, func() error {
			if access.Open(s.Node.Catalog().Access()) {
				return errors.New("not yet")
			}
			return nil
		})
		eventually(t, "a receipt of "+s.Config.Site, func() error {
			_, err := f.hq.overview.AskReceipts(t.Context(), s.Config.Site, []string{"app/web:1"})
			return err
		})
	}
}

// named returns an error unless an event with a reason names a person.
func named(sites []*joinedSite, reason, who string) error {
	var others []string
	for _, s := range sites {
		all, _, _ := s.Events.Since(0)
		for _, ev := range all {
			if ev.GetReason() != reason {
				continue
			}
			if strings.Contains(ev.GetMessage(), who) {
				return nil
			}
			others = append(others, s.Config.Site+": "+ev.GetMessage())
		}
	}
	return fmt.Errorf("events %s: %q", reason, others)
}

func (f *actors) acts() []act {
	return slices.Concat(f.actsOnGroups(), f.actsOnAccess(), f.actsOnImages(), []act{
		// Headquarters has published something, so it refuses another catalog.
		{method: "RestoreCatalog", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			from, err := c.SaveCatalog(ctx, &adminv1.SaveCatalogRequest{})
			if err != nil {
				return err
			}
			to, err := c.RestoreCatalog(ctx)
			for err == nil {
				var part *adminv1.SaveCatalogResponse
				if part, err = from.Recv(); err == nil {
					err = to.Send(&adminv1.RestoreCatalogRequest{Data: part.GetData()})
				}
			}
			if errors.Is(err, io.EOF) {
				_, err = to.CloseAndRecv()
			}
			return err
		}},
		{method: "ImportSeed", event: "Seeded", at: f.second, call: func(ctx context.Context, _ adminv1.AdminServiceClient) error {
			disk, err := seedv1.NewSeedServiceClient(f.connOf("alice", f.second)).ImportSeed(ctx)
			if err == nil {
				err = disk.CloseSend()
			}
			return drainStream(disk, err)
		}},
		// It has no registry.
		{method: "Lead", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.Lead(ctx, &adminv1.LeadRequest{Site: "hq-a"})
			return err
		}},
	})
}

func (f *actors) actsOnGroups() []act {
	var former *joinedSite
	return []act{
		{method: "ReportCluster", event: "ClusterRetired", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			if _, err := c.ReportCluster(ctx, &adminv1.ReportClusterRequest{Cluster: "shop"}); err != nil {
				return err
			}
			_, err := c.ReportCluster(ctx, &adminv1.ReportClusterRequest{Cluster: "shop", Retire: true})
			return err
		}},
		{method: "AddMember", event: "MemberAdded", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.AddMember(ctx, &adminv1.AddMemberRequest{Site: "hq-z", RaftAddress: freeAddr(f.t), Again: true})
			return err
		}},
		{method: "RemoveMember", event: "MemberRemoved", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.RemoveMember(ctx, &adminv1.RemoveMemberRequest{Site: "hq-z"})
			return err
		}},
		{method: "ForgetGroup", event: "GroupForgotten", before: func() {
			former = f.join("hq/hn", "hn-a")
			former.stop()
		}, call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.ForgetGroup(ctx, &adminv1.ForgetGroupRequest{Group: "hq/hn"})
			return err
		}},
		{method: "SetFreeze", event: "Frozen", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.SetFreeze(ctx, &adminv1.SetFreezeRequest{Reason: "the fair", Until: timestamppb.New(time.Now().Add(time.Hour))})
			return err
		}},
		{method: "SetFreeze", event: "Thawed", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.SetFreeze(ctx, &adminv1.SetFreezeRequest{Thaw: true})
			return err
		}},
		{method: "SetFreeze", event: "GroupFrozen", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			until := timestamppb.New(time.Now().Add(time.Hour))
			if _, err := c.SetFreeze(ctx, &adminv1.SetFreezeRequest{Group: "hq/gd", Reason: "the fair", Until: until}); err != nil {
				return err
			}
			return named([]*joinedSite{f.gd}, "Frozen", "by alice")
		}},
		{method: "SetFreeze", event: "Frozen", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			if _, err := c.SetFreeze(ctx, &adminv1.SetFreezeRequest{Group: "hq/gd",
				Exception: &catalogv1.FreezeException{Rollout: "r0", Reason: "it leaks"}}); err != nil {
				return err
			}
			return named([]*joinedSite{f.gd}, "Frozen", "rollout r0 by alice (it leaks)")
		}},
		{method: "SetFreeze", event: "Thawed", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			if _, err := c.SetFreeze(ctx, &adminv1.SetFreezeRequest{Group: "hq/gd", Thaw: true}); err != nil {
				return err
			}
			return named([]*joinedSite{f.gd}, "Thawed", "by alice")
		}},
		{method: "AcceptClock", event: "ClockAccepted", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.AcceptClock(ctx, &adminv1.AcceptClockRequest{})
			return err
		}},
		// There is no other epoch to accept.
		{method: "AcceptEpoch", at: f.gd, call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.AcceptEpoch(ctx, &adminv1.AcceptEpochRequest{})
			return err
		}},
		{method: "FinishRestore", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.FinishRestore(ctx, &adminv1.FinishRestoreRequest{})
			return err
		}},
		{method: "SetPlan", event: "PlanSet", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.SetPlan(ctx, &adminv1.SetPlanRequest{File: []byte("apiVersion: fanout/v1\nkind: Plan\nmetadata: {name: p}\nspec: {waves: [{name: all, groups: ['**']}]}\n")})
			return err
		}},
		{method: "SetBudgets", event: "BudgetsSet", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.SetBudgets(ctx, &adminv1.SetBudgetsRequest{Budgets: []*catalogv1.Budget{{Name: "b"}}})
			return err
		}},
		{method: "SetGroupConfigs", event: "GroupConfigsSet", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.SetGroupConfigs(ctx, &adminv1.SetGroupConfigsRequest{
				Configs: &catalogv1.GroupConfigs{Configs: []*catalogv1.GroupConfig{{Name: "g"}}}})
			return err
		}},
		{method: "OverrideRate", event: "GroupRateOverridden", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.OverrideRate(ctx, &adminv1.OverrideRateRequest{Group: "hq/gd",
				Override: &catalogv1.RateOverride{Rate: -1, Until: timestamppb.New(time.Now().Add(time.Hour))}})
			return cmp.Or(err, named([]*joinedSite{f.gd}, "RateOverridden", "by alice"))
		}},
		{method: "ApplySettings", event: "PoliciesSet", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.ApplySettings(ctx, &adminv1.ApplySettingsRequest{
				Policies: []*catalogv1.Policy{{Name: "pay", Repositories: []string{"pay/**"}, Delivery: "staged"}}})
			return err
		}},
		{method: "SetPolicies", event: "PoliciesSet", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.SetPolicies(ctx, &adminv1.SetPoliciesRequest{})
			return err
		}},
	}
}

func (f *actors) actsOnAccess() []act {
	token := enroll.NewToken()
	return []act{
		{method: "SetAccess", event: "AccessSet", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.SetAccess(ctx, &adminv1.SetAccessRequest{Access: &catalogv1.Access{
				Bindings: []*catalogv1.AccessBinding{{Role: "admin", Users: []string{"alice", "oidc:carol"}}}}})
			return err
		}},
		{method: "Revoke", event: "CertificateRevoked", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.Revoke(ctx, &adminv1.RevokeRequest{User: "mallory"})
			return err
		}},
		{method: "ChangePullAccount", event: "PullAccountChanged", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.ChangePullAccount(ctx, &adminv1.ChangePullAccountRequest{Verb: "create", Name: "nodes",
				Groups: []string{"hq/gd"}, Repositories: []string{"pay/**"}, Hash: []byte("$2a$10$" + strings.Repeat(".", 53))})
			return err
		}},
		{method: "TakeOver", event: "TakenOver", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.TakeOver(ctx, &adminv1.TakeOverRequest{Rule: "all", Sites: []string{"gd-a"}, Repositories: []string{"**"}})
			return err
		}},
		{method: "CreateToken", event: "TokenCreated", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.CreateToken(ctx, &adminv1.CreateTokenRequest{Group: "hq/gd", Site: "gd-z", Key: token.Key()})
			return err
		}},
		{method: "DeleteToken", event: "TokenDeleted", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.DeleteToken(ctx, &adminv1.DeleteTokenRequest{Group: "hq/gd", Key: token.Key()})
			return err
		}},
		// A site that joins with her token becomes a member of a group below in her name.
		{method: "CreateToken", event: "SiteJoined", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			mine := enroll.NewToken()
			r, err := c.CreateToken(ctx, &adminv1.CreateTokenRequest{Group: "hq/gd", Site: "gd-b", Key: mine.Key()})
			if err != nil {
				return err
			}
			e := &enroll.Enrollment{Token: mine, Authorities: r.GetAuthorities(), Addresses: r.GetAddresses(),
				Dial: dialer(f.t), Site: enroll.Site{Dir: filepath.Join(f.t.TempDir(), "etc"),
					Group: "hq/gd", Name: "gd-b", Host: newHost(f.t)}}
			if _, err := e.Enroll(ctx); err != nil {
				return err
			}
			return named([]*joinedSite{f.gd}, "MemberAdded", "alice")
		}},
	}
}

func (f *actors) actsOnImages() []act {
	ref, rollout := refOf(f.image), ""
	plan := []byte(`{apiVersion: fanout/v1, kind: Plan, metadata: {name: p}, spec: {waves: [{name: all, groups: ["**"], ` +
		`gates: {before: [{approval: {}}]}}]}}`)
	deletion := func() {
		f.propose(func() *catalogv1.Change {
			return &catalogv1.Change{Kind: &catalogv1.Change_NoteDeletion{NoteDeletion: &catalogv1.NoteDeletion{
				Repository: ref.Repository, Tag: ref.Tag, Site: "hq-x", Expect: f.revision()}}}
		})
	}
	return []act{
		{method: "Publish", event: "Published", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			return drainStream(c.Publish(ctx, &adminv1.PublishRequest{Ref: f.image}))
		}},
		{method: "SettleConflict", event: "ConflictSettled", before: func() {
			f.propose(func() *catalogv1.Change {
				rec, _ := f.hq.Node.Catalog().Get(ref)
				return &catalogv1.Change{Kind: &catalogv1.Change_NoteConflict{NoteConflict: &catalogv1.NoteConflict{
					Conflict: &catalogv1.Conflict{Repository: ref.Repository, Tag: ref.Tag, Site: "hq-x", Reason: "test",
						Winner: rec.GetTarget().GetDigest(), Target: &catalogv1.Descriptor{Size: 1,
							MediaType: rec.GetTarget().GetMediaType(), Digest: "sha256:" + strings.Repeat("0", 64)}}}}}
			})
		}, call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			rec, _ := f.hq.Node.Catalog().Get(ref)
			_, err := c.SettleConflict(ctx, &adminv1.SettleConflictRequest{Ref: f.image, Keep: rec.GetTarget().GetDigest()})
			return err
		}},
		{method: "StartRollout", event: "RolloutStarted", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			rec, _ := f.hq.Node.Catalog().Get(refOf(f.image))
			pinned := f.image + "@" + rec.GetTarget().GetDigest()
			r, err := c.StartRollout(ctx, &adminv1.StartRolloutRequest{Refs: []string{pinned}, As: "stable", Plan: plan})
			if rollout = r.GetRollout().GetId(); err == nil && r.GetRollout().GetActor() != "alice" {
				f.t.Errorf("the rollout is of %s", r.GetRollout().GetActor())
			}
			return err
		}},
		{method: "SteerRollout", event: "RolloutAborted", before: func() {
			eventually(f.t, "the first member knows the rollout, and logs its refs", func() error {
				if f.hq.Node.Catalog().Rollout(rollout) == nil {
					return errors.New("not yet")
				}
				return nil
			})
		}, call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.SteerRollout(ctx, &adminv1.SteerRolloutRequest{Id: rollout, Verb: "abort"})
			return err
		}},
		{method: "Verify", event: "Repaired", before: func() {
			eventually(f.t, "the province shows the image", func() error {
				if st, _, err := f.gd.Store.RefState(f.image); err != nil || st.BaseRevision < f.revision() {
					return fmt.Errorf("not yet: %v, %v", st, err)
				}
				return nil
			})
		}, call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			f.push(f.gd) // for each attempt, since a worker may repair the tag first
			err := drainStream(c.Verify(ctx, &adminv1.VerifyRequest{Site: "gd-a", Repair: true}))
			return cmp.Or(err, named([]*joinedSite{f.gd}, "Repaired", "alice"))
		}},
		{method: "Unpublish", event: "Unpublished", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.Unpublish(ctx, &adminv1.UnpublishRequest{Ref: f.image})
			return err
		}},
		{method: "Undo", event: "Undone", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.Undo(ctx, &adminv1.UndoRequest{Ref: f.image})
			return err
		}},
		{method: "Admit", event: "Admitted", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.Admit(ctx, &adminv1.AdmitRequest{Ref: "app/web:1@sha256:" + strings.Repeat("1", 64), Reason: "the key is locked"})
			return err
		}},
		{method: "RestoreDeletions", event: "DeletionsRestored", before: deletion, call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.RestoreDeletions(ctx, &adminv1.RestoreDeletionsRequest{Refs: []string{f.image}})
			return err
		}},
		{method: "AllowDeletions", event: "DeletionsAllowed", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.AllowDeletions(ctx, &adminv1.AllowDeletionsRequest{Refs: []string{f.image}})
			return err
		}},
		{method: "Purge", event: "Unpublished", call: func(ctx context.Context, c adminv1.AdminServiceClient) error {
			_, err := c.Purge(ctx, &adminv1.PurgeRequest{Ref: f.image})
			return err
		}},
	}
}
