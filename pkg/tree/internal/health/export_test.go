package health

import (
	"cmp"
	"iter"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Fixture is a table with one source and one reader.
type Fixture struct {
	t *Table
	s *Source
	c Cursor

	Records Records
}

// Records is a catalog.
type Records map[catalog.Ref]*catalogv1.Record

func (r Records) Get(ref catalog.Ref) (*catalogv1.Record, bool) { return r[ref], r[ref] != nil }

func (r Records) Since(revision uint64) iter.Seq[*catalogv1.Record] {
	all := slices.SortedFunc(maps.Values(r),
		func(x, y *catalogv1.Record) int { return cmp.Compare(x.Revision, y.Revision) })
	return slices.Values(slices.DeleteFunc(all, func(x *catalogv1.Record) bool { return x.Revision <= revision }))
}

// Indexed returns the refs in the index of a site.
func (t *Fixture) Indexed(site string, limit int) []catalog.Ref {
	return t.t.IndexedRefs(site, t.Records, limit)
}

// NewFixture returns a table whose source may report on a group, or on one site of it.
func NewFixture(group, site string, members ...string) *Fixture {
	t := NewTable(func(s string) bool {
		for _, m := range members {
			if m == s {
				return true
			}
		}
		return false
	})
	return &Fixture{t: t, s: t.Join(group, site)}
}

// SetCatalog sets the groups of the catalog, with their sites.
func (t *Fixture) SetCatalog(groups map[string][]string) {
	t.t.InCatalog = func(group, site string) bool {
		sites, known := groups[group]
		return known && (site == "" || slices.Contains(sites, site))
	}
}

// SetItems limits the entries of an update.
func (t *Fixture) SetItems(items int) { t.t.maxItems = items }

// SetBudget bounds the pending refs that readers get: if there are more than most, all but target are withheld.
func (t *Fixture) SetBudget(most, target int) {
	t.t.withholding.limit, t.t.withholding.target = most, target
}

// Source returns the same table with another source.
func (t *Fixture) Source(group string) *Fixture {
	return &Fixture{t: t.t, s: t.t.JoinChild(group, "", true)}
}

// Report stores a report of the table's own site.
func (t *Fixture) Report(h *treev1.SiteHealth, pending map[string]*treev1.PendingRef) {
	t.t.Report(t.s, h, pending, t.Records)
}

// Again returns the same table with a reader that starts from scratch.
func (t *Fixture) Again() Fixture { return Fixture{t: t.t, s: t.s, Records: t.Records} }

// Merge stores an update of the source.
func (t *Fixture) Merge(u *treev1.HealthUpdate) (int, error) { return t.t.Merge(t.s, u) }

// Stored returns the number of stored pending refs of this source.
func (t *Fixture) Stored() int {
	t.t.mu.Lock()
	defer t.t.mu.Unlock()
	return t.s.pending
}

// Bytes returns the size of all messages in the table.
func (t *Fixture) Bytes() (size int) {
	t.t.mu.Lock()
	defer t.t.mu.Unlock()
	t.t.bySeq.Scan(func(e *entry) bool {
		if e.msg != nil {
			size += proto.Size(e.msg)
		}
		return true
	})
	return size
}

// Diff returns the next part for the reader.
func (t *Fixture) Diff() (*treev1.HealthUpdate, bool) { return t.t.Diff(&t.c) }

// Leave disconnects the source.
func (t *Fixture) Leave(reason string) { t.t.Leave(t.s, reason) }

// View is the result of Read.
type View struct {
	Groups  []*treev1.GroupHealth
	Sites   []*treev1.SiteHealth
	pending Pending
	records Records
}

// Pending returns a ref if it is pending at a site, else nil.
func (v View) Pending(site string, ref catalog.Ref) *treev1.PendingRef {
	return v.pending.Get(site, ref, v.records)
}

// View returns the health of all groups and sites.
func (t *Fixture) View(refs ...catalog.Ref) (v View) {
	v.Groups, v.Sites, v.pending = t.t.Read(refs)
	v.records = t.Records
	return v
}

// PendingOf returns the pending refs of a site, by ref.
func (t *Fixture) PendingOf(site string) map[string]*treev1.PendingRef {
	out := map[string]*treev1.PendingRef{}
	for _, p := range t.t.PendingRefs(site) {
		out[p.GetRepository()+":"+p.GetTag()] = p
	}
	return out
}
