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

// effort is what this site has spent on a ref lately.
type effort struct {
	digest      string           // that is being delivered
	bytesBySite map[string]int64 // that each site sent for it, over all attempts
	bytesSaved  int64            // bytes that deltas saved
	relistedAt  time.Time        // when the referrers were last listed again
}

// editEffort replaces a ref's effort by a changed copy.
func (t *Table) editEffort(ref catalog.Ref, change func(*effort)) {
	t.editNote(t.effortNotes, ref, func(e *entry) {
		var next effort
		if e.effort != nil {
			next = *e.effort
		}
		change(&next)
		e.effort = &next
		if next.bytesBySite == nil && next.relistedAt.IsZero() {
			e.effort = nil
		}
	})
}

// AddReceived adds what sites sent for the delivery of a digest, and what deltas saved. Another digest than before starts
// a new receipt.
func (t *Table) AddReceived(ref catalog.Ref, digest string, bytesBySite map[string]int64, saved int64) {
	t.editEffort(ref, func(e *effort) {
		sum := map[string]int64{}
		if e.digest == digest {
			maps.Copy(sum, e.bytesBySite)
		} else {
			e.bytesSaved = 0
		}
		for site, n := range bytesBySite {
			sum[site] += n
		}
		e.digest = digest
		e.bytesBySite = sum
		e.bytesSaved += saved
	})
}

// takeReceipt returns the receipt of a delivery that has ended, and forgets it. It returns nil if nothing was
// delivered.
func (t *Table) takeReceipt(ref catalog.Ref, digest string) *store.Receipt {
	e := t.get(ref).effort
	if e == nil || e.digest != digest {
		return nil
	}
	t.editEffort(ref, func(e *effort) {
		e.digest = ""
		e.bytesBySite = nil
	})
	receipt := &store.Receipt{Digest: digest, At: t.deps.Env.Now().UTC(), Saved: e.bytesSaved}
	receipt.Sources = slices.DeleteFunc(SendersBySize(e.bytesBySite), func(site string) bool { return e.bytesBySite[site] == 0 })
	for _, n := range e.bytesBySite {
		receipt.Bytes += n
	}
	return receipt
}

// LastReceipt returns when this site last delivered an image, or zero. Call it before deliveries begin.
func (t *Table) LastReceipt() (time.Time, error) { return t.deps.Store.LastReceipt() }

// SendersBySize returns the sites that sent bytes, the largest sender first.
func SendersBySize(sent map[string]int64) []string {
	return slices.SortedFunc(maps.Keys(sent), func(x, y string) int {
		return cmp.Or(cmp.Compare(sent[y], sent[x]), cmp.Compare(x, y))
	})
}

// receiptToKeep returns the receipt to keep for a digest. That is the later one, unless it has fewer bytes, as when
// only a signature was added, or none: then the site had the image already, and only its record has changed.
// Saved bytes count, since a delta can be smaller than a signature.
func receiptToKeep(old, later *store.Receipt, digest string) *store.Receipt {
	if old == nil || old.Digest != digest || later != nil && later.Bytes > 0 && later.Bytes+later.Saved >= old.Bytes+old.Saved {
		return later
	}
	return old
}

// minRelistInterval is the least time between two attempts to list the referrers of a ref again. Some registries
// accept referrers and never list them.
const minRelistInterval = 5 * time.Second

// TryRelist notes an attempt to list the referrers of a ref again. If the last one was too recent, it queues the
// ref for later instead, and returns false.
func (t *Table) TryRelist(ref catalog.Ref) bool {
	if e := t.get(ref).effort; e != nil && time.Since(e.relistedAt) < minRelistInterval {
		t.deps.Queue.Later(queue.KeyOf(ref), minRelistInterval-time.Since(e.relistedAt))
		return false
	}
	t.editEffort(ref, func(e *effort) { e.relistedAt = time.Now() })
	return true
}
