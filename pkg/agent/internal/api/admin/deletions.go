package admin

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// maxChangesPerProposal bounds the changes in one proposal.
const maxChangesPerProposal = 200

// Deletions implements adminv1.AdminServiceServer.
func (s *CatalogHandlers) Deletions(
	ctx context.Context, req *adminv1.DeletionsRequest,
) (*adminv1.DeletionsResponse, error) {
	if req.GetGroup() != "" || !s.Config.Headquarters() {
		return atSubscriber(ctx, s.Base, req.GetGroup(), route.ReadCatalog, req, adminv1.AdminServiceClient.Deletions,
			s.subscriptionDeletions)
	}
	return atHeadquarters(ctx, s.Base, "ask for deletions", route.ReadCatalog, req, adminv1.AdminServiceClient.Deletions,
		s.listDeletions)
}

func (s *CatalogHandlers) listDeletions(
	_ context.Context, req *adminv1.DeletionsRequest, _ string,
) (*adminv1.DeletionsResponse, error) {
	resp := &adminv1.DeletionsResponse{Subscriptions: s.waitingSubscriptions()}
	var last catalog.Ref
	last.Repository, last.Tag, _ = strings.Cut(req.GetAfter(), ":")
	snap := s.Node.Catalog()
	for deletion := range snap.DeletionsAfter(last) {
		ref := catalog.Ref{Repository: deletion.GetRepository(), Tag: deletion.GetTag()}
		if limit := int(req.GetLimit()); limit > 0 && len(resp.Deletions) >= limit && ref != last {
			resp.Next = last.String()
			break
		}
		last = ref
		_, rec := s.Desired.Record(ref)
		info := &adminv1.DeletionInfo{
			Ref:     ref.String(),
			Digest:  rec.GetTarget().GetDigest(),
			Site:    deletion.GetSite(),
			NotedAt: deletion.GetNotedAt(),
			State:   overview.DeletionState(deletion),
			Lost:    overview.IsLost(snap, deletion),
		}
		resp.Deletions = append(resp.Deletions, info)
	}
	return resp, nil
}

// selectDeletions returns the refs that a user named, and those with a deletion for which include returns true.
// A deletion of each named ref must be listed.
func (s *CatalogHandlers) selectDeletions(refs []string, include func(*catalogv1.Deletion) bool) ([]catalog.Ref, error) {
	snap := s.Node.Catalog()
	named := map[catalog.Ref]bool{}
	for _, text := range refs {
		ref, err := overview.ParseRef(text)
		if err != nil {
			return nil, err
		}
		named[ref] = true
	}
	var out []catalog.Ref
	for d := range snap.AllDeletions() { // those of one ref follow each other
		ref := catalog.Ref{Repository: d.GetRepository(), Tag: d.GetTag()}
		isSelected := named[ref] || include(d)
		isDuplicate := len(out) > 0 && out[len(out)-1] == ref
		if isSelected && !isDuplicate {
			out = append(out, ref)
		}
		delete(named, ref)
	}
	for ref := range named {
		return nil, status.Errorf(codes.NotFound,
			"no deletion of %s is listed; 'fanoutctl deletions list' shows those that are", ref)
	}
	return out, nil
}

// AllowDeletions implements adminv1.AdminServiceServer.
func (s *CatalogHandlers) AllowDeletions(
	ctx context.Context, req *adminv1.AllowDeletionsRequest,
) (*adminv1.AllowDeletionsResponse, error) {
	if req.GetGroup() != "" && len(req.GetRefs()) > 0 {
		return s.removeLeftovers(ctx, req)
	}
	if req.GetGroup() != "" || !s.Config.Headquarters() {
		return atSubscriber(ctx, s.Base, req.GetGroup(), route.ChangeCatalog, req,
			adminv1.AdminServiceClient.AllowDeletions, s.allowSubscription)
	}
	return atHeadquarters(ctx, s.Base, "allow deletions", route.ChangeCatalog, req,
		adminv1.AdminServiceClient.AllowDeletions, s.allowDeletions)
}

// allowDeletions deletes in the name of the user. So these deletions do not count towards the limit for what disappears
// from a registry.
func (s *CatalogHandlers) allowDeletions(
	ctx context.Context, req *adminv1.AllowDeletionsRequest, actor string,
) (*adminv1.AllowDeletionsResponse, error) {
	// Lost tags must be named: nobody has asked for their deletion at all sites.
	refs, err := s.selectDeletions(req.GetRefs(), func(d *catalogv1.Deletion) bool { return req.GetAll() && d.GetHeld() })
	if err != nil {
		return nil, err
	}
	snap := s.Node.Catalog()
	done, changed, err := s.proposeAll(ctx, actor, refs, func(ref catalog.Ref) *catalogv1.Change {
		rec, _ := snap.Get(ref)
		return &catalogv1.Change{Kind: &catalogv1.Change_Unpublish{Unpublish: &catalogv1.Unpublish{
			Expect:     rec.GetRevision(),
			Repository: ref.Repository,
			Tag:        ref.Tag,
		}}}
	})
	if err != nil {
		return nil, err
	}
	s.Events.Normal("DeletionsAllowed", "", fmt.Sprintf("%d, by %s", done, actor))
	return &adminv1.AllowDeletionsResponse{Settled: done, Changed: changed}, nil
}

// RestoreDeletions implements adminv1.AdminServiceServer.
func (s *CatalogHandlers) RestoreDeletions(
	ctx context.Context, req *adminv1.RestoreDeletionsRequest,
) (*adminv1.RestoreDeletionsResponse, error) {
	return atHeadquarters(ctx, s.Base, "restore deletions", route.ChangeCatalog, req,
		adminv1.AdminServiceClient.RestoreDeletions, s.restoreDeletions)
}

// restoreDeletions records the decision. The sites put the refs back when they receive it.
func (s *CatalogHandlers) restoreDeletions(
	ctx context.Context, req *adminv1.RestoreDeletionsRequest, actor string,
) (*adminv1.RestoreDeletionsResponse, error) {
	snap := s.Node.Catalog()
	refs, err := s.selectDeletions(req.GetRefs(), func(d *catalogv1.Deletion) bool {
		return req.GetAll() && (d.GetHeld() || overview.IsLost(snap, d))
	})
	if err != nil {
		return nil, err
	}
	done, _, err := s.proposeAll(ctx, actor, refs, func(ref catalog.Ref) *catalogv1.Change {
		return &catalogv1.Change{Kind: &catalogv1.Change_SettleDeletion{SettleDeletion: &catalogv1.SettleDeletion{
			Repository: ref.Repository,
			Tag:        ref.Tag,
			Restore:    true,
		}}}
	})
	if err != nil {
		return nil, err
	}
	s.Events.Normal("DeletionsRestored", "", fmt.Sprintf("%d, by %s", done, actor))
	return &adminv1.RestoreDeletionsResponse{Settled: done}, nil
}

// proposeAll proposes a change for each ref, many at once. It counts those that are done, and those whose record has
// changed meanwhile. If one fails, those before it stay done, and another call does the rest.
func (s *CatalogHandlers) proposeAll(
	ctx context.Context, actor string, refs []catalog.Ref, changeFor func(catalog.Ref) *catalogv1.Change,
) (done, changed uint32, err error) {
	for len(refs) > 0 {
		batch := refs[:min(maxChangesPerProposal, len(refs))]
		refs = refs[len(batch):]
		var changes []*catalogv1.Change
		for _, ref := range batch {
			changes = append(changes, changeFor(ref))
		}
		proposeCtx, cancel := context.WithTimeout(ctx, member.ProposeTimeout)
		results, err := s.Node.Propose(proposeCtx, actor, changes...)
		cancel()
		if err != nil {
			return done, changed, status.Errorf(codes.Unavailable, "after %d: %s", done, wording.Error(err))
		}
		for i, r := range results {
			switch {
			case r.Err == nil, errors.Is(r.Err, catalog.ErrUnchanged):
				done++
			case errors.Is(r.Err, catalog.ErrConflict), errors.Is(r.Err, catalog.ErrStale):
				changed++
			case errors.Is(r.Err, catalog.ErrUnderRollout): // no other member would answer differently
				return done, changed, status.Errorf(codes.FailedPrecondition, "after %d: %v", done, r.Err)
			default:
				return done, changed, status.Errorf(codes.Unavailable, "after %d: %s: %v", done, batch[i], r.Err)
			}
		}
	}
	return done, changed, nil
}
