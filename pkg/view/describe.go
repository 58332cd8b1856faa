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
func DescribeOf(resp *adminv1.DescribeResponse) Describe {
	doc := Describe{
		SchemaVersion: SchemaVersion,
		Kind:          resp.GetKind(),
		Name:          resp.GetName(),
		AsOf:          timeOrNil(resp.GetAsOf()),
		Conflicts:     ConflictsOf(&adminv1.ConflictsResponse{Conflicts: resp.GetConflicts()}).Conflicts,
		Rollouts:      []RolloutSummary{},
		Events:        []Event{},
		Notes:         append([]string{}, resp.GetNotes()...),
	}
	groupsOf := func(list []*adminv1.TreeGroup) *[]Group {
		all := TreeOf(&adminv1.TreeResponse{Groups: list}).Groups
		return &all
	}
	if g := resp.GetGroup(); g != nil {
		doc.Group = &(*groupsOf([]*adminv1.TreeGroup{g}))[0]
		doc.sharedRegistries = sharedRegistriesOf(g)
	}
	switch resp.GetKind() {
	case "group":
		doc.Subscription = subscriptionsOf(resp.GetDemand(), resp.GetKeep(), resp.GetKeepRule())
		parents := append([]string{}, resp.GetParents()...)
		fallbacks := append([]string{}, resp.GetFallbackParents()...)
		doc.Parents, doc.FallbackParents, doc.Children = &parents, &fallbacks, groupsOf(resp.GetChildren())
		for _, v := range resp.GetValues() {
			doc.Settings = append(doc.Settings, groupSetting{v.GetKey(), v.GetValue(), v.GetOwn(), v.GetDocument()})
		}
	case "site":
		pending := PendingOf(resp.GetPending()).Refs
		doc.Pending, doc.PendingTotal = &pending, resp.GetPending().GetRefsTotal()
	case "ref":
		sites := SitesOf(resp.GetSites())
		doc.Sites = &sites
		if rec := resp.GetRecord(); rec != nil {
			doc.Record = recordOf(rec)
			doc.Record.useServedImage(resp.GetShown())
		}
		if p := resp.GetPolicy(); p != nil {
			doc.Policy = &PoliciesOf([]*catalogv1.Policy{p}).Policies[0]
		}
	}
	for _, x := range resp.GetRollouts() {
		doc.Rollouts = append(doc.Rollouts, summaryOf(x))
	}
	for _, e := range resp.GetEvents() {
		doc.Events = append(doc.Events, EventOf(e))
	}
	if len(resp.GetServers()) > 0 {
		doc.Servers = MembersOf(&adminv1.MembersResponse{Members: resp.GetServers()}).Members
	}
	doc.Transfers = TopOf(&adminv1.TopResponse{Transfers: resp.GetTransfers()}).Transfers
	doc.Headquarters = resp.GetHeadquarters()
	doc.Incarnation = resp.GetIncarnation()
	doc.ImageBytes = resp.GetImageBytes()
	doc.Platforms = resp.GetPlatforms()
	return doc
}

func subscriptionsOf(demand *catalogv1.Scope, keep uint32, rule *catalogv1.KeepRule) *Subscriptions {
	doc := &Subscriptions{
		Everything:  demand == nil,
		AnyOf:       []Subscription{},
		Keep:        keep,
		KeepsImages: keep > 0 && rule != nil,
	}
	if f := rule.GetTags(); f != nil {
		doc.Tags = []TagRule{{Include: f.GetInclude(), Exclude: f.GetExclude()}}
		for _, r := range f.GetRules() {
			doc.Tags = append(doc.Tags, TagRule{r.GetRepositories(), r.GetInclude(), r.GetExclude()})
		}
	}
	for _, x := range demand.GetAnyOf() {
		doc.AnyOf = append(doc.AnyOf, Subscription{
			Repositories: append([]string{}, x.GetRepositories()...),
			Exclude:      append([]string{}, x.GetExclude()...),
			Keep:         x.GetKeep(),
		})
		doc.Everything = doc.Everything || slices.Contains(x.GetRepositories(), "**") && len(x.GetExclude()) == 0 && x.GetKeep() == 0
	}
	return doc
}

// useServedImage sets the image to the one that the group of the agent shows.
func (d *RecordDetails) useServedImage(served *catalogv1.Record) {
	digest := catalog.TagDigest(served)
	if served == nil || d.Deleted || digest == d.Digest {
		return
	}
	base := d.Digest
	d.Base = &base
	d.Digest = digest
	if digest == "" {
		return
	}
	d.MediaType = served.GetTarget().GetMediaType()
	d.Size = served.GetTarget().GetSize()
	d.Referrers = uint32(len(served.GetReferrers()))
	d.ReferrerDigests = []string{}
	for _, x := range served.GetReferrers() {
		d.ReferrerDigests = append(d.ReferrerDigests, x.GetDigest())
	}
}

func recordOf(rec *catalogv1.Record) *RecordDetails {
	details := &RecordDetails{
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
	if rec.GetDeleted() && !details.Deleted {
		details.Digest = ""
	}
	for _, x := range rec.GetReferrers() {
		details.ReferrerDigests = append(details.ReferrerDigests, x.GetDigest())
	}
	for _, x := range rec.GetReleases() {
		details.Releases = append(details.Releases, RecordRelease{
			Digest:  x.GetTarget().GetDigest(),
			Groups:  append([]string{}, x.GetGroups()...),
			Rollout: x.GetRollout(),
		})
	}
	return details
}
