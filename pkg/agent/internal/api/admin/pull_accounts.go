package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/app/install/pullrobot"
	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/reconciler"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// PullAccounts lists the pull accounts, which are names and secrets with which nodes may pull some
// repositories. If the request names an account, it also checks the request's secret against that account.
func (s *AccessHandlers) PullAccounts(
	ctx context.Context, req *adminv1.PullAccountsRequest,
) (*adminv1.PullAccountsResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}

	return route.AtLeader(ctx, s.Router, actor, route.Explain, req, adminv1.AdminServiceClient.PullAccounts,
		func(ctx context.Context) (*adminv1.PullAccountsResponse, error) {
			resp := s.listPullAccounts()
			if req.GetAccount() == "" {
				return resp, nil
			}

			// Hashing a secret occupies a whole CPU, so only one is checked at a time.
			if err := s.hashLock.Lock(ctx); err != nil {
				return nil, status.FromContextError(err).Err()
			}
			defer s.hashLock.Unlock()
			table := pull.TableOf(s.Node.Catalog().Access())
			resp.Secret, resp.SecretChecked = table.FindSecret(req.GetAccount(), req.GetSecret())
			return resp, nil
		})
}

// listPullAccounts returns the pull accounts, and the sites that are behind. Each site reports a checksum of
// the accounts that it has applied. It is behind if that differs from the checksum of the current accounts.
func (s *AccessHandlers) listPullAccounts() *adminv1.PullAccountsResponse {
	snap := s.Node.Catalog()
	table := pull.TableOf(snap.Access())
	resp := &adminv1.PullAccountsResponse{
		Accounts:     table.Accounts,
		Revoked:      table.Revoked(),
		RevokedUntil: table.RevokedUntil(),
		Group:        s.Config.Group,
	}

	for _, site := range s.Node.Health().Sites {
		isBehind := false
		switch site.GetRegistryType() {
		case "embedded":
			// A site that has not reported yet has no version. It may still accept an account that was revoked.
			mayAcceptRevoked := site.GetVersion() == "" && len(resp.Revoked) > 0
			wanted := table.For(snap.GroupConfigs(), site.GetGroup()).State()
			isBehind = mayAcceptRevoked || site.GetPull().GetChecksum() != wanted.GetChecksum()
		case registry.TypeHarbor:
			isBehind = areRobotsBehind(site, table)
		}
		if isBehind {
			resp.Behind = append(resp.Behind, site.GetSite())
		}
	}
	return resp
}

// areRobotsBehind reports whether the Harbor of a site lacks the current pull accounts. A Harbor has a robot
// account for each pull account, and the site's agent reports how the two compare.
func areRobotsBehind(site *treev1.SiteHealth, table pull.Table) bool {
	report := site.GetPull()
	isFault := func(r *treev1.RobotDifference) bool { return problem.RobotState(r.GetState()).IsFault() }
	if report.GetStaleRobots() || slices.ContainsFunc(report.GetRobots(), isFault) {
		return true
	}

	// The agent has found no difference, but it may have compared the robots with older accounts.
	wanted := pullrobot.SiteOf(table, site.GetGroup())
	if report.GetChecksum() != wanted.Checksum() {
		return true
	}

	// It may also have used older secrets, which only the full checksum covers.
	reportsFullChecksum := report.GetRobotsChecksum() != 0
	return reportsFullChecksum && report.GetRobotsChecksum() != wanted.FullChecksum()
}

// ChangePullAccount creates, changes or revokes a pull account. The leader of headquarters handles the call.
func (s *AccessHandlers) ChangePullAccount(
	ctx context.Context, req *adminv1.ChangePullAccountRequest,
) (*adminv1.ChangePullAccountResponse, error) {
	return atHeadquarters(ctx, s.Base, "change pull accounts", route.ChangeCatalog, req,
		adminv1.AdminServiceClient.ChangePullAccount, s.changePullAccount)
}

// changePullAccount applies a request to the table of pull accounts. If another change of the table is
// committed first, it tries again with the new table.
func (s *AccessHandlers) changePullAccount(
	ctx context.Context, req *adminv1.ChangePullAccountRequest, actor string,
) (*adminv1.ChangePullAccountResponse, error) {
	if !s.Node.WaitForLevel(ctx, feature.PullAccounts) {
		return nil, status.Errorf(codes.FailedPrecondition, "pull accounts can't be stored yet: upgrade all members of %s first",
			s.Config.Group)
	}

	for tries := 0; ; tries++ {
		before := pull.TableOf(s.Node.Catalog().Access())
		edit := pull.Edit{Request: req, Actor: actor, Now: s.Env.Now(), Headquarters: s.Config.Group}
		change, err := edit.Apply(before)
		if err != nil {
			return nil, err
		}

		if change == nil {
			return s.changedAccountResponse(req.GetName(), before), nil // The table is already as requested.
		}

		err = s.Node.Change(ctx, actor, change)
		if errors.Is(err, catalog.ErrConflict) && wait.Sleep(ctx, reconciler.ChangedWait(s.Env, tries)) {
			continue
		}
		if err != nil {
			return nil, changeStatus(err)
		}
		s.Events.Normal("PullAccountChanged", noRef, fmt.Sprintf("%s %s, by %s", req.GetVerb(), req.GetName(), actor))
		return s.changedAccountResponse(req.GetName(), before), nil
	}
}

// changedAccountResponse returns the named account as it is now, with warnings about its change. before is the
// table before that change.
func (s *AccessHandlers) changedAccountResponse(name string, before pull.Table) *adminv1.ChangePullAccountResponse {
	snap := s.Node.Catalog()
	account := pull.TableOf(snap.Access()).Account(name)
	fabric := faults.FabricOf(snap, s.Config.Group)
	warnings := fabric.PullAccount(before.Account(name), account, s.Node.Health().Sites)
	return &adminv1.ChangePullAccountResponse{Account: account, Warnings: warnings}
}
