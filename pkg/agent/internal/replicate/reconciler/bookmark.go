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
	// bookmarkKey is the key in the store of the bookmark.
	bookmarkKey = "bookmark"
	// bookmarkInterval is the time between two bookmarks.
	bookmarkInterval = 30 * time.Second
	// maxOpenRefs bounds the open refs of a bookmark. While there are more, the last bookmark stays.
	maxOpenRefs = 10_000
)

// bookmark says that nothing was left to do for the records up to a revision, except for some refs. So a start
// need not read the stored state of each. An old bookmark stays true.
type bookmark struct {
	Epoch    string
	Revision uint64
	Sum      []byte
	Terms    []byte // see terms
	Open     []string
}

// bookmarkTerms returns what else decides whether a record is delivered. A bookmark for other terms says nothing.
func (f *Follower) bookmarkTerms(snap *catalog.Snapshot) []byte {
	rule, _ := proto.MarshalOptions{Deterministic: true}.Marshal(snap.KeepRule()) // it came from a message
	return fmt.Appendf(nil, "%q %d %x %q %q", snap.Position().GetScope(), snap.Keep(), rule, f.Desired.Platforms.String(),
		f.Config.Registry.Names)
}

// usesBookmark reports whether this site can keep a bookmark. In shadow mode nothing is stored of the tags.
func (f *Follower) usesBookmark(snap *catalog.Snapshot) bool {
	return desired.IsComplete(snap) && f.Config.Registry.Type != "none" && f.Config.Mode != config.ModeShadow
}

// resumeFromBookmark queues what the stored bookmark leaves to do, and returns the revision after which all records must be read.
func (f *Follower) resumeFromBookmark(snap *catalog.Snapshot) uint64 {
	if !f.usesBookmark(snap) {
		if f.Config.Mode == config.ModeShadow { // states are forgotten there, so the bookmark would become false
			_ = f.Store.PutValue(bookmarkKey, nil) // at worst, the sweep finds those refs
		}
		return 0
	}
	var mark bookmark
	if err := f.Store.ReadValue(bookmarkKey, &mark); err != nil {
		f.Logger.Warn("reading the bookmark failed; all records are compared with the store", "error", err)
		return 0
	}
	if mark.Epoch != snap.Position().GetEpoch() || mark.Revision > snap.Position().GetRevision() ||
		!slices.Equal(mark.Terms, f.bookmarkTerms(snap)) || snap.Foreign(&catalogv1.Position{
		Epoch:    mark.Epoch,
		Revision: mark.Revision,
		Sum:      mark.Sum,
	}) {
		return 0
	}
	for _, id := range mark.Open {
		var ref catalog.Ref
		ref.Repository, ref.Tag, _ = strings.Cut(id, ":")
		if record, ok := snap.Get(ref); ok {
			f.QueueRecord(snap, record)
			f.Refs.WantAgain(ref, record.GetRevision()) // it may have drifted, which the store does not say
		}
		f.Queue.Add(queue.KeyOf(ref))
	}
	for record := range snap.Marked() {
		if !f.Refs.HasAhead(record) { // that is known in memory only
			f.queueOrDefer(snap, record)
		}
	}
	return min(mark.Revision, f.Desired.BeforeRecent(snap))
}

// storeBookmarkIfDue stores a bookmark if one is due. All records of snap were looked at or deferred.
func (f *Follower) storeBookmarkIfDue(snap *catalog.Snapshot) {
	if time.Since(f.lastBookmarkAt) < bookmarkInterval || !f.usesBookmark(snap) {
		return
	}
	f.lastBookmarkAt = time.Now()
	mark := bookmark{Epoch: snap.Position().GetEpoch(), Revision: f.Refs.Reached(), Terms: f.bookmarkTerms(snap)}
	mark.Sum, _ = snap.SumAt(mark.Revision)
	for _, key := range f.Queue.Prompted() { // first, since a worker makes a ref pending before it returns the key
		if key.Tag != "" {
			mark.Open = append(mark.Open, key.Repository+":"+key.Tag)
		}
	}
	pending, _ := f.Refs.AllPending()
	for id, report := range pending {
		// A tag that stays deleted is found in the list of its repository, and there may be very many.
		if s := report.GetState(); report.GetDigest() != "" || s != refs.Accepted && s != refs.Drifted {
			mark.Open = append(mark.Open, id)
		}
	}
	slices.Sort(mark.Open)
	mark.Open = slices.Compact(mark.Open)
	if len(mark.Open) > maxOpenRefs || reflect.DeepEqual(mark, f.lastBookmark) {
		return
	}
	if err := f.Store.WriteValue(bookmarkKey, mark); err != nil {
		f.Logger.Warn("storing the bookmark failed; the next start takes longer", "error", err)
		return
	}
	f.lastBookmark = mark
}
