package view

import (
	"slices"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Describe is the document of `describe`: everything that is known about a group, a site or a ref. Keys that
// don't apply to the kind are absent.
type Describe struct {
	SchemaVersion int        `json:"schemaVersion"`
	Kind          string     `json:"kind"`
	Name          string     `json:"name"`
	AsOf          *time.Time `json:"asOf,omitempty"`
	// Group is the described group. For a site, it is the site's group with the site as its only member.
	Group           *Group         `json:"group,omitempty"`
	Subscription    *Subscriptions `json:"subscription,omitempty"`
	Parents         *[]string      `json:"parents,omitempty"`
	FallbackParents *[]string      `json:"fallbackParents,omitempty"`
	Children        *[]Group       `json:"children,omitempty"`
	Pending         *[]PendingRef  `json:"pending,omitempty"`
	PendingTotal    uint64         `json:"pendingTotal,omitempty"`
	Record          *RecordDetails `json:"record,omitempty"`
	Policy          *Policy        `json:"policy,omitempty"`
	// Headquarters means that an agent of headquarters answered. Policies are known only there.
	Headquarters bool             `json:"headquarters"`
	Sites        *[]Site          `json:"sites,omitempty"`
	Conflicts    []Conflict       `json:"conflicts"`
	Rollouts     []RolloutSummary `json:"rollouts"`
	Events       []Event          `json:"events"`
	Notes        []string         `json:"notes"`
	// Servers are the raft members of the group; for a site, only its own.
	Servers     []MemberInfo `json:"servers,omitempty"`
	Transfers   []Transfer   `json:"transfers,omitempty"`
	Incarnation string       `json:"incarnation,omitempty"`
	// ImageBytes is the size of the whole image, counting each blob once.
	ImageBytes int64    `json:"imageBytes,omitempty"`
	Platforms  []string `json:"platforms,omitempty"`
	// Settings are those of a group that headquarters can set.
	Settings []groupSetting `json:"settings,omitempty"`

	sharedRegistries []string // one line for each registry that several members use
}

// groupSetting is one key of a group's settings.
type groupSetting struct {
	Key   string `json:"key"`
	Value string `json:"value"`
	// Own means that the value is from the group's configuration.
	Own bool `json:"own"`
	// Document names the Group document that sets the key. With Own, the group overrides it.
	Document string `json:"document,omitempty"`
}

// Subscriptions are what a group and the groups below it subscribe to: any of AnyOf, or everything.
type Subscriptions struct {
	Everything bool           `json:"everything"`
	AnyOf      []Subscription `json:"anyOf"`
	// Keep is how many of the newest tags of each repository the group keeps; 0 means all.
	Keep uint32 `json:"keep"`
	// KeepsImages means that Keep counts images, each with all of its tags.
	KeepsImages bool `json:"keepsImages,omitempty"`
	// Tags are the lists of subscribe.tags. The first has no repositories, since it is the one for all.
	Tags []TagRule `json:"tags,omitempty"`
}

// TagRule selects tags by patterns and version ranges.
type TagRule struct {
	Repositories []string `json:"repositories,omitempty"`
	Include      []string `json:"include,omitempty"`
	Exclude      []string `json:"exclude,omitempty"`
}

// Subscription selects repositories by pattern.
type Subscription struct {
	Repositories []string `json:"repositories"`
	Exclude      []string `json:"exclude"`
	Keep         uint32   `json:"keep"`
}

// RecordDetails is one record of the catalog.
type RecordDetails struct {
	Image
	PushedAt *time.Time `json:"pushedAt,omitempty"`
	// History has the previous digests of the tag, newest first.
	History []string `json:"history"`
	// ReferrerDigests are the digests of signatures, SBOMs and the like.
	ReferrerDigests []string `json:"referrerDigests"`
	// Releases are the digests that rollouts gave to some groups instead.
	Releases []RecordRelease `json:"releases"`
	// Base is the digest in groups that no release names, if it is another one; empty: none.
	Base *string `json:"base,omitempty"`
}

// RecordRelease is the digest that a rollout gave to some groups.
type RecordRelease struct {
	Digest  string   `json:"digest"`
	Groups  []string `json:"groups"`
	Rollout string   `json:"rollout"`
}

// DescribeOf converts a response.
func DescribeOf(r *adminv1.DescribeResponse) Describe {
	d := Describe{
		SchemaVersion: SchemaVersion,
		Kind:          r.GetKind(),
		Name:          r.GetName(),
		AsOf:          timeOrNil(r.GetAsOf()),
		Conflicts:     ConflictsOf(&adminv1.ConflictsResponse{Conflicts: r.GetConflicts()}).Conflicts,
		Rollouts:      []RolloutSummary{},
		Events:        []Event{},
		Notes:         append([]string{}, r.GetNotes()...),
	}
	groups := func(list []*adminv1.TreeGroup) *[]Group {
		all := TreeOf(&adminv1.TreeResponse{Groups: list}).Groups
		return &all
	}
	if g := r.GetGroup(); g != nil {
		d.Group = &(*groups([]*adminv1.TreeGroup{g}))[0]
		d.sharedRegistries = sharedRegistriesOf(g)
	}
	switch r.GetKind() {
	case "group":
		d.Subscription = subscriptionsOf(r.GetDemand(), r.GetKeep(), r.GetKeepRule())
		parents := append([]string{}, r.GetParents()...)
		fallbacks := append([]string{}, r.GetFallbackParents()...)
		d.Parents, d.FallbackParents, d.Children = &parents, &fallbacks, groups(r.GetChildren())
		for _, v := range r.GetValues() {
			d.Settings = append(d.Settings, groupSetting{v.GetKey(), v.GetValue(), v.GetOwn(), v.GetDocument()})
		}
	case "site":
		pending := PendingOf(r.GetPending()).Refs
		d.Pending, d.PendingTotal = &pending, r.GetPending().GetRefsTotal()
	case "ref":
		sites := SitesOf(r.GetSites())
		d.Sites = &sites
		if rec := r.GetRecord(); rec != nil {
			d.Record = recordOf(rec)
			d.Record.showAs(r.GetShown())
		}
		if p := r.GetPolicy(); p != nil {
			d.Policy = &PoliciesOf([]*catalogv1.Policy{p}).Policies[0]
		}
	}
	for _, x := range r.GetRollouts() {
		d.Rollouts = append(d.Rollouts, summaryOf(x))
	}
	for _, e := range r.GetEvents() {
		d.Events = append(d.Events, EventOf(e))
	}
	if len(r.GetServers()) > 0 {
		d.Servers = MembersOf(&adminv1.MembersResponse{Members: r.GetServers()}).Members
	}
	d.Transfers = TopOf(&adminv1.TopResponse{Transfers: r.GetTransfers()}).Transfers
	d.Headquarters = r.GetHeadquarters()
	d.Incarnation = r.GetIncarnation()
	d.ImageBytes = r.GetImageBytes()
	d.Platforms = r.GetPlatforms()
	return d
}

func subscriptionsOf(demand *catalogv1.Scope, keep uint32, rule *catalogv1.KeepRule) *Subscriptions {
	s := &Subscriptions{
		Everything:  demand == nil,
		AnyOf:       []Subscription{},
		Keep:        keep,
		KeepsImages: keep > 0 && rule != nil,
	}
	if f := rule.GetTags(); f != nil {
		s.Tags = []TagRule{{Include: f.GetInclude(), Exclude: f.GetExclude()}}
		for _, r := range f.GetRules() {
			s.Tags = append(s.Tags, TagRule{r.GetRepositories(), r.GetInclude(), r.GetExclude()})
		}
	}
	for _, x := range demand.GetAnyOf() {
		s.AnyOf = append(s.AnyOf, Subscription{
			Repositories: append([]string{}, x.GetRepositories()...),
			Exclude:      append([]string{}, x.GetExclude()...),
			Keep:         x.GetKeep(),
		})
		s.Everything = s.Everything || slices.Contains(x.GetRepositories(), "**") && len(x.GetExclude()) == 0 && x.GetKeep() == 0
	}
	return s
}

// showAs sets the image to the one that the group of the agent shows.
func (d *RecordDetails) showAs(projected *catalogv1.Record) {
	digest := catalog.TagDigest(projected)
	if projected == nil || d.Deleted || digest == d.Digest {
		return
	}
	base := d.Digest
	d.Base = &base
	d.Digest = digest
	if digest == "" {
		return
	}
	d.MediaType = projected.GetTarget().GetMediaType()
	d.Size = projected.GetTarget().GetSize()
	d.Referrers = uint32(len(projected.GetReferrers()))
	d.ReferrerDigests = []string{}
	for _, x := range projected.GetReferrers() {
		d.ReferrerDigests = append(d.ReferrerDigests, x.GetDigest())
	}
}

func recordOf(rec *catalogv1.Record) *RecordDetails {
	d := &RecordDetails{
		Image: Image{
			Ref:         rec.GetRepository() + ":" + rec.GetTag(),
			Digest:      rec.GetTarget().GetDigest(),
			MediaType:   rec.GetTarget().GetMediaType(),
			Size:        rec.GetTarget().GetSize(),
			Revision:    rec.GetRevision(),
			PublishedAt: timeOrNil(rec.GetPublishedAt()),
			PublishedBy: rec.GetPublishedBy(),
			Origin:      rec.GetOrigin(),
			Referrers:   uint32(len(rec.GetReferrers())),
			// With releases, the tag is new, and exists only in their groups.
			Deleted: rec.GetDeleted() && len(rec.GetReleases()) == 0,
		},
		PushedAt:        timeOrNil(rec.GetPushedAt()),
		History:         append([]string{}, rec.GetHistory()...),
		ReferrerDigests: []string{},
		Releases:        []RecordRelease{},
	}
	if rec.GetDeleted() && !d.Deleted {
		d.Digest = ""
	}
	for _, x := range rec.GetReferrers() {
		d.ReferrerDigests = append(d.ReferrerDigests, x.GetDigest())
	}
	for _, x := range rec.GetReleases() {
		d.Releases = append(d.Releases, RecordRelease{
			Digest:  x.GetTarget().GetDigest(),
			Groups:  append([]string{}, x.GetGroups()...),
			Rollout: x.GetRollout(),
		})
	}
	return d
}
