// Package restored formats the report of "fanoutctl restore --finish". After headquarters was restored from a
// backup, the groups may have newer tags and settings than the backup. The report lists what headquarters
// takes back from them, and what a person must decide.
package restored

import (
	"fmt"
	"strings"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/view"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Limits for the lists in the text of a report.
const (
	maxNames = 10 // names in one sentence
	maxTaken = 20 // refs that headquarters takes back
)

// Report is the result of "restore --finish". It mirrors treev1.RecoveryReport.
//
// Headquarters "takes back" a ref or a setting when it adopts the newer value that the groups have. A group
// "follows" when it has accepted the restored headquarters in place of the old one.
type Report struct {
	SchemaVersion int    `json:"schemaVersion"`
	Finished      bool   `json:"finished"`   // headquarters publishes, and serves its groups
	Succession    uint32 `json:"succession"` // the number of this headquarters; a restore increases it

	Answered []string `json:"answered,omitempty"` // the groups that have reported
	Missing  []string `json:"missing,omitempty"`  // the groups directly below headquarters that have not reported

	// Taken lists some of the refs that headquarters takes back from the groups. TakenTotal counts all of them.
	Taken      []Ref `json:"taken,omitempty"`
	TakenTotal int   `json:"takenTotal"`
	// Undecided lists some of the refs for which a person must choose an image. UndecidedTotal counts all of them.
	Undecided      []Ref `json:"undecided,omitempty"`
	UndecidedTotal int   `json:"undecidedTotal"`
	// Settings lists the kinds of settings that were newer in the groups, and are taken back.
	Settings []string `json:"settings,omitempty"`

	Held        []string `json:"held,omitempty"`        // the repositories whose pushes wait for a policy
	TooOld      []string `json:"tooOld,omitempty"`      // the groups that follow only after an upgrade
	Unsigned    []string `json:"unsigned,omitempty"`    // the groups that can't verify this headquarters
	Unverified  int      `json:"unverified,omitempty"`  // the number of records without a valid signature
	Former      string   `json:"former,omitempty"`      // an address at which the old headquarters still answers
	Rivals      []string `json:"rivals,omitempty"`      // the epochs of other restores that groups follow
	Unfollowed  bool     `json:"unfollowed,omitempty"`  // the restore is finished, but no group has followed
	LostBudgets []string `json:"lostBudgets,omitempty"` // the budgets that differ between groups and backup
}

// Ref is a ref that has changed since the backup.
type Ref struct {
	Ref           string  `json:"ref"`
	Images        []Image `json:"images"`
	Rollout       string  `json:"rollout,omitempty"`       // the restored rollout that decides an undecided ref
	Plan          string  `json:"plan,omitempty"`          // the plan that the ref's policy names
	NeedsApproval bool    `json:"needsApproval,omitempty"` // the policy refuses a plan without an approval
}

// Image is the image that some groups serve for a ref. Empty Groups stand for all groups. An empty Digest
// means that the groups do not have the tag.
type Image struct {
	Digest string   `json:"digest,omitempty"`
	Groups []string `json:"groups,omitempty"`
}

// Of converts the report that an agent has sent.
func Of(r *treev1.RecoveryReport) Report {
	return Report{
		SchemaVersion:  view.SchemaVersion,
		Finished:       r.GetFinished(),
		Succession:     r.GetSuccession(),
		Answered:       r.GetAnswered(),
		Missing:        r.GetMissing(),
		Taken:          refsOf(r.GetTaken()),
		TakenTotal:     int(r.GetTakenTotal()),
		Undecided:      refsOf(r.GetUndecided()),
		UndecidedTotal: int(r.GetUndecidedTotal()),
		Settings:       r.GetSettings(),
		Held:           r.GetHeld(),
		TooOld:         r.GetTooOld(),
		Unsigned:       r.GetUnsigned(),
		Unverified:     int(r.GetUnverified()),
		Former:         r.GetFormer(),
		Rivals:         r.GetRivals(),
		Unfollowed:     r.GetUnfollowed(),
		LostBudgets:    r.GetLostBudgets(),
	}
}

func refsOf(list []*treev1.NewerRef) (refs []Ref) {
	for _, r := range list {
		ref := Ref{Ref: r.GetRef(), Rollout: r.GetRollout(), Plan: r.GetPlan(), NeedsApproval: r.GetNeedsApproval()}
		for _, image := range r.GetImages() {
			ref.Images = append(ref.Images, Image{image.GetDigest(), image.GetGroups()})
		}
		refs = append(refs, ref)
	}
	return refs
}

// textBuilder collects the lines of the report's text. It makes each line safe to print, because all names
// come from other machines.
type textBuilder struct{ strings.Builder }

// add appends a formatted line. It cleans only the text after the indentation, which it keeps.
func (l *textBuilder) add(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	words := strings.TrimLeft(text, " ")
	indentation := strings.TrimSuffix(text, words)
	l.WriteString(indentation + view.Clean(words) + "\n")
}

// addNames appends a line with names as the only argument for format. It does nothing if names is empty.
func (l *textBuilder) addNames(format string, names []string) {
	if len(names) > 0 {
		l.add(format, phrase.List(names, maxNames))
	}
}

// Text returns the report for a terminal.
func (r Report) Text(view.Style) string {
	var out textBuilder
	out.addNames("Answered: %s.", r.Answered)
	out.addNames("No answer from %s. What is newer there stays there, and status will list it.", r.Missing)
	r.addTakenBack(&out)
	r.addUndecided(&out)

	if r.Unverified > 0 {
		out.add("Ignored %s without a valid signature. The sites keep those tags.", phrase.Count(r.Unverified, "record"))
	}
	out.addNames("Pushes to %s wait, since a policy may be lost. Apply it, or run: fanoutctl restore --finish --without-policies", r.Held)
	out.addNames("These groups follow when you have upgraded their agents: %s.", r.TooOld)
	out.addNames("These groups can't verify this headquarters: %s. Run this at each, from the top down: fanoutctl epoch accept", r.Unsigned)
	out.addNames("Warning: the groups had other budgets than this headquarters: %s.", r.LostBudgets)

	out.add("Policies, plans and budgets are those of the backup. To apply later ones, run: fanoutctl apply -f DIR")
	if r.Unfollowed {
		out.add("No group has followed yet. Until one does, this headquarters changes no registry but an embedded one, and it " +
			"suspends itself if the old one answers.")
	}

	if r.Finished {
		out.add("The restore is finished, as succession %d. To see the groups follow, run: fanoutctl status", r.Succession)
		return out.String()
	}

	out.addNames("Some groups follow another restored headquarters. To replace it, add --replace for: %s", r.Rivals)
	if r.Former != "" {
		out.add("The old headquarters still answers at %s, so this one can't take its place.", r.Former)
	}
	out.add("The restore is not finished, so nothing is published.")
	return out.String()
}

// addTakenBack appends the settings and refs that headquarters takes back from the groups.
func (r Report) addTakenBack(out *textBuilder) {
	verb := "takes"
	if r.Finished {
		verb = "has taken"
	}
	out.addNames("Headquarters "+verb+" back newer settings: %s.", r.Settings)

	if r.TakenTotal == 0 {
		return
	}

	out.add("Headquarters %s back %s:", verb, phrase.Count(r.TakenTotal, "newer ref"))
	listed := r.Taken[:min(len(r.Taken), maxTaken)]
	for _, ref := range listed {
		var images []string
		for _, image := range ref.Images {
			images = append(images, image.String())
		}
		out.add("  %s: %s", ref.Ref, strings.Join(images, "; "))
	}
	if more := r.TakenTotal - len(listed); more > 0 {
		out.add("  and %d more", more)
	}
}

// addUndecided appends the refs for which a person must choose an image, with the commands for each choice.
func (r Report) addUndecided(out *textBuilder) {
	if r.UndecidedTotal == 0 {
		return
	}
	out.add("For %s, the groups differ or some have not answered. Each keeps its image until you choose one:",
		phrase.Count(r.UndecidedTotal, "ref"))
	if !r.Finished {
		out.add("  These commands work once the restore is finished.")
	}

	for _, ref := range r.Undecided {
		ref.addChoices(out)
	}

	if more := r.UndecidedTotal - len(r.Undecided); more > 0 {
		out.add("  and %d more, which this command lists after those", more)
	}
}

// addChoices appends the images of an undecided ref, and the commands that choose among them.
func (r Ref) addChoices(out *textBuilder) {
	if r.Rollout != "" {
		// A restored rollout decides this ref, so the choice is whether to resume it or to roll it back.
		for _, image := range r.Images {
			out.add("  %s: %s", r.Ref, image)
		}
		out.add("    fanoutctl rollout resume %s", r.Rollout)
		out.add("    fanoutctl rollout rollback %s", r.Rollout)
		return
	}

	for _, image := range r.Images {
		out.add("  %s: %s", r.Ref, image)
		out.add("    %s", r.commandToChoose(image))
	}
}

// commandToChoose returns the command that gives the image to all groups. Unless the ref's policy names a
// plan, the command ends with a shell comment that explains its effect or what it still needs.
func (r Ref) commandToChoose(image Image) string {
	repository, tag, _ := strings.Cut(r.Ref, ":")
	promote := fmt.Sprintf("fanoutctl promote %s@%s --as %s", repository, image.Digest, tag)
	switch {
	case image.Digest == "":
		return "fanoutctl unpublish " + r.Ref + "  # at all groups at once"
	case r.Plan != "":
		return promote + " --plan " + r.Plan
	case r.NeedsApproval:
		return promote + " --plan PLAN  # the policy requires one with an approval"
	}
	return promote + "  # to all groups at once, unless you add --plan"
}

// String returns the short digest of the image, and the groups that serve it.
func (i Image) String() string {
	text := digests.Short(i.Digest)
	if i.Digest == "" {
		text = "no image"
	}
	if len(i.Groups) > 0 {
		text += " at " + phrase.List(i.Groups, maxNames)
	}
	return text
}
