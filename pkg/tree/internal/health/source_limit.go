package health

import (
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// This file limits what a table stores for one source of reports, such as a child group. A source that uses much
// space gets its texts shortened. At the limit, further entries are dropped.

// maxShortText is the length in bytes to which withShortTexts shortens a text.
const maxShortText = 160

// fit limits what one source can store in the table, in entries and in bytes. It returns the message to store,
// with shortened texts if the source already uses much space. If there is no space, it returns false and
// raises a warning for the source.
//
// replaced is the entry that the message would replace, and may be nil.
func (t *Table) fit(
	source *Source, replaced *entry, kind entryKind, msg proto.Message,
) (toStore proto.Message, fits bool) {
	maxEntries, maxBytes := sourceLimits(kind)

	if source.bytes > shortTextsFrom {
		msg = withShortTexts(msg)
	}

	otherEntries := *source.counter(kind)
	growth := proto.Size(msg) + entryOverheadBytes
	if source.isChargedFor(replaced) {
		// The replaced entry makes room.
		otherEntries--
		growth -= replaced.size
	}

	hasTooManyEntries := otherEntries >= maxEntries
	hasTooManyBytes := growth > 0 && source.bytes+growth > maxBytes
	if hasTooManyEntries || hasTooManyBytes {
		source.warnOnce("excess", "it reports more than is stored: its lists are shortened")
		return nil, false
	}
	return msg, true
}

// isChargedFor reports whether an entry, which may be nil, counts towards the limits of the source. The entry
// may have come from an earlier stream of the same child group, since all those streams share one usage.
func (s *Source) isChargedFor(e *entry) bool {
	return e != nil && e.source != nil && e.source.usage == s.usage
}

// sourceLimits returns how many entries of a kind one source may have, and how many bytes all its entries may use
// after it has stored one of that kind.
func sourceLimits(kind entryKind) (maxEntries, maxBytes int) {
	if kind == pendingEntry {
		// Pending refs may fill only three quarters of the space, so that sites and groups still fit.
		return maxSourcePending, maxSourceBytes / 4 * 3
	}
	if kind == groupEntry {
		return maxSourceGroups, maxSourceBytes
	}
	return maxSourceSites, maxSourceBytes
}

// withShortTexts returns a smaller copy of a message. It shortens the texts for people, and drops the fields
// that are only displayed. Among those are the fields that end in Sentence, which repeat a text in a form that
// can be translated.
func withShortTexts(m proto.Message) proto.Message {
	m = proto.Clone(m)
	switch m := m.(type) {
	case *treev1.PendingRef:
		m.Reason = shortText(m.Reason)
		m.ReasonSentence = nil
		shrinkCondition(m.Trouble)
	case *treev1.SiteHealth:
		m.Reason = shortText(m.Reason)
		m.ReasonSentence = nil
		m.WebhookRefusal = shortText(m.WebhookRefusal)
		shrinkCondition(m.Trouble)
		m.OtherTroubles = nil
		m.AllTroubles = false
		m.RegistryNames = nil
		m.Platforms = nil
		m.SharesRegistryWith = nil
		m.Down = nil
		if len(m.Faults) > 0 {
			m.Faults = m.Faults[:1]
			m.Faults[0] = shortText(m.Faults[0])
		}
	case *treev1.GroupHealth:
		m.Reason = shortText(m.Reason)
		m.Parents = nil
		m.FallbackParents = nil
		m.Troubles = nil
	}
	return m
}

// shrinkCondition is the part of withShortTexts for a condition, which may be nil. Trouble is the released name
// of a condition, and its field Mend says how to fix it.
func shrinkCondition(condition *treev1.Trouble) {
	if condition == nil {
		return
	}
	condition.Summary = shortText(condition.Summary)
	condition.Mend = shortText(condition.Mend)
	condition.Message = ""
	condition.Error = ""
	condition.SummarySentence = nil
	condition.MendSentence = nil
}

func shortText(text string) string { return message.ShortenTo(text, maxShortText) }

// noteDropped records that a site's pending ref with that revision was not stored for lack of space. The
// site's list of pending refs then has a "gap": it is incomplete from the lowest dropped revision on.
func (s *Source) noteDropped(site string, revision uint64) {
	if s.droppedFrom == nil {
		s.droppedFrom = map[string]uint64{}
	}
	if from, ok := s.droppedFrom[site]; !ok || revision < from {
		s.droppedFrom[site] = max(revision, 1) // in a site's health, 0 would mean that there is no gap
	}
}

// withDroppedGaps returns a site's health from a source, marked with the gap that noteDropped has recorded. If
// the table has all pending refs of the site again, it forgets the gap.
func (t *Table) withDroppedGaps(s *Source, h *treev1.SiteHealth) *treev1.SiteHealth {
	from, ok := s.droppedFrom[h.GetSite()]
	if !ok {
		return h
	}

	storedCount := uint64(0)
	for _, e := range t.pending[h.GetSite()] {
		if !e.removed {
			storedCount++
		}
	}

	// PendingFrom is where the list that the source has sent has a gap of its own, or 0.
	hasAllRefs := h.GetPendingFrom() == 0 && h.GetPendingTotal() <= storedCount
	if hasAllRefs {
		delete(s.droppedFrom, h.GetSite())
		return h
	}
	return withGapsFrom(h, from)
}
