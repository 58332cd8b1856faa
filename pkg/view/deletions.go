package view

import (
	"strings"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Deletions is the document of `deletions`. At headquarters, it lists the tags that were deleted from one
// registry, but not yet at the other sites. Below headquarters, it lists the tags that a change of the group's
// subscription would remove.
type Deletions struct {
	SchemaVersion int        `json:"schemaVersion"`
	Deletions     []Deletion `json:"deletions"`
	// Group is the group below headquarters to which the deletions belong. It is empty at headquarters.
	Group string `json:"group,omitempty"`
	// Subscriptions are the changes that wait for approval in the answering group, and in the groups below it.
	Subscriptions []WaitingSubscription `json:"subscriptions,omitempty"`
}

// WaitingSubscription is a change of a group's subscription that waits for approval. Summary describes what it
// would remove, and Mend what the user can do.
type WaitingSubscription struct {
	Group   string `json:"group"`
	Summary string `json:"summary"`
	Mend    string `json:"mend"`
}

// Deletion is a tag that was deleted from one registry.
type Deletion struct {
	Ref     string     `json:"ref"`
	Digest  string     `json:"digest"`
	Site    string     `json:"site"`
	NotedAt *time.Time `json:"notedAt,omitempty"`
	// State is one of these:
	//   - held: the deletion waits for an operator's approval.
	//   - noted: the deletion is about to be applied at all sites.
	//   - restoring: the tag is being restored.
	//   - expiring: the deletion is not applied at other sites, and the ref's record has not expired yet.
	State string `json:"state"`
	// Lost means that the tag is recent, and that another registry of headquarters still has it.
	Lost bool `json:"lost,omitempty"`
}

// DeletionsOf converts the response of Deletions to its document.
func DeletionsOf(resp *adminv1.DeletionsResponse) Deletions {
	doc := Deletions{SchemaVersion: SchemaVersion, Deletions: []Deletion{}, Group: resp.GetGroup()}
	for _, w := range resp.GetSubscriptions() {
		doc.Subscriptions = append(doc.Subscriptions, WaitingSubscription{
			Group:   w.GetGroup(),
			Summary: w.GetSummary(),
			Mend:    w.GetMend(),
		})
	}

	for _, d := range resp.GetDeletions() {
		doc.Deletions = append(doc.Deletions, Deletion{
			Ref:     d.GetRef(),
			Digest:  d.GetDigest(),
			Site:    d.GetSite(),
			NotedAt: timeOrNil(d.GetNotedAt()),
			State:   d.GetState(),
			Lost:    d.GetLost(),
		})
	}
	return doc
}

// Text returns a line for each deletion, and the commands if a decision is needed.
func (d Deletions) Text(style Style) string {
	if len(d.Deletions)+len(d.Subscriptions) == 0 {
		return "No deletions need a decision.\n"
	}

	var parts []string
	if len(d.Deletions) > 0 {
		if isAtHeadquarters := d.Group == ""; isAtHeadquarters {
			parts = append(parts, d.headquartersText(style))
		} else {
			parts = append(parts, d.groupText(style))
		}
	}
	parts = append(parts, d.subscriptionParagraphs()...)
	return strings.Join(parts, "\n")
}

// groupText lists the tags that a change of the subscription would remove in a group below headquarters.
func (d Deletions) groupText(style Style) string {
	var rows [][]cell
	for _, x := range d.Deletions {
		rows = append(rows, []cell{plain(x.Ref), plain(x.Site), plain(x.Digest)})
	}
	return table(style, []string{"REF", "WOULD BE REMOVED AT", "DIGEST"}, rows)
}

// subscriptionParagraphs returns a paragraph for each of the first maxTodos waiting subscriptions, and one that
// counts the others.
func (d Deletions) subscriptionParagraphs() (paragraphs []string) {
	for _, w := range d.Subscriptions[:min(len(d.Subscriptions), maxTodos)] {
		text := "In " + w.Group + ", " + w.Summary + ".\n"
		// The document lists only the tags of its own group.
		if w.Group != d.Group {
			text += "To list the tags, run: fanoutctl deletions list --group " + w.Group + "\n"
		}
		paragraphs = append(paragraphs, text+"To decide, "+w.Mend+".\n")
	}

	if more := len(d.Subscriptions) - maxTodos; more > 0 {
		moreGroups := Plural(more, "more group")
		paragraphs = append(paragraphs, "The subscription also waits in "+moreGroups+"; -o yaml lists all.\n")
	}
	return paragraphs
}

// headquartersText lists the tags that were deleted from registries of headquarters, and the commands that
// decide about them.
func (d Deletions) headquartersText(style Style) string {
	rows := make([][]cell, 0, len(d.Deletions))
	var held, lost int
	for _, x := range d.Deletions {
		state := x.State
		if x.Lost {
			state += " (lost)"
			lost++
		}
		rows = append(rows, []cell{plain(x.Ref), plain(x.Site), plain(state), plain(timeText(x.NotedAt)), plain(x.Digest)})
		if x.State == "held" {
			held++
		}
	}

	text := table(style, []string{"REF", "DELETED AT", "STATE", "SEEN", "DIGEST ELSEWHERE"}, rows)
	if held > 0 {
		text += "\n" + Plural(held, "deletion") +
			" held. To delete the tags at every site, run: fanoutctl deletions allow REF… | --all\n" +
			"To restore the tags, run: fanoutctl deletions restore REF… | --all\n"
	}
	if lost > 0 {
		text += "\n" + Plural(lost, "tag") + " lost. To restore the tags, run: fanoutctl deletions restore REF… | --all\n" +
			"If they were deleted on purpose, delete them in the other registries of headquarters, too.\n" +
			"To delete them at every site, run: fanoutctl deletions allow REF…\n"
	}
	return text
}

// Settled is the document of `deletions allow` and `deletions restore`.
type Settled struct {
	SchemaVersion int `json:"schemaVersion"`
	// Settled is the number of tags to which the command was applied.
	Settled uint32 `json:"settled"`
	// Changed is the number of tags that changed in the meantime and were left alone.
	Changed uint32 `json:"changed,omitempty"`
	// What describes what happens to these tags, such as "will be restored". Only Text uses it.
	What string `json:"-"`
}

// Text returns one line with the numbers of settled and of changed tags.
func (x Settled) Text(Style) string {
	text := Plural(int(x.Settled), "tag") + " " + x.What
	if x.Changed > 0 {
		text += "; " + Plural(int(x.Changed), "tag") + " changed in the meantime; to check, run: fanoutctl deletions list"
	}
	return text + "\n"
}
