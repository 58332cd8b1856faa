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

// A site with many pending refs lists only some of them, so its list has "gaps". It then also reports an
// index, which has the state of each pending ref, but no details. The site makes the index (Ledger.makeIndex),
// and the tables of the leaders above it store and read it.
//
// A revision belongs to exactly one record, and every leader above the site has that record. So the index
// identifies refs by their revisions, with run-length encoding. A ref costs about two bytes, and refs with
// consecutive revisions cost nothing more.
//
// The index is split into blocks of revisions, and only a block that has changed is sent again. Within a
// block, the refs are grouped by "kind": refs with the same state, cause and flags share one list of runs.
//
// A block is sent as a PendingRef without a repository, so that groups that run older versions forward it like
// any ref. Its revision is 0, because a group that must shorten its report leaves out the highest revisions
// first. The site's health has the XOR of the checksums of all blocks (IndexSum). A reader compares that sum to
// verify that no block is missing.

const (
	// indexThreshold is the number of pending refs above which a site reports an index. Shorter lists arrive
	// complete, unless a child has more than 1,700 sites below it: see targetReported.
	indexThreshold = 100
	// blockSize is the number of revisions in a block.
	blockSize = 1024
)

// Catalog looks up the records to which revisions belong. A *catalog.Snapshot implements it.
type Catalog interface {
	Get(catalog.Ref) (*catalogv1.Record, bool)
	Since(revision uint64) iter.Seq[*catalogv1.Record]
}

// refKind is the part of a pending ref's state that the index stores. The fields are as in treev1.PendingRuns,
// where "serves" is called "shows". The checksum of a block depends on their order.
type refKind struct {
	state, cause, exactCause string
	// pushed: the tag was changed at the site during a rollout. referrers: only new referrers of the image are
	// unpublished. unread: the registry of headquarters does not let its agent read the ref.
	pushed, referrers, unread bool
	// servesWanted means that the tag points to the image that the site should have, and servesOther that it
	// points to another image. If neither is set, the tag is missing.
	servesWanted, servesOther bool
}

// kindOf returns the kind of a pending ref at a site of group. rec is the ref's record, and may be nil.
func kindOf(r *treev1.PendingRef, rec *catalogv1.Record, group string) refKind {
	hasTag := r.GetDigest() != ""
	// ShownBy returns the digest that the group should serve.
	isWanted := hasTag && rec != nil && r.GetDigest() == catalog.ShownBy(rec, group)
	return refKind{
		state:        message.Sanitize(r.GetState()),
		cause:        message.Sanitize(r.GetTrouble().GetCause()),
		exactCause:   message.Sanitize(r.GetTrouble().GetExactCause()),
		pushed:       r.GetPushed(),
		referrers:    r.GetReferrers(),
		unread:       r.GetUnread(),
		servesWanted: isWanted,
		servesOther:  hasTag && !isWanted,
	}
}

// kindOfRuns returns the kind of the refs in r.
func kindOfRuns(r *treev1.PendingRuns) refKind {
	return refKind{
		state:        r.GetState(),
		cause:        r.GetCause(),
		exactCause:   r.GetExactCause(),
		pushed:       r.GetPushed(),
		referrers:    r.GetReferrers(),
		unread:       r.GetUnread(),
		servesWanted: r.GetShowsWanted(),
		servesOther:  r.GetShowsOther(),
	}
}

// encodeRuns returns the message for the refs of this kind in one block. revisions must be sorted, and may
// have duplicates.
//
// The runs are pairs of counts: revisions to skip, and revisions to include. For example, the offsets 3, 4, 5
// and 9 from the start of the block are encoded as 3, 3, 3, 1: skip 0-2, include 3-5, skip 6-8, include 9.
func (k refKind) encodeRuns(block uint64, revisions []uint64) *treev1.PendingRuns {
	r := &treev1.PendingRuns{
		State:       k.state,
		Cause:       k.cause,
		ExactCause:  k.exactCause,
		Pushed:      k.pushed,
		Referrers:   k.referrers,
		Unread:      k.unread,
		ShowsWanted: k.servesWanted,
		ShowsOther:  k.servesOther,
	}

	next := block * blockSize // the first revision that the runs do not cover yet
	for _, revision := range slices.Compact(slices.Clone(revisions)) {
		continuesRun := len(r.Runs) > 0 && revision == next
		if continuesRun {
			r.Runs[len(r.Runs)-1]++
		} else {
			skipped := uint32(revision - next) //nolint:gosec // less than blockSize
			r.Runs = append(r.Runs, skipped, 1)
		}
		next = revision + 1
	}
	return r
}

// briefRef returns a pending ref of this kind, without a name and without details.
func (k refKind) briefRef() *treev1.PendingRef {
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

// makeIndex returns the blocks of this site's index, and sets report.IndexSum. The keys have the form
// "repository:tag", like those of pending refs: block 3 has the key ":3". It returns nil if the site has too
// few pending refs to need an index.
func (l *Ledger) makeIndex(report *treev1.SiteHealth, environment *env.Env) map[string]*treev1.PendingRef {
	l.encodeStaleBlocks()

	report.IndexSum = 0
	if l.byName.Len() <= env.Bound(environment, indexThreshold) {
		return nil
	}
	for _, blockMsg := range l.blocks {
		report.IndexSum ^= blockMsg.GetIndexSum()
	}
	return l.blocks
}

// encodeStaleBlocks encodes the blocks again whose revisions have changed, and drops those that are now empty.
func (l *Ledger) encodeStaleBlocks() {
	for block := range l.staleBlocks {
		key := ":" + blockName(block)
		revisionsByKind := l.revisions[block]
		if len(revisionsByKind) == 0 {
			delete(l.revisions, block)
			delete(l.blocks, key)
			continue
		}
		l.blocks[key] = encodeBlock(block, revisionsByKind)
	}
	clear(l.staleBlocks)
}

// encodeBlock returns the message for one block, with its checksum.
func encodeBlock(block uint64, revisionsByKind map[refKind][]uint64) *treev1.PendingRef {
	// The kinds are sorted, so that equal refs always result in an equal block. Any fixed order would do.
	byText := func(x, y refKind) int { return strings.Compare(fmt.Sprint(x), fmt.Sprint(y)) }
	kinds := slices.SortedFunc(maps.Keys(revisionsByKind), byText)

	blockMsg := &treev1.PendingRef{Tag: blockName(block)}
	for _, kind := range kinds {
		runs := kind.encodeRuns(block, revisionsByKind[kind])
		hash := sha256.Sum256(fmt.Append(nil, block, kind, runs.GetRuns()))
		blockMsg.Index = append(blockMsg.Index, runs)
		blockMsg.IndexSum ^= binary.BigEndian.Uint64(hash[:])
	}
	return blockMsg
}

// blockName returns the name of a block, which its message has in the place of a tag.
func blockName(block uint64) string { return strconv.FormatUint(block, 10) }

// isBlock reports whether a pending ref is a block of an index.
func isBlock(p *treev1.PendingRef) bool { return len(p.GetIndex()) > 0 }

// storedIndex has the blocks of one site's index that a table has received.
type storedIndex struct {
	sum    uint64                        // XOR of the checksums of the blocks
	blocks map[string]*treev1.PendingRef // by blockName
}

// updateIndex updates t.indexes before the message of an entry is replaced with next. next is nil if the entry
// is being removed. It does nothing unless the old or the new message is a block.
func (t *Table) updateIndex(e *entry, next proto.Message) {
	oldRef, _ := e.msg.(*treev1.PendingRef)
	newRef, _ := next.(*treev1.PendingRef)
	if !isBlock(oldRef) && !isBlock(newRef) {
		return
	}

	index := t.indexes[e.name]
	if index == nil {
		index = &storedIndex{blocks: map[string]*treev1.PendingRef{}}
		t.indexes[e.name] = index
	}

	// XOR removes the old checksum from the sum, and adds the new one.
	index.sum ^= oldRef.GetIndexSum() ^ newRef.GetIndexSum()
	delete(index.blocks, oldRef.GetTag())
	if isBlock(newRef) {
		index.blocks[newRef.GetTag()] = newRef
	}
	if len(index.blocks) == 0 {
		delete(t.indexes, e.name)
	}
}

// hasWholeIndex reports whether the table has exactly the blocks that belong to a site's health.
func (t *Table) hasWholeIndex(h *treev1.SiteHealth) bool {
	x := t.indexes[h.GetSite()]
	return x != nil && x.sum == h.GetIndexSum()
}

// withIndex returns the health of a site for a reader that also consults the index. The result differs from h
// only if the site has an index and its list has gaps.
func (t *Table) withIndex(h *treev1.SiteHealth) *treev1.SiteHealth {
	hasIndex := h.GetIndexSum() != 0
	if !hasIndex || !HasGaps(h) {
		return h
	}

	h = proto.CloneOf(h)
	if t.hasWholeIndex(h) {
		// The index fills both kinds of gap.
		h.PendingFrom = 0
		h.UnlistedBelow = 0
		return h
	}

	// The table's blocks do not match the report. So refs may be missing everywhere, from revision 1 on, and there
	// is no index to consult.
	h.PendingFrom = 1
	h.IndexSum = 0
	return h
}

// HasGaps reports whether a site's list may leave out some pending refs. There are two kinds of gap, and the
// value 0 means that the list has no gap of that kind:
//
//   - From the revision PendingFrom on, any ref may be missing.
//   - Below the revision UnlistedBelow, refs that need no work may be missing.
func HasGaps(h *treev1.SiteHealth) bool { return h.GetPendingFrom() > 0 || h.GetUnlistedBelow() > 0 }

// indexSnapshot is a copy of the whole index of a site, with the health to which it belongs. It can be read
// without the table's lock.
type indexSnapshot struct {
	health *treev1.SiteHealth
	blocks map[string]*treev1.PendingRef
}

// readIndex returns a snapshot of a site's index. It returns nil if the table does not have all of it. The
// caller must hold t.mu.
func (t *Table) readIndex(site string) *indexSnapshot {
	e := t.sites[site]
	if !e.hasMessage() {
		return nil
	}

	h := e.msg.(*treev1.SiteHealth)
	if !t.hasWholeIndex(h) {
		return nil
	}
	return &indexSnapshot{health: h, blocks: maps.Clone(t.indexes[site].blocks)}
}

// find returns the pending ref of a record, without details. It returns nil if the index does not have the
// record's revision.
func (x *indexSnapshot) find(rec *catalogv1.Record) *treev1.PendingRef {
	revision := rec.GetRevision()
	for _, r := range x.blocks[blockName(revision/blockSize)].GetIndex() {
		if !inRuns(r.GetRuns(), revision%blockSize) {
			continue
		}

		p := kindOfRuns(r).briefRef()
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

// inRuns reports whether runs include the revision at an offset from the start of their block. See encodeRuns
// for the encoding.
func inRuns(runs []uint32, offset uint64) bool {
	end := uint64(0)
	for i, n := range runs {
		end += uint64(n)
		if offset < end {
			return i%2 == 1 // runs at even positions are skipped, and those at odd positions are included
		}
	}
	return false
}
