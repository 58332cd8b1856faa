package refs

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// effort records the recent work of this site for a ref. When a delivery ends, its byte counts become the
// "receipt" in the ref's stored state, which shows when the image arrived, and how many bytes which sites sent
// for it.
type effort struct {
	// digest is the image that is being delivered.
	digest string
	// bytesBySite is how many bytes each site has sent for the image, summed over all attempts.
	bytesBySite map[string]int64
	// bytesSaved is how many bytes deltas have saved.
	bytesSaved int64
	// relistedAt is when this site last tried to make the registry list the image's referrers, such as
	// signatures.
	relistedAt time.Time
}

// editEffort replaces the effort of a ref by a changed copy. It drops an effort that has become empty.
func (t *Table) editEffort(ref catalog.Ref, change func(*effort)) {
	t.editNote(t.effortNotes, ref, func(e *entry) {
		var next effort
		if e.effort != nil {
			next = *e.effort
		}

		change(&next)
		if isEmpty := next.bytesBySite == nil && next.relistedAt.IsZero(); isEmpty {
			e.effort = nil
		} else {
			e.effort = &next
		}
	})
}

// AddReceived adds to the byte counts of the delivery of a digest: the bytes that each site has sent, and the
// bytes that deltas have saved. If the digest differs from that of the last call, the counts start at zero.
func (t *Table) AddReceived(ref catalog.Ref, digest string, bytesBySite map[string]int64, saved int64) {
	t.editEffort(ref, func(e *effort) {
		if e.digest != digest {
			e.digest = digest
			e.bytesBySite = nil
			e.bytesSaved = 0
		}

		// Copies of the effort share the old map, so it must not be modified.
		sum := map[string]int64{}
		maps.Copy(sum, e.bytesBySite)
		for site, n := range bytesBySite {
			sum[site] += n
		}
		e.bytesBySite = sum
		e.bytesSaved += saved
	})
}

// takeReceipt returns the receipt of the finished delivery of a digest, and resets the byte counts. It returns
// nil if no delivery of that digest was counted.
func (t *Table) takeReceipt(ref catalog.Ref, digest string) *store.Receipt {
	counted := t.get(ref).effort
	if counted == nil || counted.digest != digest {
		return nil
	}

	// editEffort changes a copy, so counted keeps its values.
	t.editEffort(ref, func(e *effort) {
		e.digest = ""
		e.bytesBySite = nil
	})

	receipt := &store.Receipt{Digest: digest, At: t.deps.Env.Now().UTC(), Saved: counted.bytesSaved}
	sentNothing := func(site string) bool { return counted.bytesBySite[site] == 0 }
	receipt.Sources = slices.DeleteFunc(SendersBySize(counted.bytesBySite), sentNothing)
	for _, n := range counted.bytesBySite {
		receipt.Bytes += n
	}
	return receipt
}

// LastReceipt returns when this site last delivered an image, or the zero time if it never did. Call it before
// deliveries begin.
func (t *Table) LastReceipt() (time.Time, error) { return t.deps.Store.LastReceipt() }

// SendersBySize returns the sites in sent, which maps each site to the bytes that it has sent. The largest
// sender comes first.
func SendersBySize(sent map[string]int64) []string {
	return slices.SortedFunc(maps.Keys(sent), func(x, y string) int {
		return cmp.Or(cmp.Compare(sent[y], sent[x]), cmp.Compare(x, y))
	})
}

// receiptToKeep chooses between the stored receipt of a tag and the receipt of a later delivery of digest. Both
// may be nil.
//
// An image can be delivered several times, for example again when it gets a signature. The receipt should then
// describe the delivery that brought the image itself, so the larger delivery wins.
func receiptToKeep(old, later *store.Receipt, digest string) *store.Receipt {
	if old == nil || old.Digest != digest {
		return later
	}

	// Without any bytes, the site had the image already, and only its record has changed.
	if later == nil || later.Bytes <= 0 {
		return old
	}

	// A smaller delivery has only added something, such as a signature. Saved bytes count, since the delta of a whole
	// image can be smaller than a signature.
	if later.Bytes+later.Saved < old.Bytes+old.Saved {
		return old
	}
	return later
}

// minRelistInterval is the minimum time between two attempts to make the registry list the referrers of a ref
// again. Some registries accept referrers but never list them.
const minRelistInterval = 5 * time.Second

// TryRelist reports whether the caller may now try to make the registry list the referrers of a ref again, and
// notes the attempt. If the last attempt was too recent, it queues the ref for later, and returns false.
func (t *Table) TryRelist(ref catalog.Ref) bool {
	if e := t.get(ref).effort; e != nil && time.Since(e.relistedAt) < minRelistInterval {
		t.deps.Queue.Later(queue.KeyOf(ref), minRelistInterval-time.Since(e.relistedAt))
		return false
	}

	t.editEffort(ref, func(e *effort) { e.relistedAt = time.Now() })
	return true
}
