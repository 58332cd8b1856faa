package problem

import (
	"fmt"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/pasted"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/reasons"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Rollout contains the facts about an active or ended rollout from which its problems are derived. A rollout
// gives a release, which is a set of images, to the groups in several steps that are called waves.
type Rollout struct {
	ID string
	// Title names the images of the rollout. See the function Title.
	Title string
	// Wave is the position and the name of the current wave, such as "2/3 cities". It is empty after the last wave.
	Wave  string
	Phase string
	// Reason explains the phase.
	Reason *sentence.Sentence
	// Since is when the phase began. It is nil if that is unknown.
	Since *time.Time
	Ended bool
	// Repositories are the repositories whose tags the rollout moves.
	Repositories []string

	// Awaited lists the groups that the wave waits for although they can't get the release now. The wave can't
	// skip them, because no group has tested the release yet. It also lists the groups of earlier waves that must
	// become healthy again. The list is empty while the rollout is paused.
	Awaited []string
	// Failed lists the failed groups while the rollout is paused.
	Failed []string
	// UnknownHealth lists the groups that hold up the wave because they do not report the health of the release.
	UnknownHealth []UnknownHealth

	// LeftBehind lists the groups that may still have the release, because the rollback has stopped waiting
	// for them.
	LeftBehind []string
	// StillRunning lists the groups whose clusters run the release although it was rolled back.
	StillRunning []string
	// MayStillRun lists the groups without a current report that ran the release before the rollback.
	MayStillRun []string
	// WithoutTag lists some of the workloads whose tag the rollback has removed, each as "WORKLOAD (GROUP)".
	WithoutTag []string
	// KeptBy lists the groups that serve the release after its rollback, because they had it before the rollout.
	KeptBy []string
	// KeptFix is the command line that takes the release back from the groups in KeptBy.
	KeptFix string
}

// UnknownHealth describes a group that a wave waits for, because the group does not report whether the release
// is healthy there.
type UnknownHealth struct {
	Group  string
	Since  time.Time // when the wave began to wait for the group
	Reason *sentence.Sentence
}

// RolloutOf extracts the facts from a rollout as the catalog stores it.
func RolloutOf(r *catalogv1.Rollout) Rollout {
	facts := Rollout{
		ID:      r.GetId(),
		Title:   Title(r),
		Phase:   r.GetPhase(),
		Since:   phaseStart(r),
		Ended:   r.GetEnded() != nil,
		Reason:  sentence.Stored(r.GetReason(), r.GetWhy()),
		KeptFix: commandsToReplaceKept(r.GetKept()),
	}
	if i := int(r.GetWave()); i < len(r.GetWaves()) {
		facts.Wave = fmt.Sprintf("%d/%d %s", i+1, len(r.GetWaves()), r.GetWaves()[i].GetName())
	}

	for _, item := range r.GetItems() {
		facts.Repositories = append(facts.Repositories, item.GetRepository())
	}
	for _, g := range r.GetGroups() {
		facts.addGroup(r, g)
	}
	return facts
}

// phaseStart returns when the current phase of a rollout began, or nil if that is unknown. The steps are the
// rollout's history, and several steps in a row can have the same phase.
func phaseStart(r *catalogv1.Rollout) (start *time.Time) {
	for _, step := range slices.Backward(r.GetSteps()) {
		if step.GetPhase() != r.GetPhase() {
			break
		}
		start = timeOrNil(step.GetAt())
	}
	return start
}

// addGroup adds the group g of the rollout r to each list in facts that applies to g.
func (facts *Rollout) addGroup(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) {
	path := g.GetGroup()
	health := g.GetRunning().GetState()

	if g.GetAwaited() && r.GetPhase() != catalog.RolloutPaused {
		facts.Awaited = append(facts.Awaited, path)
	}
	if g.GetPhase() == catalog.GroupFailed && r.GetPhase() == catalog.RolloutPaused {
		facts.Failed = append(facts.Failed, path)
	}

	if catalog.LeftBehind(r, g) {
		facts.LeftBehind = append(facts.LeftBehind, path)
	}
	if g.GetKeepsRelease() {
		facts.KeptBy = append(facts.KeptBy, path)
	}
	for _, workload := range g.GetRunning().GetWithoutTag() {
		facts.WithoutTag = append(facts.WithoutTag, workload+" ("+path+")")
	}

	holdsUpWave := g.GetPhase() == catalog.GroupRunning && running.AwaitsHealth(r, g)
	if holdsUpWave && health == running.Unknown {
		facts.UnknownHealth = append(facts.UnknownHealth, UnknownHealth{
			Group:  path,
			Since:  g.GetSince().AsTime(),
			Reason: reasons.Running(g.GetRunning()),
		})
	}

	// The remaining lists apply only after a rollback.
	wasRolledBack := r.GetUndone() != nil
	if !wasRolledBack {
		return
	}
	switch health {
	case "", running.NotDeployed, running.Unused:
		return // no cluster of the group has reported that it runs the release
	case running.Unknown:
		facts.MayStillRun = append(facts.MayStillRun, path)
	default:
		facts.StillRunning = append(facts.StillRunning, path)
	}
}

// commandsToReplaceKept returns a command line that takes back the images which a rollback has left in place.
// If a ref had an earlier image, the command promotes that image. Otherwise it unpublishes the ref.
func commandsToReplaceKept(kept []*catalogv1.KeptImage) string {
	var earlierImages, commands []string
	for _, image := range kept {
		if image.GetEarlier() == "" {
			commands = append(commands, "fanoutctl unpublish "+image.GetRef())
		} else {
			earlierImages = append(earlierImages, image.GetRef()+"@"+image.GetEarlier())
		}
	}

	if len(earlierImages) > 0 {
		commands = slices.Insert(commands, 0, "fanoutctl promote "+strings.Join(earlierImages, " "))
	}
	return strings.Join(commands, " && ")
}

// Title returns a short name for the images that a rollout delivers. For example, "shop/web:live (2.0) +1"
// means that shop/web:live gets the image of the tag 2.0, and that the rollout has one more ref.
func Title(r *catalogv1.Rollout) string {
	// The items are the refs whose tags the rollout moves. The unchanged refs were promoted with them, but all
	// groups served their images already.
	items := slices.Concat(r.GetItems(), r.GetUnchanged())
	if len(items) == 0 {
		return ""
	}

	release := ""
	if file := r.GetRelease(); file != nil {
		release = file.GetName() + " " + file.GetVersion()
	}

	first := items[0]
	ref := first.GetRepository() + ":" + first.GetTag()
	source := first.GetSourceRepository() + ":" + first.GetSourceTag()
	return TitleOf(release, ref, source, len(items))
}

// TitleOf builds the same text as Title from its parts:
//
//   - release is the name and version of the rollout's release file, or empty if there is no such file.
//   - ref is the first ref of the rollout.
//   - source is the ref from which the image of ref was promoted.
//   - refCount is the number of all refs.
func TitleOf(release, ref, source string, refCount int) string {
	repository, tag, _ := strings.Cut(ref, ":")
	_, sourceTag, _ := strings.Cut(source, ":")

	title := ref
	switch {
	case release != "":
		title = release + ": " + ref
	case sourceTag != "" && sourceTag != tag:
		// Add the source in the form that people write. Omit its repository if that is the repository of ref.
		shortSource := strings.TrimPrefix(pasted.FormatPins(source), repository+":")
		title += " (" + shortSource + ")"
	}

	if refCount > 1 {
		title += fmt.Sprintf(" +%d", refCount-1)
	}
	return title
}

// addRollout adds the problems of a rollout: the groups that still have the release after a rollback, and the
// reason why an active rollout does not continue by itself.
func (l *list) addRollout(r Rollout) {
	// p has the fields that all problems of the rollout share. It suggests only to look at the rollout:
	// "rollout resume" would accept the failures, and "rollout skip" is not the first thing to try.
	p := Problem{
		Subject: Subject{Rollout: r.ID},
		Since:   r.Since,
		Args:    map[string]string{"title": r.Title, "wave": r.Wave},
		Command: "fanoutctl rollout show " + r.ID,
	}

	if groups := l.groupsLeftBehind(r); len(groups) > 0 {
		behind := p
		behind.Cause = cause.RollbackIncomplete
		behind.Affected = groups
		behind.Summary = sentence.Quote("may still serve " + r.Title + ", which was rolled back")
		behind.Fix = sentence.New("fix-rollback-incomplete", "bring these groups back, or end their freeze")
		l.add(behind)
	}

	if groups := l.filterInTree(r.KeptBy); len(groups) > 0 {
		kept := p
		kept.Cause = cause.RollbackKept
		kept.Affected = groups
		kept.Command = r.KeptFix
		kept.Summary = sentence.New("rollback-kept",
			"still serves %s, which was rolled back, since it had that image before the rollout", r.Title)
		kept.Fix = sentence.New("fix-rollback-kept", "take the image back from these groups")
		l.add(kept)
	}

	l.addStillRunning(r, p)

	if !r.Ended {
		l.addWaitingRollout(r, p)
	}
}

// addWaitingRollout adds the reason why an active rollout does not continue by itself, if there is one. p has the
// fields that all problems of the rollout share.
func (l *list) addWaitingRollout(r Rollout, p Problem) {
	// A wait for another region, or for an approval at headquarters, is no problem of this region. In that case,
	// list only the region's own groups whose health is unknown.
	if l.isRegion() && !l.hasAwaitedOrFailedGroup(r) {
		isElsewhere := func(x UnknownHealth) bool { return !l.isInTree(x.Group) }
		r.UnknownHealth = slices.DeleteFunc(slices.Clone(r.UnknownHealth), isElsewhere)
		l.addUnknownHealth(r, p)
		return
	}

	switch {
	case r.Phase == catalog.RolloutAwaitingApproval:
		p.Cause = cause.RolloutApproval
		p.Command = "fanoutctl rollout approve " + r.ID
	case r.Phase == catalog.RolloutPaused:
		p.Cause = cause.RolloutPaused
	case len(r.Awaited) > 0:
		// The wave waits for a canary, a first group that tests the release.
		p.Cause = cause.RolloutCanary
	default:
		// Nothing waits for a person, but the wave may still lack health reports.
		l.addUnknownHealth(r, p)
		return
	}

	p.State = r.Phase
	p.Summary = r.Reason
	l.add(p)
}

// isRegion reports whether the tree begins below headquarters. An agent there sees only its own region.
func (l *list) isRegion() bool {
	groups := l.Tree.GetGroups()
	if len(groups) == 0 {
		return false
	}
	top := groups[0]
	return grouppath.Parent(top.GetGroup()) != ""
}

// hasAwaitedOrFailedGroup reports whether the tree has a group that the rollout waits for, or that has failed.
func (l *list) hasAwaitedOrFailedGroup(r Rollout) bool {
	return slices.ContainsFunc(r.Awaited, l.isInTree) || slices.ContainsFunc(r.Failed, l.isInTree)
}

// groupsLeftBehind returns the groups that a rollback has not reached. It includes a group only if the group
// is still in the tree, and fanout may change a tag of the rollout at one of its sites.
func (l *list) groupsLeftBehind(r Rollout) (groups []string) {
	mayChangeAnyTag := func(s *site) bool {
		return slices.ContainsFunc(r.Repositories, func(repository string) bool { return mayChangeTags(s, repository) })
	}

	for _, g := range l.Tree.GetGroups() {
		if slices.Contains(r.LeftBehind, g.GetGroup()) && slices.ContainsFunc(g.GetMembers(), mayChangeAnyTag) {
			groups = append(groups, g.GetGroup())
		}
	}
	return groups
}

// mayChangeTags reports whether fanout may change the tags of a repository at a site. Only shadow mode limits
// that. In this mode, Harbor's own replication still delivers the images, except in the repositories that the
// site has taken over.
func mayChangeTags(s *site, repository string) bool {
	shadow := s.GetShadow()
	if shadow == nil {
		return true // the site is not in shadow mode
	}
	if patterns := shadow.GetRepositories(); len(patterns) > 0 {
		return catalog.MatchPatterns(patterns, nil /* exclude */, repository)
	}

	// An older agent names only the replication rules that it has taken over. Such a rule may cover any
	// repository.
	return len(shadow.GetTakenOver()) > 0
}
