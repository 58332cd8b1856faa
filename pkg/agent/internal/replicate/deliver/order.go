package deliver

import (
	"context"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// kind selects the last step of a delivery, which runs when the registry has all content of the image.
type kind int

const (
	// kindTag moves the tag as a part of other work: in a set of tags, as the signature of an image that is
	// being delivered, or to give a frozen tag its former image again. That work decides when the tag may
	// move.
	kindTag kind = iota
	// kindTagAlone moves a tag that belongs to no set. The delivery itself checks whether the tag must wait
	// for tags that were published earlier.
	kindTagAlone
	// kindHold protects the image with a hold (an extra tag), unless the store already lists that hold. The
	// tag of the ref stays as it is.
	kindHold
	// kindRecheckHold is like kindHold, but asks the registry instead of the store whether the hold exists.
	kindRecheckHold
	// kindUntagged puts the image only by its digest. A master does that for an image that the tag had while
	// this master was offline, since clients may still pull it by its digest.
	kindUntagged
	// kindGatherOnly only reads the manifests, to find out how many bytes the site lacks. Such a delivery is
	// never carried out.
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
	// wanted names the image and its referrers, such as signatures.
	wanted *catalogv1.Record
	// workerRef is the ref for which the queue's worker runs this delivery. It differs from ref if, for
	// example, the delivery of an image restores the image's signature. The delivery uses workerRef's permit
	// to wait for the link. It is the zero value if the delivery must not wait for the link.
	workerRef catalog.Ref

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
