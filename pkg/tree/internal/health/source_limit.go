package health

import (
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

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

	// The entry that is replaced makes room, if it counts for the same source.
	oldCount := 0
	oldSize := 0
	if replaced != nil && replaced.source != nil && replaced.source.usage == source.usage {
		oldCount = 1
		oldSize = replaced.size
	}

	if source.bytes > shortTextsFrom {
		msg = withShortTexts(msg)
	}
	growth := proto.Size(msg) + entryOverheadBytes - oldSize
	hasTooManyEntries := *source.counter(kind)-oldCount >= maxEntries
	hasTooManyBytes := growth > 0 && source.bytes+growth > maxBytes
	if hasTooManyEntries || hasTooManyBytes {
		source.warnOnce("excess", "it reports more than is stored: its lists are shortened")
		return nil, false
	}
	return msg, true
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
// that are only displayed.
func withShortTexts(m proto.Message) proto.Message {
	m = proto.Clone(m)

	// Trouble is the released name of a condition, and its field Mend says how to fix it. The fields that end
	// in Sentence repeat a text in a form that can be translated.
	var condition *treev1.Trouble
	texts := []*string{}
	switch m := m.(type) {
	case *treev1.PendingRef:
		condition = m.GetTrouble()
		texts = append(texts, &m.Reason)
		m.ReasonSentence = nil
	case *treev1.SiteHealth:
		condition = m.GetTrouble()
		texts = append(texts, &m.Reason, &m.WebhookRefusal)
		m.ReasonSentence = nil
		m.OtherTroubles = nil
		m.AllTroubles = false
		m.RegistryNames = nil
		m.Platforms = nil
		m.SharesRegistryWith = nil
		m.Down = nil
		if len(m.Faults) > 0 {
			m.Faults = m.Faults[:1]
			texts = append(texts, &m.Faults[0])
		}
	case *treev1.GroupHealth:
		texts = append(texts, &m.Reason)
		m.Parents = nil
		m.FallbackParents = nil
		m.Troubles = nil
	}

	if condition != nil {
		condition.Message = ""
		condition.Error = ""
		condition.SummarySentence = nil
		condition.MendSentence = nil
		texts = append(texts, &condition.Summary, &condition.Mend)
	}

	for _, text := range texts {
		*text = message.ShortenTo(*text, maxShortText)
	}
	return m
}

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

	if h.GetPendingFrom() == 0 && h.GetPendingTotal() <= storedCount {
		delete(s.droppedFrom, h.GetSite()) // all pending refs are listed again
		return h
	}
	return withGapsFrom(h, from)
}
