package reconciler

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

const (
	// bookmarkKey is the store's key for the bookmark.
	bookmarkKey = "bookmark"
	// bookmarkInterval is the time between two bookmarks.
	bookmarkInterval = 30 * time.Second
	// maxOpenRefs is the largest number of open refs in a bookmark. While there are more, the previous
	// bookmark stays in the store.
	maxOpenRefs = 10_000
)

// bookmark states that this site had nothing left to do for the records up to a revision, except for some open
// refs. With a bookmark, a starting agent need not compare each record with the stored state of its ref. For
// example, with revision 900 and the open ref app/web:1, it examines app/web:1 and the records after 900, and
// a few others: see resumeFromBookmark.
//
// An old bookmark stays true, because a record that changes gets a later revision. It is stored as JSON.
type bookmark struct {
	// Epoch, Revision and Sum identify a point in the history of the catalog. Sum is the checksum of the
	// history up to that revision.
	Epoch    string
	Revision uint64
	Sum      []byte
	// Terms is the result of deliveryConditions when the bookmark was made.
	Terms []byte
	// Open has the refs that were pending or queued, as sorted "repository:tag".
	Open []string
}

// deliveryConditions encodes everything besides the records that decides whether a record counts as delivered:
// the subscription, the platforms, and the names of repositories in the registry. A bookmark that was made
// under other conditions is invalid.
func (f *Follower) deliveryConditions(snap *catalog.Snapshot) []byte {
	// Marshal can't fail, since the rule was decoded from a message.
	rule, _ := proto.MarshalOptions{Deterministic: true}.Marshal(snap.KeepRule())
	// GetScope is a hash of the repositories that the group requests.
	return fmt.Appendf(nil, "%q %d %x %q %q",
		snap.Position().GetScope(), snap.Keep(), rule, f.Desired.Platforms.String(), f.Config.Registry.Names)
}

// usesBookmark reports whether this site can keep a bookmark. That needs a complete catalog and a registry. It
// is not possible in shadow mode, where the states of tags are not stored.
func (f *Follower) usesBookmark(snap *catalog.Snapshot) bool {
	hasRegistry := f.Config.Registry.Type != "none"
	return desired.IsComplete(snap) && hasRegistry && f.Config.Mode != config.ModeShadow
}

// resumeFromBookmark queues the refs that the stored bookmark does not cover. It returns the revision after
// which the caller must read all records. That is 0 if there is no valid bookmark.
func (f *Follower) resumeFromBookmark(snap *catalog.Snapshot) uint64 {
	if !f.usesBookmark(snap) {
		// The shadow mode forgets stored states, which would make a bookmark false. If the bookmark can't be removed,
		// the sweep still finds those refs.
		if f.Config.Mode == config.ModeShadow {
			_ = f.Store.PutValue(bookmarkKey, nil) // nil deletes the key
		}
		return 0
	}

	var mark bookmark
	if err := f.Store.ReadValue(bookmarkKey, &mark); err != nil {
		f.Logger.Warn("reading the bookmark failed; all records are compared with the store", "error", err)
		return 0
	}
	if !f.isBookmarkValid(mark, snap) {
		return 0
	}

	f.queueUncovered(mark, snap)

	// The most recent records are always read again.
	return min(mark.Revision, f.Desired.BeforeRecent(snap))
}

// queueUncovered queues the refs that may need work although their records are not newer than the bookmark.
func (f *Follower) queueUncovered(mark bookmark, snap *catalog.Snapshot) {
	for _, id := range mark.Open {
		var ref catalog.Ref
		ref.Repository, ref.Tag, _ = strings.Cut(id, ":")
		if record, ok := snap.Get(ref); ok {
			f.QueueRecord(snap, record)
			// The tag may have drifted, which the store does not record. So the ref is pending in any case.
			f.Refs.WantAgain(ref, record.GetRevision())
		}
		f.Queue.Add(queue.KeyOf(ref))
	}

	// Queue the records whose content must arrive ahead of their tag: pins, and records with other images for
	// some groups (as during a rollout). The bookmark does not cover them, because only memory records whether
	// that content has arrived. Marked yields these records without reading all others.
	for record := range snap.Marked() {
		if !f.Refs.HasAhead(record) {
			f.queueOrDefer(snap, record)
		}
	}
}

// isBookmarkValid reports whether a bookmark was made under the current delivery conditions, and for a point
// in the history of snap.
func (f *Follower) isBookmarkValid(mark bookmark, snap *catalog.Snapshot) bool {
	if mark.Epoch != snap.Position().GetEpoch() || mark.Revision > snap.Position().GetRevision() {
		return false
	}
	if !slices.Equal(mark.Terms, f.deliveryConditions(snap)) {
		return false
	}
	// Foreign is true if the checksum belongs to another history of the catalog.
	return !snap.Foreign(&catalogv1.Position{Epoch: mark.Epoch, Revision: mark.Revision, Sum: mark.Sum})
}

// storeBookmarkIfDue stores a new bookmark, at most once in bookmarkInterval. The caller must have handled or
// deferred all records of snap.
func (f *Follower) storeBookmarkIfDue(snap *catalog.Snapshot) {
	if time.Since(f.lastBookmarkAt) < bookmarkInterval || !f.usesBookmark(snap) {
		return
	}
	f.lastBookmarkAt = time.Now()

	// Reached is the revision up to which every record is either delivered or pending.
	mark := bookmark{Epoch: snap.Position().GetEpoch(), Revision: f.Refs.Reached(), Terms: f.deliveryConditions(snap)}
	mark.Sum, _ = snap.SumAt(mark.Revision)
	mark.Open = f.openRefs()

	if len(mark.Open) > maxOpenRefs || reflect.DeepEqual(mark, f.lastBookmark) {
		return
	}
	if err := f.Store.WriteValue(bookmarkKey, mark); err != nil {
		f.Logger.Warn("storing the bookmark failed; the next start takes longer", "error", err)
		return
	}
	f.lastBookmark = mark
}

// openRefs returns the refs that are queued or pending, as sorted "repository:tag".
func (f *Follower) openRefs() (open []string) {
	// Prompted omits the keys that only a sweep has queued.
	for _, key := range f.Queue.Prompted() {
		if key.Tag != "" {
			open = append(open, key.Repository+":"+key.Tag)
		}
	}

	pending, _ := f.Refs.AllPending()
	for id, report := range pending {
		// Tags that stay deleted on purpose are left out. There may be very many, and the sweep finds them in the list
		// of their repository.
		isLeftAsItIs := report.GetState() == refs.Accepted || report.GetState() == refs.Drifted
		isMissing := report.GetDigest() == ""
		staysDeleted := isLeftAsItIs && isMissing
		if !staysDeleted {
			open = append(open, id)
		}
	}

	slices.Sort(open)
	return slices.Compact(open)
}
