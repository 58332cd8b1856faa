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
	limit, target int
	listed        int // pending refs that readers get
	after         int // listed, after the last balance
	withheld      map[string]*withheld
}

// withheld describes the refs of one site that readers don't get. There is at least one.
type withheld struct {
	from uint64 // the lowest revision at which there may be one
	n    int
}

func newBudget() budget {
	return budget{limit: maxReported, target: targetReported, withheld: map[string]*withheld{}}
}

// hasSpace reports whether enough withheld refs fit again to make a balance worthwhile.
func (b *budget) hasSpace() bool {
	all := b.listed
	for _, w := range b.withheld {
		all += w.n
	}
	return all > b.listed && (all <= b.target || b.listed < b.after-b.after/4)
}

// showPending counts a pending ref that was added or changed, and reports whether readers get it.
func (t *Table) showPending(e *entry, added bool) bool {
	switch {
	case added:
	case !e.withheld:
		return true
	case e.revision() >= t.budget.withheld[e.name].from:
		return false
	default:
		e.withheld = false
		t.release(e.name)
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
	t.release(e.name)
}

// release removes one ref from the count of withheld refs. After the last one, the site's list is complete,
// and the site's entry is sent again to report it.
func (t *Table) release(site string) {
	w := t.budget.withheld[site]
	w.n--
	if w.n > 0 {
		return
	}
	delete(t.budget.withheld, site)
	if e := t.sites[site]; e.known() {
		t.bump(e)
	}
}

// balance withholds refs when there are too many, and reports some again when there is space. The reader has
// read up to sequence number seen. Entries that it has not read yet are moved after the removals, so that it
// never has much more than the budget.
func (t *Table) balance(seen uint64) {
	b := &t.budget
	if b.listed <= b.limit && !b.hasSpace() {
		return
	}
	lists := map[string][]uint64{} // revisions of pending refs, by site
	var lengths []int
	for site, refs := range t.pending {
		var revisions []uint64
		for _, e := range refs {
			if !e.gone {
				revisions = append(revisions, e.revision())
			}
		}
		if len(revisions) > 0 {
			lists[site] = revisions
			lengths = append(lengths, len(revisions))
		}
	}
	var added []*entry // entries that the reader has not read yet
	t.order.Ascend(&entry{seq: seen + 1}, func(e *entry) bool {
		if e.kind == pendingEntry && !e.gone && !e.withheld {
			added = append(added, e)
		}
		return true
	})
	perSite := fairShare(lengths, b.target)
	var sites []string
	for site, revisions := range lists {
		from := uint64(math.MaxUint64)
		if len(revisions) > perSite {
			slices.Sort(revisions)
			from = max(revisions[perSite], 1) // 0 would mean that the list is complete
		}
		listed, changed := t.withhold(site, from)
		added = append(added, listed...)
		if changed {
			sites = append(sites, site)
		}
	}
	for _, e := range added {
		if !e.withheld {
			t.bump(e)
			sites = append(sites, e.name)
		}
	}
	slices.Sort(sites)
	for _, site := range slices.Compact(sites) { // see the invariant of Table
		if e := t.sites[site]; e.known() {
			t.bump(e)
		}
	}
	b.after = b.listed
}

// withhold withholds the refs of a site from a revision on. It returns those that readers must get again, and
// reports whether anything changed.
func (t *Table) withhold(site string, from uint64) (listed []*entry, changed bool) {
	was := t.budget.withheld[site]
	n := 0
	for _, e := range t.pending[site] {
		if e.gone {
			continue
		}
		hide := e.revision() >= from
		if hide {
			n++
		}
		switch {
		case hide && !e.withheld:
			t.budget.listed--
			t.bump(e)
			changed = true
		case !hide && e.withheld:
			t.budget.listed++
			listed = append(listed, e)
		}
		e.withheld = hide
	}
	delete(t.budget.withheld, site)
	if n > 0 {
		t.budget.withheld[site] = &withheld{from, n}
	}
	return listed, changed || was != nil && was.from != from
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

// reported returns a site's health as readers get it.
func (t *Table) reported(h *treev1.SiteHealth) *treev1.SiteHealth {
	h = t.unlessCloned(h)
	if w := t.budget.withheld[h.GetSite()]; w != nil {
		return listedBelow(h, w.from)
	}
	return h
}

// listedBelow returns a site's health with a list of pending refs that is complete only below a revision.
func listedBelow(h *treev1.SiteHealth, from uint64) *treev1.SiteHealth {
	if h.GetPendingFrom() > 0 && h.GetPendingFrom() <= from {
		return h
	}
	h = proto.CloneOf(h)
	h.PendingFrom = from
	return h
}

// What one child can store is bounded, in entries and in bytes, whatever it sends. When it has much, its texts
// are stored in short. When it has too much, pending refs are left out, and pending_from of their sites shows it.

// maxShort is the maximum length of a text that is stored in short.
const maxShort = 160

// fit returns a message as it can be stored in an entry for a source, or false if there is no space.
func (t *Table) fit(s *Source, e *entry, kind entryKind, m proto.Message) (proto.Message, bool) {
	maxEntries := maxSourceSites
	bytes := maxSourceBytes
	switch kind {
	case pendingEntry:
		maxEntries = maxSourcePending
		bytes = maxSourceBytes / 4 * 3 // sites and groups matter more
	case groupEntry:
		maxEntries = maxSourceGroups
	case siteEntry:
	}
	counted, size := 0, 0
	if e != nil && e.via != nil && e.via.usage == s.usage {
		counted = 1
		size = e.size
	}
	if s.bytes > shortTextsFrom {
		m = withShortTexts(m)
	}
	grows := proto.Size(m) + entryBytes - size
	if *s.count(kind)-counted >= maxEntries || grows > 0 && s.bytes+grows > bytes {
		s.note("excess", "it reports more than is stored: its lists are shortened")
		return nil, false
	}
	return m, true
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
		*text = message.ShortenTo(*text, maxShort)
	}
	return m
}

// leaveOut records that a pending ref of a site was not stored.
func (s *Source) leaveOut(site string, revision uint64) {
	if s.leftOut == nil {
		s.leftOut = map[string]uint64{}
	}
	if from, ok := s.leftOut[site]; !ok || revision < from {
		s.leftOut[site] = max(revision, 1)
	}
}

// withGaps returns a site's health from a source, marked with the gaps that leaveOut recorded.
func (t *Table) withGaps(s *Source, h *treev1.SiteHealth) *treev1.SiteHealth {
	from, ok := s.leftOut[h.GetSite()]
	if !ok {
		return h
	}
	listed := uint64(0)
	for _, e := range t.pending[h.GetSite()] {
		if !e.gone {
			listed++
		}
	}
	if h.GetPendingFrom() == 0 && h.GetPendingTotal() <= listed {
		delete(s.leftOut, h.GetSite()) // all pending refs are listed again
		return h
	}
	return listedBelow(h, from)
}
