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
	digest   string           // that is being delivered
	bytes    map[string]int64 // that each site sent for it, over all attempts
	saved    int64            // bytes that deltas saved
	relisted time.Time        // when the referrers were last listed again
}

// spend replaces a ref's effort by a changed copy.
func (t *Table) spend(ref catalog.Ref, change func(*effort)) {
	t.note(t.effort, ref, func(e *entry) {
		var next effort
		if e.effort != nil {
			next = *e.effort
		}
		change(&next)
		e.effort = &next
		if next.bytes == nil && next.relisted.IsZero() {
			e.effort = nil
		}
	})
}

// Receive adds what sites sent for the delivery of a digest, and what deltas saved. Another digest than before starts
// a new receipt.
func (t *Table) Receive(ref catalog.Ref, digest string, from map[string]int64, saved int64) {
	t.spend(ref, func(e *effort) {
		sum := map[string]int64{}
		if e.digest == digest {
			maps.Copy(sum, e.bytes)
		} else {
			e.saved = 0
		}
		for site, n := range from {
			sum[site] += n
		}
		e.digest = digest
		e.bytes = sum
		e.saved += saved
	})
}

// takeReceipt returns the receipt of a delivery that has ended, and forgets it. It returns nil if nothing was
// delivered.
func (t *Table) takeReceipt(ref catalog.Ref, digest string) *store.Receipt {
	e := t.get(ref).effort
	if e == nil || e.digest != digest {
		return nil
	}
	t.spend(ref, func(e *effort) {
		e.digest = ""
		e.bytes = nil
	})
	out := &store.Receipt{Digest: digest, At: t.deps.Env.Now().UTC(), Saved: e.saved}
	out.Sources = slices.DeleteFunc(BySize(e.bytes), func(site string) bool { return e.bytes[site] == 0 })
	for _, n := range e.bytes {
		out.Bytes += n
	}
	return out
}

// LastReceipt returns when this site last delivered an image, or zero. Call it before deliveries begin.
func (t *Table) LastReceipt() (time.Time, error) { return t.deps.Store.LastReceipt() }

// BySize returns the sites that sent bytes, the largest sender first.
func BySize(sent map[string]int64) []string {
	return slices.SortedFunc(maps.Keys(sent), func(x, y string) int {
		return cmp.Or(cmp.Compare(sent[y], sent[x]), cmp.Compare(x, y))
	})
}

// laterReceipt returns the receipt to keep for a digest. That is the later one, unless it has fewer bytes, as when
// only a signature was added, or none: then the site had the image already, and only its record has changed.
// Saved bytes count, since a delta can be smaller than a signature.
func laterReceipt(old, later *store.Receipt, digest string) *store.Receipt {
	if old == nil || old.Digest != digest || later != nil && later.Bytes > 0 && later.Bytes+later.Saved >= old.Bytes+old.Saved {
		return later
	}
	return old
}

// relistEvery is the least time between two attempts to list the referrers of a ref again. Some registries
// accept referrers and never list them.
const relistEvery = 5 * time.Second

// Relist notes an attempt to list the referrers of a ref again. If the last one was too recent, it queues the
// ref for later instead, and returns false.
func (t *Table) Relist(ref catalog.Ref) bool {
	if e := t.get(ref).effort; e != nil && time.Since(e.relisted) < relistEvery {
		t.deps.Queue.Later(queue.KeyOf(ref), relistEvery-time.Since(e.relisted))
		return false
	}
	t.spend(ref, func(e *effort) { e.relisted = time.Now() })
	return true
}
