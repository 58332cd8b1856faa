// Package view converts the agent's responses to what users and scripts see: documents with fixed keys, for
// fanoutctl's -o json and yaml and for the JSON under /api/v1, and tables for terminals.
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
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// SchemaVersion is the version of all documents. It changes if a key changes its meaning or is removed, but
// not for new keys.
const SchemaVersion = 1

// Tree is the document of `tree`.
type Tree struct {
	SchemaVersion int        `json:"schemaVersion"`
	AsOf          *time.Time `json:"asOf,omitempty"`
	Groups        []Group    `json:"groups"`
	// Unpublished are pushes to headquarters that are not published yet, oldest first. The list is limited;
	// UnpublishedTotal is the full number.
	Unpublished      []Unpublished `json:"unpublished,omitempty"`
	UnpublishedTotal uint64        `json:"unpublishedTotal,omitempty"`
	Limits
	// Unread are registries at headquarters that can't be read, so that newer pushes to them are not known.
	Unread []UnreadRegistry `json:"unread,omitempty"`
	// AccessOpenSince is since when everybody with a user certificate may do everything; absent if roles apply.
	AccessOpenSince *time.Time `json:"accessOpenSince,omitempty"`
}

// Group is one group of a Tree.
type Group struct {
	Group       string            `json:"group"`
	Parent      string            `json:"parent"`
	Tier        uint32            `json:"tier"`
	Root        string            `json:"root"`
	Term        uint64            `json:"term"`
	State       string            `json:"state"`
	Revision    uint64            `json:"revision"`
	Lag         uint64            `json:"lag"`
	LagSeconds  float64           `json:"lagSeconds"`
	Reason      string            `json:"reason"`
	Carrier     string            `json:"carrier"`
	Labels      map[string]string `json:"labels"`
	LastContact *time.Time        `json:"lastContact,omitempty"`
	Members     []Member          `json:"members"`
	Freeze      *GroupFreeze      `json:"freeze,omitempty"`
	// Worst is the worst state of the group and all groups below it, and WorstAt is the group in that state.
	Worst         string     `json:"worst"`
	WorstAt       string     `json:"worstAt"`
	BytesLeft     int64      `json:"bytesLeft"`
	EtaSeconds    float64    `json:"etaSeconds"`
	DetachedSince *time.Time `json:"detachedSince,omitempty"`
	// Answers means that the group's root responds. The group can still be unreachable because of a member.
	Answers bool `json:"answers"`
	// DisplayName is how people call the group, if headquarters has given it a name.
	DisplayName string `json:"displayName,omitempty"`
}

// GroupFreeze is the active freeze of a Group.
type GroupFreeze struct {
	Reason string     `json:"reason"`
	By     string     `json:"by"`
	Since  *time.Time `json:"since,omitempty"`
	Until  *time.Time `json:"until,omitempty"`
}

// Member is one site of a Group.
type Member struct {
	Site         string     `json:"site"`
	State        string     `json:"state"`
	Registry     string     `json:"registry"`
	RegistryType string     `json:"registryType"`
	Revision     uint64     `json:"revision"`
	BytesLeft    int64      `json:"bytesLeft"`
	Rate         int64      `json:"rate"`
	Pending      uint64     `json:"pending"`
	Reason       string     `json:"reason"`
	Version      string     `json:"version"`
	LastContact  *time.Time `json:"lastContact,omitempty"`
	Lag          uint64     `json:"lag"`
	LagSeconds   float64    `json:"lagSeconds"`
	EtaSeconds   float64    `json:"etaSeconds"`
	// Disk is the disk of the spool, and RegistryDisk that of an embedded registry; null if unknown.
	Disk               *Disk      `json:"disk,omitempty"`
	RegistryDisk       *Disk      `json:"registryDisk,omitempty"`
	CertificateExpires *time.Time `json:"certificateExpires,omitempty"`
	// CertificateRenews: the certificate renews itself, and that works.
	CertificateRenews bool `json:"certificateRenews,omitempty"`
	// ExistingImages is the number of unpublished images from before fanout was installed; only at
	// headquarters.
	ExistingImages uint64 `json:"existingImages,omitempty"`
	// ExistingSince is when the agent found the first of them; absent if it is not known.
	ExistingSince *time.Time `json:"existingSince,omitempty"`
	// Cause is the cause of the reason, Mend the fix, and Error the full error; empty if unknown.
	Cause string `json:"cause,omitempty"`
	// ExactCause is set if Cause is the more general cause that earlier versions returned.
	ExactCause string `json:"exactCause,omitempty"`
	Mend       string `json:"mend,omitempty"`
	Error      string `json:"error,omitempty"`
	// Platforms are those that the site's registry receives of each index, such as "linux/amd64,
	// linux/arm64"; empty means all.
	Platforms string `json:"platforms,omitempty"`
	// SharesRegistryWith are the other members that use the same registry, such as "hq-b, hq-c".
	SharesRegistryWith string `json:"sharesRegistryWith,omitempty"`
	// RegistryOpen means that everybody who reaches the site's registry can push and delete images.
	RegistryOpen bool `json:"registryOpen,omitempty"`
	// RegistryOpenSince is since when that is known; absent if it is not known.
	RegistryOpenSince *time.Time `json:"registryOpenSince,omitempty"`
	// Faults describe settings that can't do what their author meant, with one on each line.
	Faults string `json:"faults,omitempty"`
	// Mode is "shadow" if the site changes its registry only for the rules of Harbor in TakenOver, such as
	// "to-gd, to-gx"; else it is empty.
	Mode      string `json:"mode,omitempty"`
	TakenOver string `json:"takenOver,omitempty"`
	// Since is when State began; absent if that is not known.
	Since *time.Time `json:"since,omitempty"`
	// AcceptedMissing is the number of tags that the registry lacks, and AcceptedChanged of those that show another
	// image, where the settings or the shadow mode leave them like that. Pending does not include them.
	AcceptedMissing uint64 `json:"acceptedMissing,omitempty"`
	AcceptedChanged uint64 `json:"acceptedChanged,omitempty"`
	// Expiries are the ends of its certificates, keys and accounts.
	Expiries Expiries `json:"expiries,omitzero"`
}

// Disk is the space of a file system in bytes.
type Disk struct {
	Free  int64 `json:"free"`
	Total int64 `json:"total"`
}

func diskOf(d *treev1.Disk) *Disk {
	if d == nil {
		return nil
	}
	return &Disk{Free: d.GetFree(), Total: d.GetTotal()}
}

// Where is the document of `where`.
type Where struct {
	SchemaVersion int    `json:"schemaVersion"`
	Ref           string `json:"ref"`
	Revision      uint64 `json:"revision"`
	Digest        string `json:"digest"`
	// Held is the digest that waits for a promotion or a wave, if the group of the responding agent has
	// another digest or none.
	Held  string     `json:"held,omitempty"`
	AsOf  *time.Time `json:"asOf,omitempty"`
	Sites []Site     `json:"sites"`
	// Unpublished are pushes of the ref to headquarters that are not published yet, newest first.
	Unpublished []Unpublished `json:"unpublished,omitempty"`
	// Notes are additional explanations.
	Notes []string `json:"notes,omitempty"`
	Limits
	// Unread registries of headquarters, as in a Tree.
	Unread []UnreadRegistry `json:"unread,omitempty"`
	// Size of the image in bytes; absent if it is not known.
	Size int64 `json:"size,omitempty"`
	// Purged are the digests of the images, if the ref was purged.
	Purged []string `json:"purged,omitempty"`
	// Tags are all tags of the repository, the newest first, if no tag was given. The rest of the document is then
	// about the tag "latest", and empty if there is none.
	Tags []Image `json:"tags,omitempty"`
	// Version and HeldVersion name Digest and Held, such as "2.5.0". They are absent if no other tag tells that.
	Version     string `json:"version,omitempty"`
	HeldVersion string `json:"heldVersion,omitempty"`
}

// Site is the state of one ref at one site.
type Site struct {
	Site        string     `json:"site"`
	Group       string     `json:"group"`
	State       string     `json:"state"`
	Digest      string     `json:"digest"`
	Want        string     `json:"want"`
	Reason      string     `json:"reason"`
	Since       *time.Time `json:"since"` // null if unknown, for example if the ref is delivered
	BytesLeft   int64      `json:"bytesLeft"`
	NextAttempt *time.Time `json:"nextAttempt,omitempty"`
	Attempts    uint32     `json:"attempts"`
	Cause       string     `json:"cause,omitempty"`
	ExactCause  string     `json:"exactCause,omitempty"`
	Summary     string     `json:"summary,omitempty"` // the cause in one sentence; reason has the full error
	Mend        string     `json:"mend,omitempty"`
	Held        string     `json:"held,omitempty"` // the digest that waits for a promotion or a wave there
	// RegistryRef is the ref in the site's registry, if the repository has another name there.
	RegistryRef string `json:"registryRef,omitempty"`
	// Purge is the state of the purge at the site, if the ref was purged: see Purged.
	Purge string `json:"purge,omitempty"`
	// Confirmed means that the site has just asked its registry for Digest, instead of a report from which it follows.
	Confirmed bool `json:"confirmed,omitempty"`
	// BytesReceived is what the site fetched for Digest, and BytesSaved how much more that would have been without
	// deltas. Only a site that was asked has them.
	BytesReceived int64 `json:"bytesReceived,omitempty"`
	BytesSaved    int64 `json:"bytesSaved,omitempty"`
	// Version names Digest, or else LastDigest, as in a Where.
	Version string `json:"version,omitempty"`
	// LastSeen is the time of the last report of a site that does not answer, and LastDigest what its tag showed then.
	// Without LastDigest, the site did not have the tag, unless LastUnknown is set.
	LastSeen    *time.Time `json:"lastSeen,omitempty"`
	LastDigest  string     `json:"lastDigest,omitempty"`
	LastUnknown bool       `json:"lastUnknown,omitempty"`
}

// Pending is the document of /api/v1/pending.
type Pending struct {
	SchemaVersion int          `json:"schemaVersion"`
	Site          string       `json:"site"`
	Group         string       `json:"group"`
	AsOf          *time.Time   `json:"asOf,omitempty"`
	Refs          []PendingRef `json:"refs"`
	// RefsTotal is the full number; Refs can be shorter.
	RefsTotal uint64 `json:"refsTotal"`
}

// PendingRef is a ref that differs from the catalog at a site. It has the cause and the fix, if they are
// known.
type PendingRef struct {
	Ref string `json:"ref"`
	Site
	Cause   string `json:"cause"` // present even if empty
	Summary string `json:"summary"`
	Mend    string `json:"mend"`
}

// Publish is the document of `publish`, one for each ref.
type Publish struct {
	SchemaVersion int     `json:"schemaVersion"`
	Ref           string  `json:"ref"`
	Digest        string  `json:"digest"`
	Revision      uint64  `json:"revision"`
	Copies        uint32  `json:"copies"`
	Message       string  `json:"message,omitempty"`
	Sites         *[]Site `json:"sites,omitempty"` // the delivery receipt, with --wait
	// AsOf is the time of Sites.
	AsOf *time.Time `json:"asOf,omitempty"`
	// PinnedUntil is when a pin ends, if it does.
	PinnedUntil *time.Time `json:"pinnedUntil,omitempty"`
	// Wait is set if flags said which sites to wait for.
	Wait *PublishWait `json:"wait,omitempty"`
}

// Images is the document of `images`.
type Images struct {
	SchemaVersion int     `json:"schemaVersion"`
	Images        []Image `json:"images"`
}

// Image is one record of the catalog.
type Image struct {
	Ref         string     `json:"ref"`
	Digest      string     `json:"digest"`
	Held        string     `json:"held,omitempty"` // waits for a promotion or a wave; then Delivered counts this one
	MediaType   string     `json:"mediaType"`
	Size        int64      `json:"size"`
	Revision    uint64     `json:"revision"`
	PublishedAt *time.Time `json:"publishedAt,omitempty"`
	PublishedBy string     `json:"publishedBy"`
	Origin      string     `json:"origin"`
	Referrers   uint32     `json:"referrers"`
	Deleted     bool       `json:"deleted"`
	Expired     bool       `json:"expired,omitempty"` // headquarters has deleted it, and sites that have it keep it
	// Delivered is the number of sites that have the image, of the Sites that should have it. They are absent if that
	// was not counted.
	Delivered *uint32 `json:"delivered,omitempty"`
	Sites     uint32  `json:"sites,omitempty"`
	// PinnedUntil is when a pin ends, if it does.
	PinnedUntil *time.Time `json:"pinnedUntil,omitempty"`
	// Version and HeldVersion name Digest and Held, such as "2.5.0". They are absent if no other tag tells that.
	Version     string `json:"version,omitempty"`
	HeldVersion string `json:"heldVersion,omitempty"`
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
	Count         uint32     `json:"count"`
	First         *time.Time `json:"first,omitempty"`
	Error         string     `json:"error,omitempty"` // the full error, if the message summarizes one
	// Problem is set if the event is the start or the end of one.
	Problem *Episode `json:"problem,omitempty"`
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
}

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
	SchemaVersion int    `json:"schemaVersion"`
	Epoch         string `json:"epoch"`
	From          string `json:"from"`
	Revision      uint64 `json:"revision"`
	Records       uint64 `json:"records"`
}

// AcceptedEpoch is the document of `epoch accept`.
type AcceptedEpoch struct {
	SchemaVersion int    `json:"schemaVersion"`
	Epoch         string `json:"epoch"`
	Held          string `json:"held"`
	HeldRevision  uint64 `json:"heldRevision"`
	// Loses describes what the group had and the accepted catalog lacks.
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
	// Members are the addresses that the context has learned, separated by commas.
	Members string `json:"members,omitempty"`
}

// TreeOf converts a response.
func TreeOf(r *adminv1.TreeResponse) Tree {
	t := Tree{SchemaVersion: SchemaVersion, AsOf: moment(r.GetAsOf()), Groups: []Group{},
		Limits: limitsOf(r.GetCutOff(), r.GetNoRoot()), Unread: UnreadOf(r.GetUnread()),
		AccessOpenSince: moment(r.GetAccessOpenSince())}
	t.Unpublished, t.UnpublishedTotal = unpublishedOf(r.GetUnpublished()), r.GetUnpublishedTotal()
	for _, g := range r.GetGroups() {
		doc := Group{
			Group: g.GetGroup(), Parent: g.GetParent(), Tier: g.GetTier(), Root: g.GetRoot(), Term: g.GetTerm(), State: g.GetState(),
			Revision: g.GetRevision(), Lag: g.GetLag(), LagSeconds: finite(g.GetLagSeconds()),
			Reason: g.GetReason(), Carrier: g.GetCarrier(),
			Labels: g.GetLabels(), LastContact: moment(g.GetLastContact()), Members: []Member{},
			Worst: g.GetWorst(), WorstAt: g.GetWorstAt(), BytesLeft: g.GetBytesLeft(),
			EtaSeconds: finite(g.GetEtaSeconds()), DetachedSince: moment(g.GetDetachedSince()),
			Answers: g.GetAnswers(), DisplayName: g.GetDisplayName(),
		}
		if doc.Labels == nil {
			doc.Labels = map[string]string{}
		}
		if f := g.GetFreeze(); f != nil {
			doc.Freeze = &GroupFreeze{Reason: f.GetReason(), By: f.GetBy(), Since: moment(f.GetSince()), Until: moment(f.GetUntil())}
		}
		for _, m := range g.GetMembers() {
			doc.Members = append(doc.Members, Member{
				Site: m.GetSite(), State: m.GetState(), Reason: m.GetReason(), Version: m.GetVersion(),
				Registry: m.GetRegistry(), RegistryType: m.GetRegistryType(),
				Revision: m.GetRevision(), Lag: m.GetLag(), LagSeconds: finite(m.GetLagSeconds()),
				Pending: m.GetPending(), BytesLeft: m.GetBytesLeft(), Rate: m.GetRate(),
				EtaSeconds: finite(m.GetEtaSeconds()), LastContact: moment(m.GetLastContact()),
				Disk: diskOf(m.GetDisk()), RegistryDisk: diskOf(m.GetRegistryDisk()),
				CertificateExpires: moment(m.GetCertificateExpires()), ExistingImages: m.GetExistingImages(),
				Cause: m.GetTrouble().GetCause(), ExactCause: m.GetTrouble().GetExactCause(),
				Mend: m.GetTrouble().GetMend(), Error: m.GetTrouble().GetError(),
				Platforms: strings.Join(m.GetPlatforms(), ", "), RegistryOpen: m.GetRegistryOpen(),
				SharesRegistryWith: strings.Join(m.GetSharesRegistryWith(), ", "),
				RegistryOpenSince:  moment(m.GetRegistryOpenSince()),
				Faults:             strings.Join(m.GetFaults(), "\n"),
				ExistingSince:      moment(m.GetExistingSince()),
				Since:              moment(m.GetSince()),
				Expiries:           expiriesOf(m.GetExpiries()),
				CertificateRenews:  m.GetCertificateRenews(),
				AcceptedMissing:    m.GetAcceptedMissing(), AcceptedChanged: m.GetAcceptedChanged(),
				Mode: modeOf(m), TakenOver: strings.Join(m.GetShadow().GetTakenOver(), ", "),
			})
		}
		t.Groups = append(t.Groups, doc)
	}
	t.redirectFixes()
	return t
}

func modeOf(m *adminv1.TreeMember) string {
	if m.GetShadow() == nil {
		return ""
	}
	return "shadow"
}

// WhereOf converts a response.
func WhereOf(r *adminv1.WhereResponse) Where {
	return Where{
		SchemaVersion: SchemaVersion, Ref: r.GetRef(), Revision: r.GetRevision(), Digest: r.GetDigest(), AsOf: moment(r.GetAsOf()),
		Held: r.GetHeld(), Sites: SitesOf(r.GetSites()), Unpublished: unpublishedOf(r.GetUnpublished()),
		Notes: r.GetNotes(), Limits: limitsOf(r.GetCutOff(), r.GetNoRoot()), Unread: UnreadOf(r.GetUnread()),
		Size: r.GetSize(), Purged: r.GetPurged(), Version: r.GetVersion(), HeldVersion: r.GetHeldVersion(),
	}
}

// SitesOf converts the states of a ref.
func SitesOf(refs []*adminv1.SiteRef) []Site {
	sites := []Site{}
	for _, s := range refs {
		sites = append(sites, Site{
			Site: s.GetSite(), Group: s.GetGroup(), State: s.GetState(), Digest: s.GetDigest(),
			Want: s.GetWant(), Reason: s.GetReason(),
			Since: moment(s.GetSince()), BytesLeft: s.GetBytesLeft(),
			NextAttempt: moment(s.GetNextAttempt()), Attempts: s.GetAttempts(),
			Cause: s.GetTrouble().GetCause(), ExactCause: s.GetTrouble().GetExactCause(),
			Summary: s.GetTrouble().GetSummary(), Mend: s.GetTrouble().GetMend(), Held: s.GetHeld(),
			RegistryRef: s.GetRegistryRef(), Confirmed: s.GetConfirmed(), Purge: s.GetPurge(),
			BytesReceived: s.GetBytesReceived(), BytesSaved: s.GetBytesSaved(), Version: s.GetVersion(),
			LastSeen: moment(s.GetLastSeen()), LastDigest: s.GetLastDigest(), LastUnknown: s.GetLastUnknown(),
		})
	}
	return sites
}

// PendingOf converts a response.
func PendingOf(r *adminv1.PendingResponse) Pending {
	doc := Pending{SchemaVersion: SchemaVersion, Site: r.GetSite(), Group: r.GetGroup(),
		AsOf: moment(r.GetAsOf()), Refs: []PendingRef{}, RefsTotal: r.GetRefsTotal()}
	for _, p := range r.GetRefs() {
		t, at := p.GetTrouble(), SitesOf([]*adminv1.SiteRef{p.GetAt()})[0]
		at.ExactCause = t.GetExactCause()
		doc.Refs = append(doc.Refs, PendingRef{Ref: p.GetRef(), Site: at, Cause: t.GetCause(),
			Summary: t.GetSummary(), Mend: t.GetMend()})
	}
	return doc
}

// PublishOf converts a response. sites can be nil.
func PublishOf(r *adminv1.PublishResponse, sites *[]Site) Publish {
	return Publish{
		SchemaVersion: SchemaVersion, Ref: r.GetRef(), Digest: r.GetDigest(), Revision: r.GetRevision(), Copies: r.GetCopies(),
		Message: r.GetMessage(), Sites: sites, PinnedUntil: moment(r.GetPinnedUntil()),
	}
}

// ImageOf converts one record.
func ImageOf(r *adminv1.ImagesResponse) Image {
	image := Image{
		Ref: r.GetRef(), Digest: r.GetDigest(), Held: r.GetHeld(), MediaType: r.GetMediaType(), Size: r.GetSize(), Revision: r.GetRevision(),
		PublishedAt: moment(r.GetPublishedAt()), PublishedBy: r.GetPublishedBy(), Origin: r.GetOrigin(), Referrers: r.GetReferrers(),
		Deleted: r.GetDeleted(), Expired: r.GetExpired(), Sites: r.GetSites(), PinnedUntil: moment(r.GetPinnedUntil()),
		Version: r.GetVersion(), HeldVersion: r.GetHeldVersion(),
	}
	if r.GetSites() > 0 {
		image.Delivered = &r.Delivered
	}
	return image
}

// Sort puts the newest images first. Agents send them by name.
func (d *Images) Sort() {
	slices.SortStableFunc(d.Images, func(x, y Image) int {
		at := func(x Image) time.Time {
			if x.PublishedAt == nil {
				return time.Time{}
			}
			return *x.PublishedAt
		}
		return cmp.Or(at(y).Compare(at(x)), cmp.Compare(y.Revision, x.Revision))
	})
}

// EventOf converts an event.
func EventOf(r *adminv1.EventsResponse) Event {
	return Event{
		SchemaVersion: SchemaVersion, Time: moment(r.GetTime()), Type: r.GetType(), Reason: r.GetReason(),
		Site: r.GetSite(), Ref: r.GetRef(),
		Message: r.GetMessage(), Count: r.GetCount(), First: moment(r.GetFirst()), Error: r.GetError(),
	}
}

// MembersOf converts a response.
func MembersOf(r *adminv1.MembersResponse) Members {
	doc := Members{SchemaVersion: SchemaVersion, Group: r.GetGroup(), FeatureLevel: r.GetLevel(), Members: []MemberInfo{}}
	for _, m := range r.GetMembers() {
		doc.Members = append(doc.Members, MemberInfoOf(m))
	}
	slices.SortStableFunc(doc.Members, func(a, b MemberInfo) int { return strings.Compare(a.Site, b.Site) })
	return doc
}

// RestoredOf converts a response.
func RestoredOf(r *adminv1.RestoreCatalogResponse) RestoredCatalog {
	return RestoredCatalog{SchemaVersion: SchemaVersion, Epoch: r.GetEpoch(), From: r.GetFrom(),
		Revision: r.GetRevision(), Records: r.GetRecords()}
}

// AcceptedOf converts a response.
func AcceptedOf(r *adminv1.AcceptEpochResponse) AcceptedEpoch {
	return AcceptedEpoch{SchemaVersion: SchemaVersion, Epoch: r.GetEpoch(), Held: r.GetHeld(), HeldRevision: r.GetHeldRevision(),
		Loses: r.GetLoses()}
}

// MemberInfoOf converts a member.
func MemberInfoOf(m *adminv1.MemberInfo) MemberInfo {
	return MemberInfo{
		Site: m.GetSite(), ID: m.GetId(), Role: m.GetRole(), Voter: m.GetVoter(), RaftAddress: m.GetRaftAddress(),
		FabricAddress: m.GetFabricAddress(), State: m.GetState(), RegistryType: m.GetRegistryType(), FeatureLevel: m.GetLevel(),
	}
}

// moment converts a time. It returns nil if the time is missing, zero, or not valid in RFC 3339.
func moment(ts *timestamppb.Timestamp) *time.Time {
	if ts == nil || !ts.IsValid() || ts.GetSeconds() == 0 && ts.GetNanos() == 0 {
		return nil
	}
	t := ts.AsTime()
	if t.IsZero() {
		return nil
	}
	return &t
}

func finite(f float64) float64 {
	if math.IsNaN(f) || math.IsInf(f, 0) {
		return 0
	}
	return f
}
