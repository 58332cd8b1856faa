package health

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A site with many pending refs also reports an index, which has the state of each of them. A revision belongs
// to one record, and every root above has that record. So the index names refs by their revisions, in runs: a
// ref costs about two bytes, and neighbours cost nothing.
//
// The index is split into blocks of revisions, and only a block that changed is sent again. A block travels as a
// pending ref without a repository and with revision 0. So groups of earlier releases pass it on, and no group
// withholds it. The site's health has the sum of all blocks, by which a reader knows that it has them all.

const (
	// indexAbove is the number of pending refs above which a site reports an index. Shorter lists arrive whole,
	// unless a child has more than 1,700 sites below it: see targetReported.
	indexAbove = 100
	// blockSize is the number of revisions in a block.
	blockSize = 1024
)

// Catalog has the records to which revisions belong.
type Catalog interface {
	Get(catalog.Ref) (*catalogv1.Record, bool)
	Since(revision uint64) iter.Seq[*catalogv1.Record]
}

// kind is what the index has of a ref.
type kind struct {
	state, cause, exactCause  string
	pushed, referrers, unread bool
	// showsWanted and showsOther tell what the tag shows. Without both, it is missing.
	showsWanted, showsOther bool
}

func kindOf(r *treev1.PendingRef, rec *catalogv1.Record, group string) kind {
	shows := r.GetDigest() != ""
	wanted := shows && rec != nil && r.GetDigest() == catalog.ShownBy(rec, group)
	return kind{
		state:       message.Sanitize(r.GetState()),
		cause:       message.Sanitize(r.GetTrouble().GetCause()),
		exactCause:  message.Sanitize(r.GetTrouble().GetExactCause()),
		pushed:      r.GetPushed(),
		referrers:   r.GetReferrers(),
		unread:      r.GetUnread(),
		showsWanted: wanted,
		showsOther:  shows && !wanted,
	}
}

func kindIn(r *treev1.PendingRuns) kind {
	return kind{r.GetState(), r.GetCause(), r.GetExactCause(), r.GetPushed(), r.GetReferrers(), r.GetUnread(),
		r.GetShowsWanted(), r.GetShowsOther()}
}

// runs returns the message for the refs of this kind in a block. Their revisions must be sorted.
func (k kind) runs(block uint64, revisions []uint64) *treev1.PendingRuns {
	r := &treev1.PendingRuns{
		State:       k.state,
		Cause:       k.cause,
		ExactCause:  k.exactCause,
		Pushed:      k.pushed,
		Referrers:   k.referrers,
		Unread:      k.unread,
		ShowsWanted: k.showsWanted,
		ShowsOther:  k.showsOther,
	}
	next := block * blockSize
	for _, revision := range slices.Compact(slices.Clone(revisions)) {
		if revision != next || len(r.Runs) == 0 {
			r.Runs = append(r.Runs, uint32(revision-next), 0) //nolint:gosec // less than blockSize
		}
		r.Runs[len(r.Runs)-1]++
		next = revision + 1
	}
	return r
}

// ref returns a pending ref of this kind, without details.
func (k kind) ref() *treev1.PendingRef {
	p := &treev1.PendingRef{
		State:     k.state,
		Reason:    briefReason,
		Pushed:    k.pushed,
		Referrers: k.referrers,
		Unread:    k.unread,
	}
	if k.cause != "" {
		p.Trouble = &treev1.Trouble{Cause: k.cause, ExactCause: k.exactCause}
	}
	return p
}

// makeIndex returns the blocks of a site's index by their keys, and sets their sum in h.
func (l *Ledger) makeIndex(h *treev1.SiteHealth, e *env.Env) map[string]*treev1.PendingRef {
	for block := range l.stale {
		kinds, id := l.revisions[block], ":"+blockName(block)
		if len(kinds) == 0 {
			delete(l.revisions, block)
			delete(l.blocks, id)
			continue
		}
		b := &treev1.PendingRef{Tag: blockName(block)}
		inOrder := func(x, y kind) int { return strings.Compare(fmt.Sprint(x), fmt.Sprint(y)) } // equal refs, equal blocks
		for _, k := range slices.SortedFunc(maps.Keys(kinds), inOrder) {
			runs := k.runs(block, kinds[k])
			hash := sha256.Sum256(fmt.Append(nil, block, k, runs.GetRuns()))
			b.Index, b.IndexSum = append(b.Index, runs), b.IndexSum^binary.BigEndian.Uint64(hash[:])
		}
		l.blocks[id] = b
	}
	clear(l.stale)
	h.IndexSum = 0
	if l.byName.Len() <= env.Bound(e, indexAbove) {
		return nil
	}
	for _, b := range l.blocks {
		h.IndexSum ^= b.GetIndexSum()
	}
	return l.blocks
}

func blockName(block uint64) string { return strconv.FormatUint(block, 10) }

// isBlock reports whether a pending ref is a block of an index.
func isBlock(p *treev1.PendingRef) bool { return len(p.GetIndex()) > 0 }

// index has the blocks of one site that a table stores.
type index struct {
	sum    uint64
	blocks map[string]*treev1.PendingRef // by name
}

// updateIndex keeps the indexes up to date when the message of an entry is replaced; nil: it is removed.
func (t *Table) updateIndex(e *entry, next proto.Message) {
	was, _ := e.msg.(*treev1.PendingRef)
	now, _ := next.(*treev1.PendingRef)
	if !isBlock(was) && !isBlock(now) {
		return
	}
	x := t.indexes[e.name]
	if x == nil {
		x = &index{blocks: map[string]*treev1.PendingRef{}}
		t.indexes[e.name] = x
	}
	x.sum ^= was.GetIndexSum() ^ now.GetIndexSum()
	delete(x.blocks, was.GetTag())
	if isBlock(now) {
		x.blocks[now.GetTag()] = now
	}
	if len(x.blocks) == 0 {
		delete(t.indexes, e.name)
	}
}

// hasIndex reports whether the table has the whole index that belongs to the health of a site.
func (t *Table) hasIndex(h *treev1.SiteHealth) bool {
	x := t.indexes[h.GetSite()]
	return x != nil && x.sum == h.GetIndexSum()
}

// withIndex returns the health of a site for a reader that also reads the index. With the whole index, the
// list has no gaps. With a part of it, nothing follows from a list with gaps.
func (t *Table) withIndex(h *treev1.SiteHealth) *treev1.SiteHealth {
	whole := t.hasIndex(h)
	if h.GetIndexSum() == 0 || whole && !HasGaps(h) {
		return h
	}
	h = proto.CloneOf(h)
	switch {
	case whole:
		h.PendingFrom = 0
		h.UnlistedBelow = 0
	case HasGaps(h):
		h.PendingFrom = 1
		h.IndexSum = 0
	}
	return h
}

// HasGaps reports whether a ref may be pending at a site although its report lacks it.
func HasGaps(h *treev1.SiteHealth) bool { return h.GetPendingFrom() > 0 || h.GetUnlistedBelow() > 0 }

// siteIndex is the whole index of a site at one moment.
type siteIndex struct {
	health *treev1.SiteHealth
	blocks map[string]*treev1.PendingRef
}

// readIndex returns the index of a site; nil: the table does not have all of it.
func (t *Table) readIndex(site string) *siteIndex {
	e := t.sites[site]
	if !e.known() || !t.hasIndex(e.msg.(*treev1.SiteHealth)) {
		return nil
	}
	return &siteIndex{e.msg.(*treev1.SiteHealth), maps.Clone(t.indexes[site].blocks)}
}

// find returns the ref of a record if the index has it, else nil.
func (x *siteIndex) find(rec *catalogv1.Record) *treev1.PendingRef {
	revision := rec.GetRevision()
	for _, r := range x.blocks[blockName(revision/blockSize)].GetIndex() {
		if !inRuns(r.GetRuns(), revision%blockSize) {
			continue
		}
		p := kindIn(r).ref()
		p.Site = x.health.GetSite()
		p.Repository = rec.GetRepository()
		p.Tag = rec.GetTag()
		p.Revision = revision
		p.DigestUnknown = r.GetShowsOther()
		if r.GetShowsWanted() {
			p.Digest = catalog.ShownBy(rec, x.health.GetGroup())
		}
		return p
	}
	return nil
}

// inRuns reports whether runs include an offset from the start of their block.
func inRuns(runs []uint32, offset uint64) bool {
	end := uint64(0)
	for i, n := range runs {
		end += uint64(n)
		if offset < end {
			return i%2 == 1
		}
	}
	return false
}
