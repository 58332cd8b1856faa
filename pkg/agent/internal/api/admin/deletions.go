package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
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

// When a tag disappears from a registry of headquarters, the catalog lists that as a deletion until it is
// applied at all sites or the tag is restored. Two kinds of deletions matter here:
//
//   - A deletion is "held" if too many tags have disappeared. It waits for a person to decide.
//   - A deletion is "lost" if its tag is recent, and another registry of headquarters still has that tag.
//
// A group below headquarters has a similar list: the tags that a pending change of its subscription would
// remove (see subscription.go).

// maxChangesPerProposal is the maximum number of catalog changes in one raft proposal.
const maxChangesPerProposal = 200

// Deletions lists the pending deletions of headquarters, or of a group below it. The leader of that group
// answers: atSubscriber and atHeadquarters run their last argument there, and any other agent forwards the
// request with the given method of the gRPC client.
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

// listDeletions returns one page of the deletions at headquarters. All deletions of a ref are on the same
// page, so a page can exceed the requested limit.
func (s *CatalogHandlers) listDeletions(
	_ context.Context, req *adminv1.DeletionsRequest, _ string,
) (*adminv1.DeletionsResponse, error) {
	resp := &adminv1.DeletionsResponse{Subscriptions: s.waitingSubscriptions()}
	var last catalog.Ref // the last ref that was listed, at first that of the previous page
	last.Repository, last.Tag, _ = strings.Cut(req.GetAfter(), ":")

	limit := int(req.GetLimit())
	snap := s.Node.Catalog()
	for deletion := range snap.DeletionsAfter(last) {
		ref := catalog.Ref{Repository: deletion.GetRepository(), Tag: deletion.GetTag()}
		isPageFull := limit > 0 && len(resp.Deletions) >= limit
		if isPageFull && ref != last {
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

// selectDeletions returns the refs that the user listed in names. It adds the ref of every deletion for which
// include returns true. It fails if a named ref has no listed deletion.
func (s *CatalogHandlers) selectDeletions(
	names []string, include func(*catalogv1.Deletion) bool,
) ([]catalog.Ref, error) {
	snap := s.Node.Catalog()
	unmatched := map[catalog.Ref]bool{} // the named refs for which no deletion has been found yet
	for _, name := range names {
		ref, err := overview.ParseRef(name)
		if err != nil {
			return nil, err
		}
		unmatched[ref] = true
	}

	var selected []catalog.Ref
	for d := range snap.AllDeletions() {
		ref := catalog.Ref{Repository: d.GetRepository(), Tag: d.GetTag()}
		if unmatched[ref] || include(d) {
			selected = append(selected, ref)
			delete(unmatched, ref)
		}
	}
	if len(unmatched) > 0 {
		example := slices.Collect(maps.Keys(unmatched))[0]
		return nil, status.Errorf(codes.NotFound,
			"no deletion of %s is listed; 'fanoutctl deletions list' shows those that are", example)
	}

	// A ref can have a deletion at each site. Those deletions are adjacent, so Compact leaves each ref once.
	return slices.Compact(selected), nil
}

// AllowDeletions approves pending deletions. What it does depends on the request:
//
//   - With a group and refs, it removes that group's leftovers: tags in repositories that it no longer gets.
//   - With only a group, or at an agent below headquarters, it approves the pending change of the subscription.
//   - Otherwise it approves deletions at headquarters.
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

// allowDeletions unpublishes the selected refs in the name of the user. These deletions therefore do not count
// toward the limit on tags that disappear from a registry.
func (s *CatalogHandlers) allowDeletions(
	ctx context.Context, req *adminv1.AllowDeletionsRequest, actor string,
) (*adminv1.AllowDeletionsResponse, error) {
	// The option "all" selects only the held deletions. A lost tag must be named explicitly, because nobody has
	// asked to delete it at all sites.
	isSelectedByAll := func(d *catalogv1.Deletion) bool { return req.GetAll() && d.GetHeld() }
	refs, err := s.selectDeletions(req.GetRefs(), isSelectedByAll)
	if err != nil {
		return nil, err
	}

	snap := s.Node.Catalog()
	done, skipped, err := s.proposeAll(ctx, actor, refs, func(ref catalog.Ref) *catalogv1.Change {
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

	s.Events.Normal("DeletionsAllowed", noRef, fmt.Sprintf("%d, by %s", done, actor))
	return &adminv1.AllowDeletionsResponse{Settled: done, Changed: skipped}, nil
}

// RestoreDeletions rejects pending deletions, so that the tags are restored at the sites where they
// disappeared.
func (s *CatalogHandlers) RestoreDeletions(
	ctx context.Context, req *adminv1.RestoreDeletionsRequest,
) (*adminv1.RestoreDeletionsResponse, error) {
	return atHeadquarters(ctx, s.Base, "restore deletions", route.ChangeCatalog, req,
		adminv1.AdminServiceClient.RestoreDeletions, s.restoreDeletions)
}

// restoreDeletions records the decision in the catalog. The sites put the tags back when they receive it.
func (s *CatalogHandlers) restoreDeletions(
	ctx context.Context, req *adminv1.RestoreDeletionsRequest, actor string,
) (*adminv1.RestoreDeletionsResponse, error) {
	snap := s.Node.Catalog()
	// Here the option "all" selects the lost tags, too, unlike in allowDeletions.
	isSelectedByAll := func(d *catalogv1.Deletion) bool {
		return req.GetAll() && (d.GetHeld() || overview.IsLost(snap, d))
	}
	refs, err := s.selectDeletions(req.GetRefs(), isSelectedByAll)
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

	s.Events.Normal("DeletionsRestored", noRef, fmt.Sprintf("%d, by %s", done, actor))
	return &adminv1.RestoreDeletionsResponse{Settled: done}, nil
}

// proposeAll proposes the change that changeFor returns for each ref, in batches. done counts the changes that
// were applied or were not needed. skipped counts the refs whose record has changed in the meantime.
//
// After an error, the earlier changes stay applied, and the user can repeat the call for the rest.
func (s *CatalogHandlers) proposeAll(
	ctx context.Context, actor string, refs []catalog.Ref, changeFor func(catalog.Ref) *catalogv1.Change,
) (done, skipped uint32, err error) {
	for batch := range slices.Chunk(refs, maxChangesPerProposal) {
		var changes []*catalogv1.Change
		for _, ref := range batch {
			changes = append(changes, changeFor(ref))
		}

		proposeCtx, cancel := context.WithTimeout(ctx, member.ProposeTimeout)
		results, err := s.Node.Propose(proposeCtx, actor, changes...)
		cancel()
		if err != nil {
			return done, skipped, status.Errorf(codes.Unavailable, "after %d: %s", done, wording.Error(err))
		}

		for i, r := range results {
			switch {
			case r.Err == nil, errors.Is(r.Err, catalog.ErrUnchanged):
				done++
			case errors.Is(r.Err, catalog.ErrConflict), errors.Is(r.Err, catalog.ErrStale):
				skipped++
			case errors.Is(r.Err, catalog.ErrUnderRollout):
				// The code is not Unavailable, because no other member would answer differently.
				return done, skipped, status.Errorf(codes.FailedPrecondition, "after %d: %v", done, r.Err)
			default:
				return done, skipped, status.Errorf(codes.Unavailable, "after %d: %s: %v", done, batch[i], r.Err)
			}
		}
	}
	return done, skipped, nil
}
