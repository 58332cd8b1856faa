package view

import (
	"slices"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Describe is the document of `describe`: everything that is known about a group, a site or a ref. Kind is
// "group", "site" or "ref". Keys that don't apply to the kind are absent. That is why some lists are pointers:
// nil leaves the key out, while a pointer to an empty list gives [].
type Describe struct {
	SchemaVersion int        `json:"schemaVersion"`
	Kind          string     `json:"kind"`
	Name          string     `json:"name"`
	AsOf          *time.Time `json:"asOf,omitempty"`

	// Group is the described group. For a site, it is the site's group with the site as its only member.
	Group *Group `json:"group,omitempty"`

	// Subscription, Parents, FallbackParents and Children are set for a group.
	Subscription    *Subscriptions `json:"subscription,omitempty"`
	Parents         *[]string      `json:"parents,omitempty"`
	FallbackParents *[]string      `json:"fallbackParents,omitempty"`
	Children        *[]Group       `json:"children,omitempty"`

	// Pending lists refs that a site does not serve as it should. The list may be shorter than PendingTotal.
	Pending      *[]PendingRef `json:"pending,omitempty"`
	PendingTotal uint64        `json:"pendingTotal,omitempty"`

	// Record and Policy are set for a ref, if it has them.
	Record *RecordDetails `json:"record,omitempty"`
	Policy *Policy        `json:"policy,omitempty"`

	// Headquarters means that an agent of headquarters answered. Only those agents have the policies.
	Headquarters bool             `json:"headquarters"`
	Sites        *[]Site          `json:"sites,omitempty"`
	Conflicts    []Conflict       `json:"conflicts"`
	Rollouts     []RolloutSummary `json:"rollouts"`
	Events       []Event          `json:"events"`
	Notes        []string         `json:"notes"`

	// Servers are the raft members of the group. For a site, the list contains only that site.
	Servers   []MemberInfo `json:"servers,omitempty"`
	Transfers []Transfer   `json:"transfers,omitempty"`
	// Incarnation is set for a site. It identifies the data of the site's agent, and changes when that data is
	// lost.
	Incarnation string `json:"incarnation,omitempty"`
	// ImageBytes is the size of the whole image, counting each blob once.
	ImageBytes int64    `json:"imageBytes,omitempty"`
	Platforms  []string `json:"platforms,omitempty"`
	// Settings are the settings of a group that headquarters can set, each with its source.
	Settings []groupSetting `json:"settings,omitempty"`

	// sharedRegistries has one line for each registry that several members use. Only Text prints it.
	sharedRegistries []string
}

// groupSetting is one key of a group's settings.
type groupSetting struct {
	Key   string `json:"key"`
	Value string `json:"value"`
	// Own means that the value comes from the group's own configuration file.
	Own bool `json:"own"`
	// Document names the Group document at headquarters that sets the key. If Own is set too, the group's
	// configuration overrides that document.
	Document string `json:"document,omitempty"`
}

// Subscriptions describes which repositories and tags a group and the groups below it get. They get all
// repositories if Everything is set, and otherwise the repositories that match an entry of AnyOf.
type Subscriptions struct {
	Everything bool           `json:"everything"`
	AnyOf      []Subscription `json:"anyOf"`
	// Keep is how many of the newest tags of each repository the group keeps. It is 0 if the group keeps all.
	Keep uint32 `json:"keep"`
	// KeepsImages means that Keep counts images, each with all of its tags.
	KeepsImages bool `json:"keepsImages,omitempty"`
	// Tags are the rules of the setting subscribe.tags. The first rule has no Repositories, since it is the
	// general rule for all of them.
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

// RecordDetails is one record of the catalog. During a rollout, groups may have different images for the same
// ref:
//
//   - Digest is the image in the group of the answering agent.
//   - Releases has the images that rollouts gave to some groups.
//   - Base is the image in all other groups.
type RecordDetails struct {
	Image
	PushedAt *time.Time `json:"pushedAt,omitempty"`
	// History has the previous digests of the tag, newest first.
	History []string `json:"history"`
	// ReferrerDigests are the digests of signatures, SBOMs and the like.
	ReferrerDigests []string `json:"referrerDigests"`
	// Releases are the images that rollouts gave to some groups, in place of the record's own image.
	Releases []RecordRelease `json:"releases"`
	// Base is the digest in the groups that no release names. It is nil unless it differs from Digest, and it
	// points to "" if those groups don't have the tag.
	Base *string `json:"base,omitempty"`
}

// RecordRelease is the digest that a rollout gave to some groups.
type RecordRelease struct {
	Digest  string   `json:"digest"`
	Groups  []string `json:"groups"`
	Rollout string   `json:"rollout"`
}

// DescribeOf converts the response of Describe to its document.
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

	// Several parts are converted by the functions of other commands, and so are wrapped in their responses.
	if g := resp.GetGroup(); g != nil {
		tree := TreeOf(&adminv1.TreeResponse{Groups: []*adminv1.TreeGroup{g}})
		doc.Group = &tree.Groups[0]
		doc.sharedRegistries = sharedRegistriesOf(g)
	}

	switch resp.GetKind() {
	case "group":
		doc.addGroupDetails(resp)
	case "site":
		pending := PendingOf(resp.GetPending()).Refs
		doc.Pending = &pending
		doc.PendingTotal = resp.GetPending().GetRefsTotal()
	case "ref":
		doc.addRefDetails(resp)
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

// addGroupDetails sets the keys that only the description of a group has.
func (d *Describe) addGroupDetails(resp *adminv1.DescribeResponse) {
	d.Subscription = subscriptionsOf(resp.GetDemand(), resp.GetKeep(), resp.GetKeepRule())

	parents := append([]string{}, resp.GetParents()...)
	fallbacks := append([]string{}, resp.GetFallbackParents()...)
	children := TreeOf(&adminv1.TreeResponse{Groups: resp.GetChildren()}).Groups
	d.Parents = &parents
	d.FallbackParents = &fallbacks
	d.Children = &children

	for _, v := range resp.GetValues() {
		d.Settings = append(d.Settings, groupSetting{v.GetKey(), v.GetValue(), v.GetOwn(), v.GetDocument()})
	}
}

// addRefDetails sets the keys that only the description of a ref has.
func (d *Describe) addRefDetails(resp *adminv1.DescribeResponse) {
	sites := SitesOf(resp.GetSites())
	d.Sites = &sites

	if rec := resp.GetRecord(); rec != nil {
		d.Record = recordOf(rec)
		// Shown is the record as the answering agent's group serves it.
		d.Record.useServedImage(resp.GetShown())
	}
	if p := resp.GetPolicy(); p != nil {
		policies := PoliciesOf([]*catalogv1.Policy{p}).Policies
		d.Policy = &policies[0]
	}
}

// subscriptionsOf converts the subscription of a group:
//
//   - demand selects the repositories for the group and the groups below it. Nil means all.
//   - keep is how many of the newest tags or images of each repository the group keeps. 0 means all.
//   - rule has the tag filter. If rule is nil, keep counts tags. Otherwise keep counts images.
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

		selectsEverything := slices.Contains(x.GetRepositories(), "**") && len(x.GetExclude()) == 0 && x.GetKeep() == 0
		doc.Everything = doc.Everything || selectsEverything
	}

	return doc
}

// useServedImage replaces the image in d with the image in served, if the two differ. The record's own digest
// then moves to Base.
//
// served is the record as the answering agent's group serves it. During a rollout, that may be another image.
// served is nil if the agent is too old to send it.
func (d *RecordDetails) useServedImage(served *catalogv1.Record) {
	digest := catalog.TagDigest(served)
	if served == nil || d.Deleted || digest == d.Digest {
		return
	}

	base := d.Digest
	d.Base = &base
	d.Digest = digest
	if digest == "" {
		// The group does not have the tag, so there are no details to copy.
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

// recordOf converts a record of the catalog.
func recordOf(rec *catalogv1.Record) *RecordDetails {
	// A deleted record with releases stands for a new tag, which so far exists only in the groups of these releases.
	isNewTag := rec.GetDeleted() && len(rec.GetReleases()) > 0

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
			Deleted:     rec.GetDeleted() && !isNewTag,
		},
		PushedAt:        timeOrNil(rec.GetPushedAt()),
		History:         append([]string{}, rec.GetHistory()...),
		ReferrerDigests: []string{},
		Releases:        []RecordRelease{},
	}

	if isNewTag {
		details.Digest = "" // The tag has no image outside of the releases.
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
