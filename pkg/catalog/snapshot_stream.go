package catalog

import (
	"bufio"
	"crypto/sha256"
	"fmt"
	"hash"
	"io"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file writes a snapshot to a stream, and snapshot_read.go reads it back. The stream is a sequence of
// items: a header with the single values of the state, one item for each record, rollout and so on, and a
// trailer with a checksum.

const (
	// formatWithoutLevel is the format of version 0.1.0. That version would ignore a feature level. So a
	// snapshot above feature.FirstRelease is written in formatWithLevel, which that version refuses to read.
	formatWithoutLevel = 1
	formatWithLevel    = 2

	// MaxItem is the maximum size of one item of a snapshot, in bytes.
	MaxItem = 16 << 20
	// maxLengthBytes is the maximum size of the varint that precedes an item. It is enough for any length up to
	// MaxItem.
	maxLengthBytes = 5
	// seenRefsPerItem is the maximum number of refs in one ResyncSeen item.
	seenRefsPerItem = 1000
	// streamBufferSize is the size of the buffer for writing or reading a snapshot.
	streamBufferSize = 64 << 10
)

// WriteTo writes the snapshot as SnapshotItem messages, each preceded by its length as a varint. Equal states
// give equal bytes.
func (s *Snapshot) WriteTo(w io.Writer) (int64, error) {
	out := &itemWriter{writer: bufio.NewWriterSize(w, streamBufferSize), sum: sha256.New()}
	s.forEachItem(out.put)
	out.put(&catalogv1.SnapshotItem{Kind: &catalogv1.SnapshotItem_Trailer{
		Trailer: &catalogv1.SnapshotTrailer{Items: out.items, Sha256: out.sum.Sum(nil)},
	}})

	if out.err == nil {
		out.err = out.writer.Flush()
	}
	if out.err != nil {
		return out.written, fmt.Errorf("writing a catalog snapshot: %w", out.err)
	}
	return out.written, nil
}

// header returns the header of the snapshot's stream.
func (s *Snapshot) header() *catalogv1.SnapshotHeader {
	header := &catalogv1.SnapshotHeader{
		Format:       formatWithoutLevel,
		Position:     s.position,
		Ancestors:    s.ancestors,
		Settings:     s.settings,
		Resync:       s.resyncID,
		Founded:      s.isHeadquarters,
		Demand:       s.demand,
		Pruned:       s.prunedThrough,
		Accepted:     s.acceptedEpoch,
		Replacing:    s.replacingEpoch,
		Restoring:    s.restoreID,
		Policies:     s.policies,
		Freeze:       s.freeze,
		FreezesAbove: s.freezesAbove,
		Level:        s.groupLevel,
		Progress:     s.progress,
		Served:       s.served,
		Access:       s.access,
		Tokens:       s.tokens,
		Plans:        s.plans,
		Archived:     lastArchived(s.archived, maxSavedArchiveBytes),
		Released:     s.released,
		Undone:       s.undone,
		RateOverride: s.rateOverride,
		Partial:      s.partial,
		WasComplete:  s.wasComplete,
		Difference:   s.resyncIsDifference,
		PrunedEarly:  s.prunedEarly,
		Recovery:     s.recovery,
	}

	if s.groupLevel > feature.FirstRelease {
		header.Format = formatWithLevel
	}
	if s.groupLevel >= feature.RolloutArchive {
		// Earlier levels keep the latest archived rollouts in the header. From this level on, each archived
		// rollout is an item of its own.
		header.Archived = nil
	}
	if !s.clock.IsZero() {
		header.Clock = timestamppb.New(s.clock)
	}
	return header
}

// forEachItem calls put for each item of the snapshot except the trailer. put must not keep an item, since it may be
// modified after the call.
func (s *Snapshot) forEachItem(put func(*catalogv1.SnapshotItem)) {
	put(&catalogv1.SnapshotItem{Kind: &catalogv1.SnapshotItem_Header{Header: s.header()}})
	for _, m := range s.members {
		put(&catalogv1.SnapshotItem{Kind: &catalogv1.SnapshotItem_Member{Member: m}})
	}
	for g := range s.Groups() {
		put(&catalogv1.SnapshotItem{Kind: &catalogv1.SnapshotItem_Group{Group: g}})
	}
	s.putResyncSeen(put)

	for c := range s.AllConflicts() {
		put(&catalogv1.SnapshotItem{Kind: &catalogv1.SnapshotItem_Conflict{Conflict: c}})
	}
	for d := range s.AllDeletions() {
		put(&catalogv1.SnapshotItem{Kind: &catalogv1.SnapshotItem_Deletion{Deletion: d}})
	}

	s.rollouts.Scan(func(r *catalogv1.Rollout) bool {
		put(&catalogv1.SnapshotItem{Kind: &catalogv1.SnapshotItem_Rollout{Rollout: r}})
		return true
	})
	if s.groupLevel >= feature.RolloutArchive {
		for _, a := range s.archived {
			put(&catalogv1.SnapshotItem{Kind: &catalogv1.SnapshotItem_Archived{Archived: a}})
		}
	}

	for _, f := range s.freezesBelow {
		put(&catalogv1.SnapshotItem{Kind: &catalogv1.SnapshotItem_FreezeBelow{FreezeBelow: f}})
	}
	for _, t := range s.frozenTags.Items() {
		put(&catalogv1.SnapshotItem{Kind: &catalogv1.SnapshotItem_FrozenTag{FrozenTag: t}})
	}

	for _, t := range s.reporterTokens {
		put(&catalogv1.SnapshotItem{Kind: &catalogv1.SnapshotItem_ReporterToken{ReporterToken: t}})
	}
	for _, c := range s.clusters {
		put(&catalogv1.SnapshotItem{Kind: &catalogv1.SnapshotItem_Cluster{Cluster: c}})
	}
	for _, a := range s.admissions.Items() {
		put(&catalogv1.SnapshotItem{Kind: &catalogv1.SnapshotItem_Admission{Admission: a}})
	}
	for _, e := range s.Episodes() {
		put(&catalogv1.SnapshotItem{Kind: &catalogv1.SnapshotItem_Episode{Episode: e}})
	}

	// The records must follow the rollouts, from which a reader restores their traces: see trace.go.
	for rec := range s.Records() {
		put(&catalogv1.SnapshotItem{Kind: &catalogv1.SnapshotItem_Record{Record: s.withoutTraces(rec)}})
	}
}

// putResyncSeen calls put for batches of the refs that the current resync has sent. A resync is a series of
// messages in which the parent sends the records that this group lacks.
func (s *Snapshot) putResyncSeen(put func(*catalogv1.SnapshotItem)) {
	batch := &catalogv1.ResyncSeen{}
	item := &catalogv1.SnapshotItem{Kind: &catalogv1.SnapshotItem_ResyncSeen{ResyncSeen: batch}}
	s.resyncSeen.Scan(func(ref Ref) bool {
		batch.Refs = append(batch.Refs, ref.String())
		if len(batch.Refs) == seenRefsPerItem {
			put(item)
			batch.Refs = batch.Refs[:0]
		}
		return true
	})
	if len(batch.Refs) > 0 {
		put(item)
	}
}

// itemWriter writes items, each preceded by its length, and computes their checksum.
type itemWriter struct {
	writer *bufio.Writer
	sum    hash.Hash
	// buf is reused to encode each item.
	buf []byte

	// items and written are the numbers of items and of bytes that were written.
	items   uint64
	written int64
	// err is the first error. After it, put does nothing.
	err error
}

func (w *itemWriter) put(item *catalogv1.SnapshotItem) {
	if w.err != nil {
		return
	}

	opts := proto.MarshalOptions{Deterministic: true}
	size := opts.Size(item)
	if size > MaxItem {
		w.err = fmt.Errorf("item %d has %d bytes, at most %d can be restored", w.items+1, size, MaxItem)
		return
	}

	w.buf = protowire.AppendVarint(w.buf[:0], uint64(size))
	w.buf, w.err = opts.MarshalAppend(w.buf, item)
	if w.err != nil {
		return
	}

	w.sum.Write(w.buf)
	w.items++
	n, err := w.writer.Write(w.buf)
	w.written += int64(n)
	w.err = err
}
