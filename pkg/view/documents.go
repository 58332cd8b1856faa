// Package view converts the agent's responses to the output that users and scripts see.
//
// A document is a struct with fixed JSON keys. fanoutctl prints documents with -o json and -o yaml, and the agent
// serves them under /api/v1. A function such as [TreeOf] converts a response to its document, and the document's
// Text method formats it for a terminal.
//
// The package is pure: it uses no clock and no terminal. Ages are relative to the time of the response.
//
// Scripts rely on the keys of the documents: add keys, but never rename them.
package view

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// SchemaVersion is the version of all documents. It changes if a key changes its meaning or is removed, but
// not for new keys.
const SchemaVersion = 1

// Publish is the document of `publish`. The command prints one for each ref.
type Publish struct {
	SchemaVersion int    `json:"schemaVersion"`
	Ref           string `json:"ref"`
	Digest        string `json:"digest"`
	Revision      uint64 `json:"revision"`
	// Copies is the number of registries at headquarters that have the complete image. It includes the sites
	// in PublishWait.CopiesBelow.
	Copies  uint32 `json:"copies"`
	Message string `json:"message,omitempty"`

	// Sites has the state of the ref at each site, as proof of delivery. It is set only with --wait.
	Sites *[]Site `json:"sites,omitempty"`
	// AsOf is the time at which Sites was current.
	AsOf *time.Time `json:"asOf,omitempty"`
	// PinnedUntil is when the pin ends. It is nil if the ref is not a pin, or if the pin has no end.
	PinnedUntil *time.Time `json:"pinnedUntil,omitempty"`
	// Wait is set if flags selected the sites to wait for.
	Wait *PublishWait `json:"wait,omitempty"`
}

// Images is the document of `images`.
type Images struct {
	SchemaVersion int     `json:"schemaVersion"`
	Images        []Image `json:"images"`
}

// Image is one record of the catalog.
type Image struct {
	Ref    string `json:"ref"`
	Digest string `json:"digest"`
	// Held is the digest that waits for a promotion or a wave. If it is set, Delivered counts the sites that
	// have this digest.
	Held      string `json:"held,omitempty"`
	MediaType string `json:"mediaType"`
	Size      int64  `json:"size"`
	Revision  uint64 `json:"revision"`

	PublishedAt *time.Time `json:"publishedAt,omitempty"`
	PublishedBy string     `json:"publishedBy"`
	// Origin is the site at which the image was pushed. It may be empty.
	Origin string `json:"origin"`
	// Referrers is the number of signatures, SBOMs and the like that refer to the image.
	Referrers uint32 `json:"referrers"`
	Deleted   bool   `json:"deleted"`
	// Expired means that headquarters has deleted the tag, and that the sites which have the image keep it.
	Expired bool `json:"expired,omitempty"`

	// Delivered is the number of sites that have the image, and Sites is the number of sites that should have
	// it. Both are absent if the sites were not counted.
	Delivered *uint32 `json:"delivered,omitempty"`
	Sites     uint32  `json:"sites,omitempty"`

	// PinnedUntil is when the pin ends. It is nil if the ref is not a pin, or if the pin has no end.
	PinnedUntil *time.Time `json:"pinnedUntil,omitempty"`
	// Version and HeldVersion are the versions of Digest and Held, such as "2.5.0". A version comes from
	// another tag of the same image, and is absent if there is no such tag.
	Version     string `json:"version,omitempty"`
	HeldVersion string `json:"heldVersion,omitempty"`

	// Staging is set for a staged push whose own tag was not promoted. It is "staged" if the image waits for a
	// promotion, "promoted" if it was promoted as another tag, and "rolled-back" if its rollout was rolled back or
	// refused by a gate.
	Staging string `json:"staging,omitempty"`
	// FollowsVersions means that rollouts move this tag from one version to the next, as they do with a tag "live".
	FollowsVersions bool `json:"followsVersions,omitempty"`
	// Ready is the number of sites that have the content, with or without the tag. Failed is the number of sites at
	// which the delivery fails.
	Ready  uint32 `json:"ready,omitempty"`
	Failed uint32 `json:"failed,omitempty"`
}

// Event is one line of `events`.
type Event struct {
	SchemaVersion int        `json:"schemaVersion"`
	Time          *time.Time `json:"time,omitempty"`
	Type          string     `json:"type"`
	Reason        string     `json:"reason"`
	Site          string     `json:"site"`
	Ref           string     `json:"ref"`
	Message       string     `json:"message"`

	// Count is how often the event occurred in a row. First is the time of the first occurrence, and Time that
	// of the last.
	Count uint32     `json:"count"`
	First *time.Time `json:"first,omitempty"`
	// Error is the full error, if Message is only a summary of it.
	Error string `json:"error,omitempty"`
	// Problem is set if the event is the start or the end of a problem.
	Problem *Episode `json:"problem,omitempty"`
	// Sentences contains Message in a form that can be translated.
	Sentences Sentences `json:"sentences,omitzero"`
}

// Members is the document of `member list`.
type Members struct {
	SchemaVersion int          `json:"schemaVersion"`
	Group         string       `json:"group"`
	FeatureLevel  uint32       `json:"featureLevel"`
	Members       []MemberInfo `json:"members"`
}

// MemberInfo is one raft member of a group.
type MemberInfo struct {
	Site          string `json:"site"`
	ID            string `json:"id"`
	Role          string `json:"role"`
	Voter         bool   `json:"voter"`
	RaftAddress   string `json:"raftAddress"`
	FabricAddress string `json:"fabricAddress"`
	State         string `json:"state"`
	RegistryType  string `json:"registryType"`
	FeatureLevel  uint32 `json:"featureLevel"`
	// FeatureLevelLimit is the highest feature level to which the member lets its group rise, or 0 for no limit.
	FeatureLevelLimit uint32 `json:"featureLevelLimit,omitempty"`
	// FeatureLevelLimitedBy is the origin of that limit: "configuration" or "upgrade".
	FeatureLevelLimitedBy string `json:"featureLevelLimitedBy,omitempty"`
}

// These are the values of MemberInfo.FeatureLevelLimitedBy.
const (
	limitedByConfiguration = "configuration"
	limitedByUpgrade       = "upgrade"
)

// MemberAdded is the document of `member add`.
type MemberAdded struct {
	SchemaVersion int        `json:"schemaVersion"`
	Member        MemberInfo `json:"member"`
}

// MemberRemoved is the document of `member remove`.
type MemberRemoved struct {
	SchemaVersion int    `json:"schemaVersion"`
	Site          string `json:"site"`
}

// Lead is the document of `member lead`.
type Lead struct {
	SchemaVersion int    `json:"schemaVersion"`
	Site          string `json:"site"`
}

// Version is the document of `version`.
type Version struct {
	SchemaVersion int            `json:"schemaVersion"`
	Client        ClientVersion  `json:"client"`
	Server        *ServerVersion `json:"server,omitempty"`
	ServerError   string         `json:"serverError,omitempty"`
}

// ClientVersion is the version of fanoutctl.
type ClientVersion struct {
	Version  string `json:"version"`
	Go       string `json:"go"`
	Platform string `json:"platform"`
}

// ServerVersion is the version of the agent.
type ServerVersion struct {
	Version string `json:"version"`
	Site    string `json:"site"`
	Group   string `json:"group"`
}

// SavedCatalog is the document of `catalog save`.
type SavedCatalog struct {
	SchemaVersion int    `json:"schemaVersion"`
	File          string `json:"file"`
	Epoch         string `json:"epoch"`
	Revision      uint64 `json:"revision"`
	Records       uint64 `json:"records"`
}

// RestoredCatalog is the document of `catalog restore` and `catalog adopt`.
type RestoredCatalog struct {
	SchemaVersion int `json:"schemaVersion"`
	// Epoch is the new epoch, which starts with the restore. From is the epoch of the saved catalog.
	Epoch    string `json:"epoch"`
	From     string `json:"from"`
	Revision uint64 `json:"revision"`
	Records  uint64 `json:"records"`
}

// AcceptedEpoch is the document of `epoch accept`.
type AcceptedEpoch struct {
	SchemaVersion int    `json:"schemaVersion"`
	Epoch         string `json:"epoch"`
	// Held is the epoch that the group had before, and HeldRevision is its last revision in that epoch.
	Held         string `json:"held"`
	HeldRevision uint64 `json:"heldRevision"`
	// Loses describes the data that the group had and that the accepted catalog lacks.
	Loses string `json:"loses,omitempty"`
}

// Certificate is the document of `ca init` and `ca issue`.
type Certificate struct {
	SchemaVersion int        `json:"schemaVersion"`
	ID            string     `json:"id"`
	Cert          string     `json:"cert"`
	Key           string     `json:"key"`
	CA            string     `json:"ca"`
	NotAfter      *time.Time `json:"notAfter,omitempty"`
}

// Contexts is the document of `config contexts`.
type Contexts struct {
	SchemaVersion int       `json:"schemaVersion"`
	Contexts      []Context `json:"contexts"`
}

// Context is one context in the configuration of fanoutctl.
type Context struct {
	Name        string `json:"name"`
	Current     bool   `json:"current"`
	Server      string `json:"server"`
	Cert        string `json:"cert"`
	Key         string `json:"key"`
	CA          string `json:"ca"`
	TrustDomain string `json:"trustDomain"`
	// Members are the addresses of the group's members that fanoutctl has learned, separated by commas.
	Members string `json:"members,omitempty"`
}

// PublishOf converts the response of Publish to its document. sites can be nil.
func PublishOf(resp *adminv1.PublishResponse, sites *[]Site) Publish {
	return Publish{
		SchemaVersion: SchemaVersion,
		Ref:           resp.GetRef(),
		Digest:        resp.GetDigest(),
		Revision:      resp.GetRevision(),
		Copies:        resp.GetCopies(),
		Message:       resp.GetMessage(),
		Sites:         sites,
		PinnedUntil:   timeOrNil(resp.GetPinnedUntil()),
	}
}

// ImageOf converts one response of Images, which is one record of the catalog.
func ImageOf(resp *adminv1.ImagesResponse) Image {
	image := Image{
		Ref:         resp.GetRef(),
		Digest:      resp.GetDigest(),
		Held:        resp.GetHeld(),
		MediaType:   resp.GetMediaType(),
		Size:        resp.GetSize(),
		Revision:    resp.GetRevision(),
		PublishedAt: timeOrNil(resp.GetPublishedAt()),
		PublishedBy: resp.GetPublishedBy(),
		Origin:      resp.GetOrigin(),
		Referrers:   resp.GetReferrers(),
		Deleted:     resp.GetDeleted(),
		Expired:     resp.GetExpired(),
		Sites:       resp.GetSites(),
		PinnedUntil: timeOrNil(resp.GetPinnedUntil()),
		Version:     resp.GetVersion(),
		HeldVersion: resp.GetHeldVersion(),

		Staging:         resp.GetStaging(),
		FollowsVersions: resp.GetFollowsVersions(),
		Ready:           resp.GetReady(),
		Failed:          resp.GetFailed(),
	}

	if resp.GetSites() > 0 {
		image.Delivered = &resp.Delivered
	}
	return image
}

// Sort puts the most recently published images first. Agents send the images sorted by name.
func (d *Images) Sort() {
	publishedAt := func(image Image) time.Time {
		if image.PublishedAt == nil {
			return time.Time{}
		}
		return *image.PublishedAt
	}

	slices.SortStableFunc(d.Images, func(x, y Image) int {
		return cmp.Or(publishedAt(y).Compare(publishedAt(x)), cmp.Compare(y.Revision, x.Revision))
	})
}

// EventOf converts one response of Events to its document.
func EventOf(resp *adminv1.EventsResponse) Event {
	return Event{
		SchemaVersion: SchemaVersion,
		Time:          timeOrNil(resp.GetTime()),
		Type:          resp.GetType(),
		Reason:        resp.GetReason(),
		Site:          resp.GetSite(),
		Ref:           resp.GetRef(),
		Message:       resp.GetMessage(),
		Count:         resp.GetCount(),
		First:         timeOrNil(resp.GetFirst()),
		Error:         resp.GetError(),
		Sentences:     Sentences{Message: sentenceOf(resp.GetMessage(), resp.GetMessageSentence())},
	}
}

// MembersOf converts the response of Members to its document, with the members sorted by name.
func MembersOf(resp *adminv1.MembersResponse) Members {
	doc := Members{
		SchemaVersion: SchemaVersion,
		Group:         resp.GetGroup(),
		FeatureLevel:  resp.GetLevel(),
		Members:       []MemberInfo{},
	}

	for _, m := range resp.GetMembers() {
		doc.Members = append(doc.Members, MemberInfoOf(m))
	}
	slices.SortStableFunc(doc.Members, func(a, b MemberInfo) int { return strings.Compare(a.Site, b.Site) })
	return doc
}

// RestoredOf converts the response of RestoreCatalog to its document.
func RestoredOf(resp *adminv1.RestoreCatalogResponse) RestoredCatalog {
	return RestoredCatalog{
		SchemaVersion: SchemaVersion,
		Epoch:         resp.GetEpoch(),
		From:          resp.GetFrom(),
		Revision:      resp.GetRevision(),
		Records:       resp.GetRecords(),
	}
}

// AcceptedOf converts the response of AcceptEpoch to its document.
func AcceptedOf(resp *adminv1.AcceptEpochResponse) AcceptedEpoch {
	return AcceptedEpoch{
		SchemaVersion: SchemaVersion,
		Epoch:         resp.GetEpoch(),
		Held:          resp.GetHeld(),
		HeldRevision:  resp.GetHeldRevision(),
		Loses:         resp.GetLoses(),
	}
}

// MemberInfoOf converts the description of one raft member.
func MemberInfoOf(m *adminv1.MemberInfo) MemberInfo {
	return MemberInfo{
		Site:          m.GetSite(),
		ID:            m.GetId(),
		Role:          m.GetRole(),
		Voter:         m.GetVoter(),
		RaftAddress:   m.GetRaftAddress(),
		FabricAddress: m.GetFabricAddress(),
		State:         m.GetState(),
		RegistryType:  m.GetRegistryType(),
		FeatureLevel:  m.GetLevel(),

		FeatureLevelLimit:     m.GetLevelLimit(),
		FeatureLevelLimitedBy: levelLimitOrigin(m),
	}
}

// levelLimitOrigin returns the origin of a member's limit for the feature level, or "" if it has no limit.
func levelLimitOrigin(m *adminv1.MemberInfo) string {
	switch {
	case m.GetLevelLimit() == 0:
		return ""
	case m.GetLevelLimitConfigured():
		return limitedByConfiguration
	}
	return limitedByUpgrade
}

// timeOrNil converts a timestamp. It returns nil if the timestamp is missing, zero, or not valid in RFC 3339.
// Both the start of the Unix epoch and Go's zero time count as zero.
func timeOrNil(ts *timestamppb.Timestamp) *time.Time {
	if ts == nil || !ts.IsValid() {
		return nil
	}
	if ts.GetSeconds() == 0 && ts.GetNanos() == 0 {
		return nil
	}

	t := ts.AsTime()
	if t.IsZero() {
		return nil
	}
	return &t
}

// finiteOrZero returns f, or 0 if f is NaN or infinite. JSON can't represent those values.
func finiteOrZero(f float64) float64 {
	if math.IsNaN(f) || math.IsInf(f, 0) {
		return 0
	}
	return f
}
