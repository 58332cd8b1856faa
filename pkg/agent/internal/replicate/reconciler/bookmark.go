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
	// bookmarkEvery is the time between two bookmarks.
	bookmarkEvery = 30 * time.Second
	// maxOpen bounds the open refs of a bookmark. While there are more, the last bookmark stays.
	maxOpen = 10_000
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

// terms returns what else decides whether a record is delivered. A bookmark for other terms says nothing.
func (f *Follower) terms(snap *catalog.Snapshot) []byte {
	rule, _ := proto.MarshalOptions{Deterministic: true}.Marshal(snap.KeepRule()) // it came from a message
	return fmt.Appendf(nil, "%q %d %x %q %q", snap.Position().GetScope(), snap.Keep(), rule, f.Desired.Platforms.String(),
		f.Config.Registry.Names)
}

// usesBookmark reports whether this site can keep a bookmark. In shadow mode nothing is stored of the tags.
func (f *Follower) usesBookmark(snap *catalog.Snapshot) bool {
	return desired.IsComplete(snap) && f.Config.Registry.Type != "none" && f.Config.Mode != config.ModeShadow
}

// resume queues what the stored bookmark leaves to do, and returns the revision after which all records must be read.
func (f *Follower) resume(snap *catalog.Snapshot) uint64 {
	if !f.usesBookmark(snap) {
		if f.Config.Mode == config.ModeShadow { // states are forgotten there, so the bookmark would become false
			_ = f.Store.PutValue(bookmarkKey, nil) // at worst, the sweep finds those refs
		}
		return 0
	}
	var b bookmark
	if err := f.Store.ReadValue(bookmarkKey, &b); err != nil {
		f.Logger.Warn("reading the bookmark failed; all records are compared with the store", "error", err)
		return 0
	}
	if b.Epoch != snap.Position().GetEpoch() || b.Revision > snap.Position().GetRevision() ||
		!slices.Equal(b.Terms, f.terms(snap)) || snap.Foreign(&catalogv1.Position{
		Epoch:    b.Epoch,
		Revision: b.Revision,
		Sum:      b.Sum,
	}) {
		return 0
	}
	for _, id := range b.Open {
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
			f.offer(snap, record)
		}
	}
	return min(b.Revision, f.Desired.BeforeRecent(snap))
}

// keepBookmark stores a bookmark if one is due. All records of snap were looked at or deferred.
func (f *Follower) keepBookmark(snap *catalog.Snapshot) {
	if time.Since(f.bookmarked) < bookmarkEvery || !f.usesBookmark(snap) {
		return
	}
	f.bookmarked = time.Now()
	b := bookmark{Epoch: snap.Position().GetEpoch(), Revision: f.Refs.Reached(), Terms: f.terms(snap)}
	b.Sum, _ = snap.SumAt(b.Revision)
	for _, k := range f.Queue.Prompted() { // first, since a worker makes a ref pending before it returns the key
		if k.Tag != "" {
			b.Open = append(b.Open, k.Repository+":"+k.Tag)
		}
	}
	pending, _ := f.Refs.AllPending()
	for id, p := range pending {
		// A tag that stays deleted is found in the list of its repository, and there may be very many.
		if s := p.GetState(); p.GetDigest() != "" || s != refs.Accepted && s != refs.Drifted {
			b.Open = append(b.Open, id)
		}
	}
	slices.Sort(b.Open)
	b.Open = slices.Compact(b.Open)
	if len(b.Open) > maxOpen || reflect.DeepEqual(b, f.bookmark) {
		return
	}
	if err := f.Store.WriteValue(bookmarkKey, b); err != nil {
		f.Logger.Warn("storing the bookmark failed; the next start takes longer", "error", err)
		return
	}
	f.bookmark = b
}
