package deliver

import (
	"context"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// kind says what a delivery does with the image once the registry has everything under it.
type kind int

const (
	// kindTag moves the tag as a part of other work: in a set of tags, as the signature of an image that is being
	// delivered, or to refill a frozen tag with a former image. That work decides when the tag may move.
	kindTag kind = iota
	// kindTagAlone moves a tag that has no set. The delivery itself checks whether the tag must wait for tags that were
	// published earlier.
	kindTagAlone
	// kindHold puts the image under a hold, unless the store says that it is held. The tag stays as it is.
	kindHold
	// kindRecheckHold is like kindHold, but asks the registry instead of the store whether the hold exists.
	kindRecheckHold
	// kindUntagged puts the image only by its digest. A master does that for an image that its tag has skipped.
	kindUntagged
	// kindGatherOnly only reads the manifests, to learn how many bytes the site lacks. It is never carried out.
	kindGatherOnly
)

// isHold reports whether the delivery ends with a hold.
func (k kind) isHold() bool {
	return k == kindHold || k == kindRecheckHold
}

// order is what a delivery was asked to do. It does not change after the delivery is created.
type order struct {
	kind kind
	ref  catalog.Ref
	// wanted names the image and its referrers. Some of these may turn out to be invalid: see progress.record.
	wanted *catalogv1.Record
	// worker is the ref whose worker runs the delivery, and whose permit it uses to wait for the link. It is zero if
	// the delivery must not wait for the link.
	worker catalog.Ref

	// The remaining fields are set only for kindTag and kindTagAlone.

	// observed is the digest that the tag had when the move was planned. It is empty if the tag did not exist.
	observed string
	// mustProve means that the tag moves only after the registry has served the image by its digest: see needsProof.
	mustProve bool
	// signedRefs are the refs whose deliveries wait for this one, because it restores their signature.
	signedRefs []catalog.Ref
	// beforeTag is called when everything else is ready. It may wait for the other tags of a set. If it returns an
	// error, the tag does not move.
	beforeTag func(context.Context) error
}
