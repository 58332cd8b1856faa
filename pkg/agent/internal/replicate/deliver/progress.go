package deliver

import (
	"sync/atomic"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// notPlanned is the value of progress.bytesPresent before the first plan.
const notPlanned = -1

// progress is what a delivery has found out and done so far. The steps of a stage run concurrently, so the fields that
// they share are atomic or have a lock.
type progress struct {
	// record is order.wanted without the referrers that have turned out to be invalid.
	record *catalogv1.Record

	// repo is the repository into which the content goes. It is either the repository of the ref or the
	// private repository for holds.
	repo string
	// otherRepo is a repository from which the image's blobs may be mounted, or empty. It is the ref's
	// repository if the content goes into the private repository for holds, and the private one if the content
	// comes from there.
	otherRepo string
	// hadImage means that the registry already had the image. Blobs that the delivery finds or mounts then do
	// not count as saved transfers.
	hadImage bool
	// handovers has the digests of the blobs whose files will move from the spool into the registry.
	handovers map[string]bool

	// absentForeign is true for the foreign layers (layers with a download URL, which a registry need not
	// store) without which the image is delivered.
	absentForeign map[string]bool
	// wrongSizeForeign contains the foreign layers whose size at the sources differs from the size in the
	// manifest.
	wrongSizeForeign map[string]bool
	// olderSourceErr names a source whose version of fanout is too old to send some foreign layers. It may be
	// nil.
	olderSourceErr *transfer.OlderVersionError

	// damaged describes a damaged blob that the delivery has found in the registry. It is nil if there was
	// none.
	damaged atomic.Pointer[causes.DamagedError]
	// unlisted contains the referrers that were put, but are not yet in the list of their subject.
	unlisted unlistedReferrers

	bytesPresent int64        // bytes of blobs that the repository had at the first plan, or notPlanned
	bytesLeft    atomic.Int64 // bytes that are still to be fetched
	deltaSaving  atomic.Int64 // how many of bytesLeft deltas are expected to save
	bytesUnheld  atomic.Int64 // bytes that were uploaded and have no hold yet: see holdArrived

	askedPeers atomic.Bool // set if a manifest was requested from other sites
	wrote      atomic.Bool // set if anything was sent to the registry, even if the registry refused it
	served     bool        // set if the tag has moved, and the registry has served the image by that tag
}
