package overview

import (
	"cmp"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
)

// This file combines the verdicts about the refs of an application into its state at each site.

// boardSite is a site with a registry.
type boardSite struct {
	name string
	// report describes the registry. It may come from another member that uses the same one.
	report      *treev1.SiteHealth
	hasClusters bool
}

// siteState is the state of an application at a site. Its fields are those of adminv1.BoardEntry.
type siteState struct {
	version    string
	isModified bool
	want       string
	state      states.Ref
	rollout    groupRollout
}

// tagState is the part of a verdict that the board needs.
type tagState struct {
	state states.Ref
	// want is the image that the tag should have, and served the one that it has or last had.
	want, served string
}

// rowBuilder computes one row of the board.
type rowBuilder struct {
	*Overview
	view   tree.HealthView
	fabric status.Fabric
	app    *application

	// snap is read after the reports, so that it has the records that they are about.
	snap    *catalog.Snapshot
	records map[catalog.Ref]*catalogv1.Record
	// tags caches the states of the tags at the current site.
	tags map[catalog.Ref]tagState
}

func (o *Overview) newRowBuilder(view tree.HealthView, app *application) *rowBuilder {
	b := &rowBuilder{
		Overview: o,
		view:     view,
		fabric:   o.Fabric(view),
		app:      app,
		snap:     o.Node.Catalog(),
		records:  map[catalog.Ref]*catalogv1.Record{},
		tags:     map[catalog.Ref]tagState{},
	}
	for _, ref := range refsOf([]*application{app}) {
		if rec, ok := b.snap.Get(ref); ok {
			b.records[ref] = rec
		}
	}
	return b
}

// build returns the row for the given sites.
func (b *rowBuilder) build(sites []boardSite) *boardRow {
	row := &boardRow{application: b.app, wanted: map[string][]taggedImage{}}
	rolloutAt := b.findRollouts()
	entries := map[siteState]*adminv1.BoardEntry{}

	for _, site := range sites {
		clear(b.tags)
		group := site.report.GetGroup()
		state, wanted := b.stateAt(site.report)
		if len(wanted) == 0 {
			continue
		}

		state.rollout = rolloutAt(group, state.want)
		if isAbsent := state.version == "" && state.want == "" && state.rollout.id == ""; isAbsent {
			continue
		}
		if site.hasClusters && state.want != "" {
			row.wanted[group] = slices.DeleteFunc(wanted, func(image taggedImage) bool { return image.digest == "" })
		}

		if entries[state] == nil {
			entries[state] = state.newEntry()
			row.entries = append(row.entries, entries[state])
		}
		entries[state].Sites = append(entries[state].Sites, site.name)
	}
	return row
}

func (s siteState) newEntry() *adminv1.BoardEntry {
	return &adminv1.BoardEntry{
		Version:  s.version,
		Modified: s.isModified,
		Want:     s.want,
		State:    string(s.state),
		Rollout:  s.rollout.id,
		Next:     s.rollout.version,
		Phase:    s.rollout.phase,
	}
}

// stateAt returns the state of the application at a site, without its rollout. wanted has the refs of the
// application that the site subscribes to, each with the image that it should have, if any.
func (b *rowBuilder) stateAt(site *treev1.SiteHealth) (result siteState, wanted []taggedImage) {
	wantedVersion, _ := b.app.versionAt(site.GetGroup(), func(ref catalog.Ref) (string, bool) {
		tag := b.tagAt(site, ref)
		return tag.want, tag.state != states.Unsubscribed
	})
	servedVersion, isExact := b.app.versionAt(site.GetGroup(), func(ref catalog.Ref) (string, bool) {
		tag := b.tagAt(site, ref)
		return tag.served, tag.state != states.Unsubscribed
	})

	current := cmp.Or(wantedVersion, servedVersion, b.app.versions[0])
	if wantedVersion != nil {
		result.want = wantedVersion.name
	}

	// A failure of any ref matters most. Otherwise the first ref that is not delivered decides.
	result.state = states.Delivered
	for _, image := range current.images {
		tag := b.tagAt(site, image.ref)
		if tag.state == states.Unsubscribed {
			continue
		}
		wanted = append(wanted, taggedImage{image.ref, tag.want})
		if result.state == states.Delivered || tag.state == states.Failed {
			result.state = tag.state
		}
	}
	if IsSilent(site) {
		result.state = states.Unknown
	}

	switch {
	case servedVersion != nil:
		result.version = servedVersion.name
		result.isModified = !isExact
	case len(wanted) == 1 && !b.app.isProduct():
		// Somebody may have pushed another image at the site.
		result.version = digestName(b.tagAt(site, wanted[0].ref).served)
	}
	return result, wanted
}

// tagAt returns the state of a ref at a site.
func (b *rowBuilder) tagAt(site *treev1.SiteHealth, ref catalog.Ref) tagState {
	if tag, ok := b.tags[ref]; ok {
		return tag
	}

	rec := b.records[ref]
	if rec == nil {
		return tagState{state: states.Unsubscribed} // The tag of an earlier version is long gone.
	}

	verdict := b.fabric.TagAt(site, ref, rec)
	tag := tagState{state: verdict.State, want: verdict.Want, served: verdict.Digest}
	switch {
	case verdict.IsTagCorrect():
		tag.state = states.Delivered // Only a later image may be held.
	case verdict.Pending == nil && verdict.State != states.Unsubscribed:
		// The report is about an earlier record, which shows what the site serves.
		var last adminv1.SiteRef
		b.addLastSeen(&last, b.view, site, rec)
		tag.served = last.GetLastDigest()
	}

	b.tags[ref] = tag
	return tag
}
