package admin

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/audit"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Verifying a site takes two comparisons. The leader compares the site's catalog with its own, and the site compares
// its registry with its catalog. Catalogs are compared by their views: a view is a digest of the records that a
// group should have.
//
// The calls nest in this order: verifyAll, verifyKnown (which turns the failure of one site into a result),
// verifySite (the catalog), and verifyHere (the registry, at the site itself).

const (
	// viewsEqualTimeout is how long the catalog of a site may differ from this one before that is reported.
	// Short differences are normal, because records are in transit all the time.
	viewsEqualTimeout = 5 * time.Second
	// viewTimeout bounds one call of View.
	viewTimeout = 10 * time.Second
	// maxConcurrentVerifies bounds the number of sites that are verified at the same time.
	maxConcurrentVerifies = 4
)

// sendVerify sends one message of the result of Verify.
type sendVerify func(*adminv1.VerifyResponse) error

// View implements adminv1.AdminServiceServer. It returns a site's view, which is a digest of its catalog, with
// the catalog's epoch and revision.
func (s *SiteHandlers) View(ctx context.Context, req *adminv1.ViewRequest) (*adminv1.ViewResponse, error) {
	return atSite(ctx, s.Base, req.GetSite(), req, adminv1.AdminServiceClient.View, func() (*adminv1.ViewResponse, error) {
		return s.Auditor.OwnView(req.GetWithin()), nil
	})
}

// Verify implements adminv1.AdminServiceServer. It verifies one site, or all sites if the request names none.
// The leader compares the site's catalog with its own, and the site compares its registry with its catalog.
func (s *SiteHandlers) Verify(
	req *adminv1.VerifyRequest, stream grpc.ServerStreamingServer[adminv1.VerifyResponse],
) error {
	ctx := stream.Context()
	actor, err := s.actor(ctx)
	if err != nil {
		return err
	}

	if req.GetRepair() && isAgent(actor) {
		return status.Errorf(codes.PermissionDenied, "%s is an agent, and only users may ask for a repair", actor)
	}

	// A forwarded call that names this site checks only the registry. This is how verifySite at the leader
	// reaches a site, after it has compared the catalogs.
	if req.GetSite() == s.Config.Site && peers.Forwarded(ctx) {
		return s.verifyHere(ctx, req, actor, stream.Send)
	}

	err = route.StreamAtLeader(s.Router, actor, route.Ask, req, stream, adminv1.AdminServiceClient.Verify,
		func() error { return s.verifyAtLeader(ctx, req, actor, stream.Send) })
	if route.IsNoLeader(err) && !peers.Forwarded(ctx) && s.isOwnSite(req.GetSite()) {
		// Without a leader, this site can still compare its registry with its own catalog.
		note := &adminv1.Difference{
			Kind:   local.KindCatalogUnknown,
			Reason: "this site may not have the newest catalog: " + wording.Of(err),
		}
		return s.verifyHere(ctx, req, actor, withDifference(note, stream.Send))
	}
	return err
}

// verifyAtLeader verifies the site that a request names, or all sites.
func (s *SiteHandlers) verifyAtLeader(ctx context.Context, req *adminv1.VerifyRequest, actor string, send sendVerify) error {
	health := s.Node.SiteHealth(req.GetSite())
	switch {
	case health != nil:
		return s.verifyKnown(ctx, health, req, actor, send)
	case req.GetSite() == "":
		return s.verifyAll(ctx, req, actor, send)
	default:
		// The named site has no report here. So a failure is an error, and not the result "unreachable".
		return s.verifySite(ctx, req, actor, send)
	}
}

// verifyHere compares the registry of this site with its catalog, and repairs it if the request asks for that.
func (s *SiteHandlers) verifyHere(ctx context.Context, req *adminv1.VerifyRequest, actor string, send sendVerify) error {
	// Before the raft log is replayed, the auditor would check no tag, or repair a tag to an old image.
	if err := s.Node.CheckReplayed(); err != nil {
		return err
	}

	if req.GetRepair() {
		s.Logger.Info("verifying and repairing the registry", "actor", actor, "deep", req.GetDeep())
	}
	return s.Auditor.Verify(ctx, req, actor, send)
}

// withDifference wraps send, so that the result of a site includes one more difference. The difference is sent
// just before the site's final message, and is counted in that message.
func withDifference(difference *adminv1.Difference, send sendVerify) sendVerify {
	return func(m *adminv1.VerifyResponse) error {
		if done := m.GetDone(); done != nil {
			extra := &adminv1.VerifyResponse{
				Site:  m.GetSite(),
				Group: m.GetGroup(),
				What:  &adminv1.VerifyResponse_Difference{Difference: difference},
			}
			if err := send(extra); err != nil {
				return err
			}

			var outcome audit.Outcome
			outcome.Add(difference)
			outcome.ApplyTo(done)
		}
		return send(m)
	}
}

// verifyAll verifies all sites that are known here, several at a time.
func (s *SiteHandlers) verifyAll(ctx context.Context, req *adminv1.VerifyRequest, actor string, send sendVerify) error {
	var mu sync.Mutex
	sendLocked := func(m *adminv1.VerifyResponse) error {
		mu.Lock()
		defer mu.Unlock()
		return send(m)
	}

	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(maxConcurrentVerifies)
	for _, health := range s.Node.Health().Sites {
		g.Go(func() error {
			siteReq := &adminv1.VerifyRequest{
				Site:     health.GetSite(),
				Deep:     req.GetDeep(),
				Repair:   req.GetRepair(),
				TagsOnly: req.GetTagsOnly(),
				List:     req.GetList(),
				Within:   req.GetWithin(),
			}
			return s.verifyKnown(gctx, health, siteReq, actor, sendLocked)
		})
	}
	return g.Wait()
}

// verifyKnown verifies a site that is known here. If the site can't be asked, or the caller may not repair it,
// verifyKnown sends the result "unreachable" for the site, and does not return that error.
func (s *SiteHandlers) verifyKnown(
	ctx context.Context, health *treev1.SiteHealth, req *adminv1.VerifyRequest, actor string, send sendVerify,
) error {
	if req.GetRepair() {
		// The original request may name no site, so the guard has not checked the role for this site's group.
		if err := guard.Allow(ctx, access.Action{Verb: access.Operate, Group: health.GetGroup()}); err != nil {
			return reportIfUnreachable(health, err, send)
		}
	}
	if err := s.verifySite(ctx, req, actor, send); err != nil {
		return reportIfUnreachable(health, err, send)
	}
	return nil
}

// reportIfUnreachable sends the result "unreachable" for a site if err means that the site can't or may not be
// asked. It returns any other error.
func reportIfUnreachable(health *treev1.SiteHealth, err error, send sendVerify) error {
	switch status.Code(err) {
	case codes.Unavailable, codes.NotFound, codes.Unimplemented, codes.FailedPrecondition, codes.PermissionDenied:
		done := &adminv1.VerifyDone{State: "unreachable", Reason: wording.Of(err)}
		return send(&adminv1.VerifyResponse{
			Site:  health.GetSite(),
			Group: health.GetGroup(),
			What:  &adminv1.VerifyResponse_Done{Done: done},
		})
	}
	return err
}

// verifySite compares the catalog of a site with this one, and then asks the site to verify its registry. The
// comparison takes one round trip if the catalogs are equal. It is skipped for this agent's own site.
func (s *SiteHandlers) verifySite(ctx context.Context, req *adminv1.VerifyRequest, actor string, send sendVerify) error {
	if req.GetSite() == s.Config.Site {
		return s.verifyHere(ctx, req, actor, send)
	}
	if err := s.checkSite(req.GetSite()); err != nil {
		return err
	}

	client := s.Router.Site(ctx, req.GetSite())
	difference, err := s.compareViews(peers.OnBehalf(ctx, actor), client, req)
	if err != nil {
		return err
	}
	if difference != nil {
		send = withDifference(difference, send)
	}

	siteStream, err := client.Verify(peers.OnBehalf(ctx, actor), req)
	return route.Relay(siteStream, err, send)
}

// compareViews returns how the catalog of a site differs from the records that this catalog has for the site's
// group. It returns nil if the two become equal within viewsEqualTimeout.
func (s *SiteHandlers) compareViews(
	ctx context.Context, client adminv1.AdminServiceClient, req *adminv1.VerifyRequest,
) (*adminv1.Difference, error) {
	begin := time.Now()
	for {
		siteView, err := askForView(ctx, client, req)
		if err != nil {
			return nil, err
		}

		snap := s.Node.Catalog()
		repositories, isKnown := s.repositoriesOfGroup(snap, siteView.GetGroup())
		if !isKnown {
			return &adminv1.Difference{
				Kind:   local.KindCatalogBehind,
				Reason: fmt.Sprintf("group %s is not known here", siteView.GetGroup()),
			}, nil
		}

		// Compare only the records that the site should have. If its catalog is partial, those are only some records
		// of each repository, such as the newest.
		ownDigest := audit.ViewDigest(snap, siteView.GetGroup(), repositories, siteView.GetPartial(), req.GetWithin())
		if ownDigest == siteView.GetView() {
			return nil, nil
		}

		if time.Since(begin) > viewsEqualTimeout {
			return &adminv1.Difference{
				Kind:   local.KindCatalogBehind,
				Shown:  siteView.GetView(),
				Reason: describeViews(snap.Position(), siteView),
			}, nil
		}
		if !wait.Sleep(ctx, route.WatchInterval) {
			return nil, ctx.Err()
		}
	}
}

// askForView returns the view of the site that a request names. It reports a site that answers too slowly as
// unavailable.
func askForView(
	ctx context.Context, client adminv1.AdminServiceClient, req *adminv1.VerifyRequest,
) (*adminv1.ViewResponse, error) {
	viewCtx, cancel := context.WithTimeout(ctx, viewTimeout)
	defer cancel()

	siteView, err := client.View(viewCtx, &adminv1.ViewRequest{Site: req.GetSite(), Within: req.GetWithin()})
	if status.Code(err) == codes.DeadlineExceeded && ctx.Err() == nil {
		return nil, status.Errorf(codes.Unavailable, "%s does not answer within %s", req.GetSite(), viewTimeout)
	}
	return siteView, err
}

// repositoriesOfGroup returns the repositories whose records a group should have. The members of this group have
// the whole catalog. A group below has only its demand, which is the repositories that it asks for.
func (s *SiteHandlers) repositoriesOfGroup(snap *catalog.Snapshot, group string) (_ *catalogv1.Scope, isKnown bool) {
	if group == s.Config.Group {
		return audit.WholeCatalog(), true
	}
	below, isKnown := snap.Group(group)
	return below.GetDemand(), isKnown
}

// describeViews describes how the catalog of a site differs from this one. own has the epoch and the revision
// of this catalog.
func describeViews(own *catalogv1.Position, siteView *adminv1.ViewResponse) string {
	switch {
	case own.GetEpoch() != siteView.GetEpoch():
		return fmt.Sprintf("its catalog is of epoch %s, this one of %s", siteView.GetEpoch(), own.GetEpoch())
	case own.GetRevision() != siteView.GetRevision():
		return fmt.Sprintf("its catalog is at revision %d, this one at %d", siteView.GetRevision(), own.GetRevision())
	}
	return fmt.Sprintf("its catalog differs from this one, both at revision %d", own.GetRevision())
}

// isAgent reports whether the caller named actor is an agent. Agents may not ask for everything that users
// may.
func isAgent(actor string) bool { return strings.HasPrefix(actor, "site ") }
