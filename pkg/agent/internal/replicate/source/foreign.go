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

// Foreign layers, such as those of Windows images, name URLs to fetch them from. Headquarters' registry may
// have them, for sites without internet access. A site gets those that its sources have, and shows the image
// without the others. If a source can't be asked, it may have the layer, so the delivery is tried again.
//
// foreignTimeout bounds the search for a foreign layer.
const foreignTimeout = liveness.Timeout

// FindForeign reports whether a source has a foreign layer that this site lacks. After an error that is
// unknown; a *transfer.OlderVersionError says that a source must be upgraded first.
func (x *Sites) FindForeign(ctx context.Context, purpose *transferv1.Purpose, digest string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, foreignTimeout)
	defer cancel()
	isHeadquarters := x.Config.Headquarters()
	sources, askErr := x.Sources(ctx, requestOf(purpose, digest))
	if isHeadquarters && errors.Is(askErr, causes.ErrNoMember) {
		askErr = nil
	}
	isCertain := x.Local.HasWholeImage(purpose)
	var olderErr *transfer.OlderVersionError
	for _, s := range sources {
		has, sure, err := x.askForeign(ctx, s, purpose, digest)
		switch {
		case has:
			return true, nil
		case errors.As(err, &olderErr):
		case err != nil:
			askErr = err
		case !sure && s.ReadThrough && !isHeadquarters:
			askErr = fmt.Errorf("%w: %s can't tell yet whether %s is available", transfer.ErrUnavailable, s.Site, digest)
		}
		isCertain = isCertain || sure
		if sure && s.ReadThrough {
			break
		}
	}
	// Ask sites below only for what this group may have lost: new images come to headquarters first.
	isRepair := x.Refs.RepairNumber(refOf(purpose)) > 0
	if isRepair || isHeadquarters && !isCertain {
		for _, s := range x.ChildrenWith(purpose.GetRepository()) {
			has, sure, _ := x.askForeign(ctx, s, purpose, digest)
			if has {
				return true, nil
			}
			isCertain = isCertain || sure
			if isCertain && !isRepair {
				break
			}
		}
	}
	switch {
	case olderErr != nil:
		return false, olderErr
	case isCertain:
		return false, nil
	}
	return false, askErr
}

// askForeign asks one source. It returns sure if the source lacks the layer, and either shows the image
// without it or knows that its own sources lack it, too. Versions that don't support foreign layers reject
// the request.
func (x *Sites) askForeign(
	ctx context.Context, source transfer.Source, purpose *transferv1.Purpose, digest string,
) (has, sure bool, err error) {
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
		return false, false, nil // it may be waiting for this site
	}
	return len(resp.GetMissing()) == 0, resp.GetCertain(), nil
}

// ConfirmMissing returns which of the blobs that this site lacks are missing at its sources, too, and whether
// that is certain. It is the ConfirmMissing of transfer.ServerConfig.
func (srv *Server) ConfirmMissing(
	ctx context.Context, req *transferv1.FindMissingRequest, missing []string,
) (stillMissing []string, certain bool) {
	purpose := req.GetPurpose()
	hasWholeImage := srv.Local.HasWholeImage(req.GetPurpose())
	sameGroup := req.GetCaller().GetGroup() == srv.Config.Group
	switch {
	case !req.GetAskSources():
		return missing, hasWholeImage
	case sameGroup && srv.Config.Headquarters():
		if hasWholeImage || !srv.Node.IsRoot() {
			return missing, hasWholeImage
		}
	case sameGroup && !srv.Node.Roster().IsCarrier:
		return missing, hasWholeImage
	}
	certain = true
	for _, digest := range missing {
		has, err := srv.FindForeign(ctx, purpose, digest)
		if has {
			continue
		}
		stillMissing = append(stillMissing, digest)
		certain = certain && (err == nil || errors.As(err, new(*transfer.OlderVersionError)))
	}
	return stillMissing, certain
}
