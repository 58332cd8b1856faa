package health

import (
	"math"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A group's report to its parent is bounded, however many sites are below it. When a table has too many
// pending refs, it withholds some from its readers: at the sites with the longest lists, those with the
// highest revisions. The table keeps them, and reports them again when there is space. pending_total of a site
// counts all its pending refs; pending_from is the revision from which its list may have gaps. The site's index
// is never withheld, so only details are lost.

const (
	// maxReported is the maximum number of pending refs in reports to the parent. A parent that runs the
	// first release drops a child that reports more than maxSourcePending.
	maxReported = 190_000
	// targetReported is how many remain when some are withheld. It is lower, so that this happens rarely.
	targetReported = 170_000
)

// budget bounds the pending refs that a table shows to its readers.
type budget struct {
	limit, target      int
	listed             int // pending refs that readers get
	listedAfterBalance int // listed, listedAfterBalance the last balance
	withheld           map[string]*withheldRefs
}

// withheldRefs describes the refs of one site that readers don't get. There is at least one.
type withheldRefs struct {
	from  uint64 // the lowest revision at which there may be one
	count int
}

func newBudget() budget {
	return budget{limit: maxReported, target: targetReported, withheld: map[string]*withheldRefs{}}
}

// hasSpace reports whether enough withheld refs fit again to make a balance worthwhile.
func (b *budget) hasSpace() bool {
	all := b.listed
	for _, w := range b.withheld {
		all += w.count
	}
	return all > b.listed && (all <= b.target || b.listed < b.listedAfterBalance-b.listedAfterBalance/4)
}

// countPending counts a pending ref that was added or changed, and reports whether readers get it.
func (t *Table) countPending(e *entry, isNew bool) bool {
	switch {
	case isNew:
	case !e.withheld:
		return true
	case e.revision() >= t.budget.withheld[e.name].from:
		return false
	default:
		e.withheld = false
		t.countReleased(e.name)
	}
	t.budget.listed++
	return true
}

// countRemoved counts a pending ref that is removed.
func (t *Table) countRemoved(e *entry) {
	if !e.withheld {
		t.budget.listed--
		return
	}
	e.withheld = false
	t.countReleased(e.name)
}

// countReleased removes one ref from the count of withheld refs. After the last one, the site's list is complete,
// and the site's entry is sent again to report it.
func (t *Table) countReleased(site string) {
	w := t.budget.withheld[site]
	w.count--
	if w.count > 0 {
		return
	}
	delete(t.budget.withheld, site)
	if e := t.sites[site]; e.hasMessage() {
		t.bump(e)
	}
}

// balance withholds refs when there are too many, and reports some again when there is space. The reader has
// read up to sequence number seen. Entries that it has not read yet are moved after the removals, so that it
// never has much more than the budget.
func (t *Table) balance(readSeq uint64) {
	b := &t.budget
	if b.listed <= b.limit && !b.hasSpace() {
		return
	}
	revisionsBySite := map[string][]uint64{} // revisions of pending refs, by site
	var lengths []int
	for site, refs := range t.pending {
		var revisions []uint64
		for _, e := range refs {
			if !e.removed {
				revisions = append(revisions, e.revision())
			}
		}
		if len(revisions) > 0 {
			revisionsBySite[site] = revisions
			lengths = append(lengths, len(revisions))
		}
	}
	var toResend []*entry // entries that the reader has not read yet
	t.bySeq.Ascend(&entry{seq: readSeq + 1}, func(e *entry) bool {
		if e.kind == pendingEntry && !e.removed && !e.withheld {
			toResend = append(toResend, e)
		}
		return true
	})
	perSite := fairShare(lengths, b.target)
	var changedSites []string
	for site, revisions := range revisionsBySite {
		from := uint64(math.MaxUint64)
		if len(revisions) > perSite {
			slices.Sort(revisions)
			from = max(revisions[perSite], 1) // 0 would mean that the list is complete
		}
		released, changed := t.withhold(site, from)
		toResend = append(toResend, released...)
		if changed {
			changedSites = append(changedSites, site)
		}
	}
	for _, e := range toResend {
		if !e.withheld {
			t.bump(e)
			changedSites = append(changedSites, e.name)
		}
	}
	slices.Sort(changedSites)
	for _, site := range slices.Compact(changedSites) { // see the invariant of Table
		if e := t.sites[site]; e.hasMessage() {
			t.bump(e)
		}
	}
	b.listedAfterBalance = b.listed
}

// withhold withholds the refs of a site from a revision on. It returns those that readers must get again, and
// reports whether anything changed.
func (t *Table) withhold(site string, from uint64) (released []*entry, changed bool) {
	previous := t.budget.withheld[site]
	count := 0
	for _, e := range t.pending[site] {
		if e.removed {
			continue
		}
		hide := e.revision() >= from
		if hide {
			count++
		}
		switch {
		case hide && !e.withheld:
			t.budget.listed--
			t.bump(e)
			changed = true
		case !hide && e.withheld:
			t.budget.listed++
			released = append(released, e)
		}
		e.withheld = hide
	}
	delete(t.budget.withheld, site)
	if count > 0 {
		t.budget.withheld[site] = &withheldRefs{from, count}
	}
	return released, changed || previous != nil && previous.from != from
}

// fairShare returns how many entries each list may keep, so that at most total are kept and only the longest
// lists are shortened.
func fairShare(lengths []int, total int) int {
	slices.Sort(lengths)
	for i, n := range lengths {
		share := total / (len(lengths) - i)
		if n > share {
			return share
		}
		total -= n
	}
	return math.MaxInt
}

func (e *entry) revision() uint64 { return e.msg.(*treev1.PendingRef).GetRevision() }

// asReported returns a site's health as readers get it.
func (t *Table) asReported(h *treev1.SiteHealth) *treev1.SiteHealth {
	h = t.maskIfCloned(h)
	if w := t.budget.withheld[h.GetSite()]; w != nil {
		return withGapsFrom(h, w.from)
	}
	return h
}

// withGapsFrom returns a site's health with a list of pending refs that is complete only below a revision.
func withGapsFrom(h *treev1.SiteHealth, from uint64) *treev1.SiteHealth {
	if h.GetPendingFrom() > 0 && h.GetPendingFrom() <= from {
		return h
	}
	h = proto.CloneOf(h)
	h.PendingFrom = from
	return h
}

// What one child can store is bounded, in entries and in bytes, whatever it sends. When it has much, its texts
// are stored in short. When it has too much, pending refs are left out, and pending_from of their sites shows it.

// maxShortText is the maximum length of a text that is stored in short.
const maxShortText = 160

// fit returns a message as it can be stored in an entry for a source, or false if there is no space.
func (t *Table) fit(source *Source, e *entry, kind entryKind, msg proto.Message) (proto.Message, bool) {
	maxEntries := maxSourceSites
	maxBytes := maxSourceBytes
	switch kind {
	case pendingEntry:
		maxEntries = maxSourcePending
		maxBytes = maxSourceBytes / 4 * 3 // sites and groups matter more
	case groupEntry:
		maxEntries = maxSourceGroups
	case siteEntry:
	}
	oldCount, oldSize := 0, 0
	if e != nil && e.source != nil && e.source.usage == source.usage {
		oldCount = 1
		oldSize = e.size
	}
	if source.bytes > shortTextsFrom {
		msg = withShortTexts(msg)
	}
	growth := proto.Size(msg) + entryOverheadBytes - oldSize
	if *source.counter(kind)-oldCount >= maxEntries || growth > 0 && source.bytes+growth > maxBytes {
		source.warnOnce("excess", "it reports more than is stored: its lists are shortened")
		return nil, false
	}
	return msg, true
}

// withShortTexts returns a message whose texts for people are short.
func withShortTexts(m proto.Message) proto.Message {
	m = proto.Clone(m)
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
		m.Down = nil // only displayed
		if len(m.Faults) > 0 {
			m.Faults = m.Faults[:1]
			texts = append(texts, &m.Faults[0])
		}
	case *treev1.GroupHealth:
		texts = append(texts, &m.Reason)
		m.Parents = nil
		m.FallbackParents = nil
		m.Troubles = nil // likewise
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

// noteDropped records that a pending ref of a site was not stored.
func (s *Source) noteDropped(site string, revision uint64) {
	if s.droppedFrom == nil {
		s.droppedFrom = map[string]uint64{}
	}
	if from, ok := s.droppedFrom[site]; !ok || revision < from {
		s.droppedFrom[site] = max(revision, 1)
	}
}

// withDroppedGaps returns a site's health from a source, marked with the gaps that noteDropped recorded.
func (t *Table) withDroppedGaps(s *Source, h *treev1.SiteHealth) *treev1.SiteHealth {
	from, ok := s.droppedFrom[h.GetSite()]
	if !ok {
		return h
	}
	listed := uint64(0)
	for _, e := range t.pending[h.GetSite()] {
		if !e.removed {
			listed++
		}
	}
	if h.GetPendingFrom() == 0 && h.GetPendingTotal() <= listed {
		delete(s.droppedFrom, h.GetSite()) // all pending refs are listed again
		return h
	}
	return withGapsFrom(h, from)
}
