package health

import (
	"google.golang.org/protobuf/proto"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// This file gives a reader the changes of a table since its last read.

// Cursor is a reader's position in a table. The zero value has read nothing.
type Cursor struct {
	seq      uint64 // the sequence number up to which the reader has read
	startSeq uint64 // the table's sequence number when the reader began its full read
	started  bool   // whether the reader has read anything
}

// Diff returns the next update with the changes since cursor, and advances the cursor. It returns nil if
// nothing has changed. more reports that the changes did not fit, so that another update is ready.
//
// If the cursor has read nothing, or has missed removals that are no longer stored, the reader gets the whole
// table. The first of those updates is marked as full.
func (t *Table) Diff(cursor *Cursor) (update *treev1.HealthUpdate, more bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	// Before each read, balance decides which pending refs are withheld from the readers.
	update = &treev1.HealthUpdate{}
	hasMissedRemovals := t.prunedSeq > max(cursor.seq, cursor.startSeq)
	if !cursor.started || hasMissedRemovals {
		t.balance(t.seq)
		*cursor = Cursor{startSeq: t.seq, started: true}
		update.Full = true
	} else {
		t.balance(cursor.seq)
	}

	entries, more := t.nextEntries(cursor)
	if len(entries) == 0 && !update.Full {
		return nil, false
	}
	for _, e := range entries {
		t.appendTo(update, e)
	}
	if more {
		update.Sites = append(update.Sites, t.standInReports(entries)...)
	}
	return update, more
}

// nextEntries returns as many entries after the cursor as fit into one update, and advances the cursor. more
// reports that entries are left.
func (t *Table) nextEntries(cursor *Cursor) (entries []*entry, more bool) {
	size := 0
	t.bySeq.Ascend(&entry{seq: cursor.seq + 1}, func(e *entry) bool {
		if len(entries) == t.maxItems || size > maxUpdateBytes {
			more = true
			return false
		}
		cursor.seq = e.seq

		if e.isSentAsRemoval() && e.seq <= cursor.startSeq {
			return true // the reader began its full read after the removal, so it never had the entry
		}
		entries = append(entries, e)
		if e.msg != nil {
			size += proto.Size(e.msg)
		}
		return true
	})
	return entries, more
}

// isSentAsRemoval reports whether readers must drop the entry.
func (e *entry) isSentAsRemoval() bool { return e.removed || e.withheld }

// standInReports returns the additional reports of sites that an update needs if it ends between the removal of
// a site's refs and the site's own entry. entries are the entries of that update.
//
// A site's list may have "gaps", which leave out some pending refs. A removed ref may then still be pending, and
// only the site's entry tells the reader where the gaps begin. Until that entry arrives, the stand-in marks the
// whole list as a gap, from revision 1 on.
func (t *Table) standInReports(entries []*entry) (standIns []*treev1.SiteHealth) {
	awaitsSiteEntry := map[string]bool{}
	for _, e := range entries {
		switch {
		case e.kind == siteEntry:
			delete(awaitsSiteEntry, e.name)
		case e.isSentAsRemoval():
			awaitsSiteEntry[e.name] = true
		}
	}

	for site := range awaitsSiteEntry {
		e := t.sites[site]
		if !e.hasMessage() {
			continue
		}
		report := e.msg.(*treev1.SiteHealth)
		if HasGaps(t.asReported(report)) {
			standIns = append(standIns, withGapsFrom(t.maskIfCloned(report), 1))
		}
	}
	return standIns
}

// appendTo adds an entry to an update. A removed or withheld ref is sent as "settled", which makes the reader
// remove it. An update can't express the removal of a group, so that is left out.
func (t *Table) appendTo(update *treev1.HealthUpdate, e *entry) {
	switch e.kind {
	case groupEntry:
		if !e.removed {
			update.Groups = append(update.Groups, e.msg.(*treev1.GroupHealth))
		}
	case siteEntry:
		if e.removed {
			update.RemovedSites = append(update.RemovedSites, e.name)
		} else {
			update.Sites = append(update.Sites, t.asReported(e.msg.(*treev1.SiteHealth)))
		}
	case pendingEntry:
		if e.isSentAsRemoval() {
			repo, tag := splitRef(e.ref)
			update.Settled = append(update.Settled, &treev1.SettledRef{Site: e.name, Repository: repo, Tag: tag})
		} else {
			update.Pending = append(update.Pending, e.msg.(*treev1.PendingRef))
		}
	}
}
