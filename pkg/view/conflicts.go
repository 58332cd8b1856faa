package view

import (
	"cmp"
	"slices"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Conflicts is the document of `conflicts`.
type Conflicts struct {
	SchemaVersion int        `json:"schemaVersion"`
	Conflicts     []Conflict `json:"conflicts"`
	// Undecided is the number of tags that are undecided or in conflict since a restore of headquarters.
	Undecided int `json:"undecided,omitempty"`
}

// Conflict describes a push that lost to another push of the same ref, at a different registry of
// headquarters.
type Conflict struct {
	Ref string `json:"ref"`
	// Winner is the push that the ref pointed to when the conflict was found. It may have been replaced since.
	Winner Push `json:"winner"`
	Loser  Push `json:"loser"`
	// Now is the push that the ref points to now.
	Now     Push       `json:"now"`
	NotedAt *time.Time `json:"notedAt,omitempty"`
	Reason  string     `json:"reason"`
}

// hasVersion reports whether a version is known for any image of the conflict.
func (c Conflict) hasVersion() bool {
	return cmp.Or(c.Winner.Version, c.Loser.Version, c.Now.Version) != ""
}

// Push is one side of a Conflict. An empty digest means that the tag was deleted.
type Push struct {
	Digest   string     `json:"digest"`
	Site     string     `json:"site"`
	PushedAt *time.Time `json:"pushedAt,omitempty"`
	// PushedBy is the user who pushed, if the registry reported that.
	PushedBy    string `json:"pushedBy,omitempty"`
	PublishedBy string `json:"publishedBy,omitempty"`
	Revision    uint64 `json:"revision,omitempty"`
	// Version is a numbered tag of the same image, such as "2.5.0". It is empty if the ref's own tag is the
	// version, or if none is known.
	Version string `json:"version,omitempty"`
}

// author returns who made the push, as far as that is known. "webhook" and "sweep" in PublishedBy are not
// users, but the ways in which the agent found the push.
func (p Push) author() string {
	switch {
	case p.PushedBy != "":
		return p.PushedBy
	case p.PublishedBy != "" && p.PublishedBy != "webhook" && p.PublishedBy != "sweep":
		return p.PublishedBy
	case p.Site != "":
		return "push at " + p.Site
	}
	return "unknown"
}

// ConflictsOf converts the response of Conflicts to its document.
func ConflictsOf(resp *adminv1.ConflictsResponse) Conflicts {
	pushOf := func(x *adminv1.ConflictSide) Push {
		return Push{
			Digest:      x.GetDigest(),
			Version:     x.GetVersion(),
			Site:        x.GetSite(),
			PushedAt:    timeOrNil(x.GetPushedAt()),
			PushedBy:    x.GetPushedBy(),
			PublishedBy: x.GetPublishedBy(),
			Revision:    x.GetRevision(),
		}
	}

	doc := Conflicts{SchemaVersion: SchemaVersion, Conflicts: []Conflict{}}
	doc.Undecided = int(resp.GetUndecided())
	for _, c := range resp.GetConflicts() {
		doc.Conflicts = append(doc.Conflicts, Conflict{
			Ref:     c.GetRef(),
			Winner:  pushOf(c.GetWinner()),
			Loser:   pushOf(c.GetLoser()),
			Now:     pushOf(c.GetNow()),
			NotedAt: timeOrNil(c.GetNotedAt()),
			Reason:  c.GetReason(),
		})
	}
	return doc
}

// Text returns a line for each push. The digests are complete, because the user needs one of them to resolve a
// conflict.
//
// The conflicts of one ref must be next to each other in the list. If the ref no longer points to the last
// winner, an extra line shows its current digest.
func (c Conflicts) Text(style Style) string {
	if len(c.Conflicts) == 0 && c.Undecided > 0 {
		return "Undecided or in conflict since a restore: " + Plural(c.Undecided, "tag") +
			". See: fanoutctl restore --finish --dry-run\n"
	}
	if len(c.Conflicts) == 0 {
		return "No conflicts.\n"
	}

	head := []string{"REF", "WHAT", "DIGEST", "SITE", "PUSHED", "BY"}
	withVersions := slices.ContainsFunc(c.Conflicts, func(x Conflict) bool { return x.hasVersion() })
	if withVersions {
		head = append(head, "VERSION")
	}

	var rows [][]cell
	for i, conflict := range c.Conflicts {
		rows = append(rows, conflict.Loser.row(conflict.Ref, "lost", withVersions))

		// A winner is displayed only once, after the last push that lost to it.
		isLastOfRef := i+1 == len(c.Conflicts) || c.Conflicts[i+1].Ref != conflict.Ref
		if !isLastOfRef && c.Conflicts[i+1].Winner.Digest == conflict.Winner.Digest {
			continue
		}
		if conflict.Winner.Digest == conflict.Now.Digest {
			rows = append(rows, conflict.Winner.row(conflict.Ref, "won, current", withVersions))
			continue
		}
		rows = append(rows, conflict.Winner.row(conflict.Ref, "won", withVersions))

		knowsCurrent := conflict.Now.Revision > 0
		if isLastOfRef && knowsCurrent {
			rows = append(rows, conflict.Now.row(conflict.Ref, "current", withVersions))
		}
	}

	advice := "\nTo resolve a conflict, run: fanoutctl conflicts settle REF --keep DIGEST\n"
	isDeleted := func(x Conflict) bool { return x.Now.Revision > 0 && x.Now.Digest == "" }
	if slices.ContainsFunc(c.Conflicts, isDeleted) {
		advice += "To leave a deleted tag deleted, use --keep none.\n"
	}
	return table(style, head, rows) + advice
}

// row returns the row of a push in the table of conflicts. what says how the push has fared.
func (p Push) row(ref, what string, withVersion bool) []cell {
	cells := []cell{
		plain(ref),
		plain(what),
		plain(cmp.Or(p.Digest, "(deleted)")),
		plain(p.Site),
		plain(timeText(p.PushedAt)),
		plain(p.author()),
	}
	if withVersion {
		cells = append(cells, plain(p.Version))
	}
	return cells
}
