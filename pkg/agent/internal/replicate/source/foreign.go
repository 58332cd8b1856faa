package source

import (
	"context"
	"errors"
	"fmt"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/transport/liveness"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// A foreign layer is a layer whose manifest names a URL to download it from, as in Windows images. Headquarters'
// registry may have such layers, for the sake of sites without internet access. A site gets the foreign layers that its
// sources have, and serves the image without the others. A source that can't be asked may have the layer, so the
// delivery is then tried again.

// foreignTimeout limits the search for a foreign layer.
const foreignTimeout = liveness.Timeout

// FindForeign reports whether another site has a foreign layer that this site lacks. purpose names the record
// and the image that contain the layer. There are three results:
//
//   - true: a site has the layer.
//   - false without an error: the layer can't be had, so the image is served without it.
//   - an error: the answer is unknown. A *transfer.OlderVersionError means that a source must be upgraded first.
func (x *Sites) FindForeign(ctx context.Context, purpose *transferv1.Purpose, digest string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, foreignTimeout)
	defer cancel()

	sources, err := x.Sources(ctx, requestOf(purpose, digest))
	search := &foreignSearch{sites: x, purpose: purpose, digest: digest, isCertain: x.Local.HasWholeImage(purpose)}
	// At headquarters it is no error that there is no other member to ask.
	if !x.Config.Headquarters() || !errors.Is(err, causes.ErrNoMember) {
		search.lastErr = err
	}

	if search.askSources(ctx, sources) || search.askChildren(ctx) {
		return true, nil
	}

	switch {
	case search.olderErr != nil:
		return false, search.olderErr
	case search.isCertain:
		return false, nil
	}
	return false, search.lastErr
}

// foreignSearch is the state of one call of FindForeign.
type foreignSearch struct {
	sites   *Sites
	purpose *transferv1.Purpose
	digest  string

	// isCertain means that a site has confirmed that the layer can't be had, as it does if it has the whole image
	// without the layer. Sources that do not answer no longer matter then.
	isCertain bool
	// olderErr names a source whose version does not support foreign layers.
	olderErr *transfer.OlderVersionError
	// lastErr is the last other reason for which a source has given no final answer.
	lastErr error
}

// askSources asks the sources in turn, and reports whether one of them has the layer. A source with ReadThrough
// asks its own sources for what it lacks.
func (s *foreignSearch) askSources(ctx context.Context, sources []transfer.Source) (found bool) {
	for _, source := range sources {
		has, isFinal, err := s.sites.askForeign(ctx, source, s.purpose, s.digest)
		olderErr, isOlder := errors.AsType[*transfer.OlderVersionError](err)
		switch {
		case has:
			return true
		case isOlder:
			s.olderErr = olderErr
		case err != nil:
			s.lastErr = err
		case isFinal:
			s.isCertain = true
			if source.ReadThrough {
				return false // It has asked its own sources, too, so no further source is needed.
			}
		case source.ReadThrough && !s.sites.Config.Headquarters():
			s.lastErr = fmt.Errorf("%w: %s can't tell yet whether %s is available", transfer.ErrUnavailable, source.Site, s.digest)
		}
	}
	return false
}

// askChildren asks the groups below in turn, and reports whether one of them has the layer. New images come to
// headquarters first, so it asks only for a layer that this group may have lost.
func (s *foreignSearch) askChildren(ctx context.Context) (found bool) {
	isRepair := s.sites.Refs.RepairNumber(refOf(s.purpose)) > 0
	mayBeLostAtHeadquarters := s.sites.Config.Headquarters() && !s.isCertain
	if !isRepair && !mayBeLostAtHeadquarters {
		return false
	}

	for _, child := range s.sites.ChildrenWith(s.purpose.GetRepository()) {
		// The error is ignored, so that a child that does not answer does not delay the delivery.
		has, isFinal, _ := s.sites.askForeign(ctx, child, s.purpose, s.digest)
		if has {
			return true
		}
		s.isCertain = s.isCertain || isFinal
		if s.isCertain && !isRepair { // A repair asks all children.
			break
		}
	}
	return false
}

// askForeign asks one source whether it has a foreign layer. If it does not, certain means that its answer is
// final: the source either serves the image without the layer, or has confirmed that its own sources lack the
// layer, too.
//
// A version that does not support foreign layers denies the request. The error is then a
// *transfer.OlderVersionError.
func (x *Sites) askForeign(
	ctx context.Context, source transfer.Source, purpose *transferv1.Purpose, digest string,
) (has, certain bool, err error) {
	client, err := x.DialTransfer(ctx, source.Addr)
	if err != nil {
		return false, false, err
	}

	resp, err := client.FindMissing(ctx, &transferv1.FindMissingRequest{
		Caller:     x.Caller(),
		Purpose:    purpose,
		Digests:    []string{digest},
		AskSources: source.ReadThrough,
	})
	err = transfer.FromStatus(err)
	switch {
	case errors.Is(err, transfer.ErrDenied):
		return false, false, &transfer.OlderVersionError{Site: source.Site, What: transfer.ForeignLayers}
	case err != nil:
		return false, false, fmt.Errorf("asking %s for %s: %w", source.Site, digest, err)
	}

	if len(resp.GetArriving()) > 0 && !source.ReadThrough {
		// The layer is still arriving at the source, which may be waiting for this site to send it. So the
		// source does not count as having the layer.
		return false, false, nil
	}
	return len(resp.GetMissing()) == 0, resp.GetCertain(), nil
}

// ConfirmMissing handles another site's question about blobs, such as foreign layers, that this site lacks. If
// the request has AskSources, it searches for them at this site's own sources. It returns the blobs that are
// still missing, and whether it is certain that they can't be had. It implements
// transfer.ServerConfig.ConfirmMissing.
func (srv *Server) ConfirmMissing(
	ctx context.Context, req *transferv1.FindMissingRequest, missing []string,
) (stillMissing []string, certain bool) {
	purpose := req.GetPurpose()
	hasWholeImage := srv.Local.HasWholeImage(req.GetPurpose())
	sameGroup := req.GetCaller().GetGroup() == srv.Config.Group

	if !req.GetAskSources() || !srv.searchesForCaller(sameGroup, hasWholeImage) {
		return missing, hasWholeImage
	}

	certain = true
	for _, digest := range missing {
		has, err := srv.FindForeign(ctx, purpose, digest)
		if has {
			continue
		}
		stillMissing = append(stillMissing, digest)
		// A source with an older version will not send the layer, so that answer is final, too.
		isFinal := err == nil || errors.As(err, new(*transfer.OlderVersionError))
		certain = certain && isFinal
	}
	return stillMissing, certain
}

// searchesForCaller reports whether this site searches its own sources when a caller asks for that. sameGroup is
// true if the caller is a member of this group.
//
// Every site searches for a caller from another group. For a member, only one site of the group searches: the
// leader at headquarters, and elsewhere the carrier, which fetches over the group's link.
func (srv *Server) searchesForCaller(sameGroup, hasWholeImage bool) bool {
	if !sameGroup {
		return true
	}
	if !srv.Config.Headquarters() {
		return srv.Node.Roster().IsCarrier
	}
	if hasWholeImage {
		return false // the answer is already certain
	}
	return srv.Node.IsRoot()
}
