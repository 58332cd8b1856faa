package view

import (
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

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
	// Running has the groups whose clusters report what they run.
	Running []groupWorkloads `json:"running,omitempty"`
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
	// Sentences are the texts above, for translations.
	Sentences Sentences `json:"sentences,omitzero"`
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

// WhereOf converts a response.
func WhereOf(r *adminv1.WhereResponse) Where {
	return Where{
		SchemaVersion: SchemaVersion,
		Ref:           r.GetRef(),
		Revision:      r.GetRevision(),
		Digest:        r.GetDigest(),
		AsOf:          timeOrNil(r.GetAsOf()),
		Held:          r.GetHeld(),
		Sites:         SitesOf(r.GetSites()),
		Unpublished:   unpublishedOf(r.GetUnpublished()),
		Notes:         r.GetNotes(),
		Limits:        limitsOf(r.GetCutOff(), r.GetNoRoot()),
		Unread:        UnreadOf(r.GetUnread()),
		Size:          r.GetSize(),
		Purged:        r.GetPurged(),
		Version:       r.GetVersion(),
		HeldVersion:   r.GetHeldVersion(),
		Running:       groupWorkloadsOf(r.GetRunning()),
	}
}

// SitesOf converts the states of a ref.
func SitesOf(refs []*adminv1.SiteRef) []Site {
	sites := []Site{}
	for _, s := range refs {
		sites = append(sites, Site{
			Site:          s.GetSite(),
			Group:         s.GetGroup(),
			State:         s.GetState(),
			Digest:        s.GetDigest(),
			Want:          s.GetWant(),
			Reason:        s.GetReason(),
			Since:         timeOrNil(s.GetSince()),
			BytesLeft:     s.GetBytesLeft(),
			NextAttempt:   timeOrNil(s.GetNextAttempt()),
			Attempts:      s.GetAttempts(),
			Cause:         s.GetTrouble().GetCause(),
			ExactCause:    s.GetTrouble().GetExactCause(),
			Summary:       s.GetTrouble().GetSummary(),
			Mend:          s.GetTrouble().GetMend(),
			Held:          s.GetHeld(),
			RegistryRef:   s.GetRegistryRef(),
			Confirmed:     s.GetConfirmed(),
			Purge:         s.GetPurge(),
			BytesReceived: s.GetBytesReceived(),
			BytesSaved:    s.GetBytesSaved(),
			Version:       s.GetVersion(),
			LastSeen:      timeOrNil(s.GetLastSeen()),
			LastDigest:    s.GetLastDigest(),
			LastUnknown:   s.GetLastUnknown(),
			Sentences:     sentencesOf(s, s.GetTrouble()),
		})
	}
	return sites
}

// PendingOf converts a response.
func PendingOf(r *adminv1.PendingResponse) Pending {
	doc := Pending{
		SchemaVersion: SchemaVersion,
		Site:          r.GetSite(),
		Group:         r.GetGroup(),
		AsOf:          timeOrNil(r.GetAsOf()),
		Refs:          []PendingRef{},
		RefsTotal:     r.GetRefsTotal(),
	}
	for _, p := range r.GetRefs() {
		condition := p.GetTrouble()
		site := SitesOf([]*adminv1.SiteRef{p.GetAt()})[0]
		site.ExactCause = condition.GetExactCause()
		site.Sentences = sentencesOf(p.GetAt(), condition)
		doc.Refs = append(doc.Refs, PendingRef{
			Ref:     p.GetRef(),
			Site:    site,
			Cause:   condition.GetCause(),
			Summary: condition.GetSummary(),
			Mend:    condition.GetMend(),
		})
	}
	return doc
}
