package view

import (
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Where is the document of `where`. It describes the state of one ref at every site.
type Where struct {
	SchemaVersion int    `json:"schemaVersion"`
	Ref           string `json:"ref"`
	// Revision is the revision of the ref's record in the catalog. Digest is the image that the record names,
	// or empty if the ref is deleted.
	Revision uint64 `json:"revision"`
	Digest   string `json:"digest"`
	// Held is the digest that waits for a promotion or a wave. It is set if the group of the responding agent
	// still has another digest, or none.
	Held  string     `json:"held,omitempty"`
	AsOf  *time.Time `json:"asOf,omitempty"`
	Sites []Site     `json:"sites"`

	// Unpublished lists the pushes of the ref to headquarters that are not published yet, newest first.
	Unpublished []Unpublished `json:"unpublished,omitempty"`
	// Notes are additional explanations.
	Notes []string `json:"notes,omitempty"`
	// Limits explains why the document may be incomplete: a group is cut off from its parent, or has no
	// leader.
	Limits
	// Unread lists the registries at headquarters whose newer pushes are not known, as in a Tree.
	Unread []UnreadRegistry `json:"unread,omitempty"`

	// Size is the size of the image in bytes, or 0 if it is not known.
	Size int64 `json:"size,omitempty"`
	// Purged lists the digests of the purged images, if the ref was purged.
	Purged []string `json:"purged,omitempty"`
	// Tags lists all tags of the repository, newest first, if the request had no tag. The rest of the document
	// then describes the tag "latest", and is empty if there is no such tag.
	Tags []Image `json:"tags,omitempty"`
	// Version and HeldVersion are the versions of Digest and Held, such as "2.5.0". They are taken from other
	// tags of the same image, and are empty if there is no such tag.
	Version     string `json:"version,omitempty"`
	HeldVersion string `json:"heldVersion,omitempty"`
	// Running lists the groups whose clusters report which images they run.
	Running []groupWorkloads `json:"running,omitempty"`
}

// Site is the state of one ref at one site.
type Site struct {
	Site  string `json:"site"`
	Group string `json:"group"`
	State string `json:"state"`
	// Digest is the digest that the site serves, and Want is the digest that it should serve. Reason explains
	// a difference.
	Digest string `json:"digest"`
	Want   string `json:"want"`
	Reason string `json:"reason"`
	// Since is when State began. It is nil if that is not known, for example if the ref is delivered.
	Since       *time.Time `json:"since"`
	BytesLeft   int64      `json:"bytesLeft"`
	NextAttempt *time.Time `json:"nextAttempt,omitempty"`
	// Attempts is the number of consecutive failed attempts.
	Attempts uint32 `json:"attempts"`

	// Cause is the fixed word for Reason. If the more precise ExactCause is set, Cause has the more general
	// cause that earlier versions returned.
	Cause      string `json:"cause,omitempty"`
	ExactCause string `json:"exactCause,omitempty"`
	// Summary describes the cause in one sentence, while Reason has the full error.
	Summary string `json:"summary,omitempty"`
	// Mend describes the fix.
	Mend string `json:"mend,omitempty"`

	// Held is the digest that waits for a promotion or a wave at this site.
	Held string `json:"held,omitempty"`
	// RegistryRef is the ref in the site's registry, if the repository has another name there.
	RegistryRef string `json:"registryRef,omitempty"`
	// Purge is the state of the purge at the site, such as Purged or PurgeWaits. It is empty unless the ref
	// was purged.
	Purge string `json:"purge,omitempty"`
	// Confirmed means that the site has just read Digest from its registry. Otherwise Digest is derived from
	// the site's reports.
	Confirmed bool `json:"confirmed,omitempty"`
	// BytesReceived is how much the site fetched for Digest, and BytesSaved is how much more it would have
	// fetched without deltas. They are set only if the site itself was asked.
	BytesReceived int64 `json:"bytesReceived,omitempty"`
	BytesSaved    int64 `json:"bytesSaved,omitempty"`
	// Version is the version of Digest, or of LastDigest if Digest is empty, such as "2.5.0". It is taken from
	// another tag of the same image.
	Version string `json:"version,omitempty"`

	// LastSeen is the time of the last report from a site that does not answer, and LastDigest is the digest
	// that its tag pointed to at that time. An empty LastDigest means that the site did not have the tag,
	// unless LastUnknown is set.
	LastSeen    *time.Time `json:"lastSeen,omitempty"`
	LastDigest  string     `json:"lastDigest,omitempty"`
	LastUnknown bool       `json:"lastUnknown,omitempty"`
	// Sentences contains the texts above in a form that can be translated.
	Sentences Sentences `json:"sentences,omitzero"`
}

// Pending is the document of /api/v1/pending. It lists the refs that one site does not serve as it should.
type Pending struct {
	SchemaVersion int          `json:"schemaVersion"`
	Site          string       `json:"site"`
	Group         string       `json:"group"`
	AsOf          *time.Time   `json:"asOf,omitempty"`
	Refs          []PendingRef `json:"refs"`
	// RefsTotal is the number of all pending refs. The list in Refs may be shortened.
	RefsTotal uint64 `json:"refsTotal"`
}

// PendingRef is a ref that differs from the catalog at a site. It has the cause and the fix, if they are
// known.
type PendingRef struct {
	Ref string `json:"ref"`
	Site
	// Cause, Summary and Mend hide the fields of Site, so that their keys are present in JSON even if they are
	// empty.
	Cause   string `json:"cause"`
	Summary string `json:"summary"`
	Mend    string `json:"mend"`
}

// WhereOf converts a response to the document of `where`.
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

// SitesOf converts the states of a ref at several sites. The result is never nil. In the messages, Trouble is
// the condition that keeps the ref from being delivered.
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

// PendingOf converts a response to the document of /api/v1/pending.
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
		// At is the state of the ref at the site. SitesOf expects the condition inside At, but this response
		// has it next to At. So fill in the fields that depend on the condition here.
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
