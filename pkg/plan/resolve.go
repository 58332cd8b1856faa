package plan

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Group is a group that headquarters knows.
type Group struct {
	Path   string
	Labels map[string]string
}

// Resolve looks up the groups of each wave, and returns the plan in the form that a rollout stores. A group
// belongs to the first wave that selects it. The following are errors, which are all reported at once:
//
//   - A wave has no groups.
//   - The plan names a path that is not the path of any group.
//   - A pattern or selector of an earlier wave matches a path that a later wave names. The group would then get the
//     release earlier than the plan's author expects.
func Resolve(p *Plan, groups []Group) (*catalogv1.Plan, []Warning, error) {
	r := resolver{plan: p, src: &source{name: cmp.Or(p.file, "plan")}, waveOf: map[string]int{}}
	byPath := func(a, b Group) int { return strings.Compare(a.Path, b.Path) }
	for _, g := range slices.SortedFunc(slices.Values(groups), byPath) {
		isDuplicate := len(r.groups) > 0 && r.groups[len(r.groups)-1].Path == g.Path
		if !isDuplicate {
			r.groups = append(r.groups, g)
		}
	}

	out := &catalogv1.Plan{Name: p.Name, Timezone: p.Timezone}
	for i := range p.Waves {
		out.Waves = append(out.Waves, r.resolveWave(i))
	}
	if err := r.src.err(); err != nil {
		return nil, nil, err
	}

	// Some gates compare a document with its baseline, the answer from before the release. Add the gates that
	// record those answers.
	if baselines := baselineGates(p.Waves); len(baselines) > 0 {
		// Concat makes a copy, because the wave shares its list of gates with p.
		out.Waves[0].Before = slices.Concat(out.Waves[0].Before, baselines)
	}
	if text := phrase.ReversedZone(p.Timezone); text != "" {
		r.warnings = append(r.warnings, Warning{File: p.file, Key: "spec.timezone", Text: text})
	}

	var unselected []string
	for _, g := range r.groups {
		if _, taken := r.waveOf[g.Path]; !taken {
			unselected = append(unselected, g.Path)
		}
	}
	out.AllGroups = len(unselected) == 0
	if !out.AllGroups {
		r.warnings = append(r.warnings, Warning{
			File: p.file,
			Key:  "spec.waves",
			Text: "these groups are in no wave and don't get the release: " + listGroups(unselected),
		})
	}
	return out, r.warnings, nil
}

// WaveFor returns the index of the wave for a group that joined after the plan was resolved. That is the first
// wave that selects the group. If no wave does, it is the last wave, provided that the plan included all
// groups when it was resolved. Otherwise WaveFor returns -1.
func WaveFor(p *catalogv1.Plan, g Group) int {
	for i, w := range p.GetWaves() {
		matchesLabels := len(w.GetMatchLabels()) > 0 && hasLabels(w.GetMatchLabels(), g.Labels)
		if matchesLabels || catalog.MatchPatterns(w.GetPatterns(), nil /* exclude */, g.Path) {
			return i
		}
	}
	if p.GetAllGroups() {
		return len(p.GetWaves()) - 1
	}
	return -1
}

// resolver holds the state of one call of Resolve.
type resolver struct {
	plan *Plan
	// groups are all groups, sorted by path and without duplicates.
	groups []Group

	// waveOf has the index of the wave for the path of each group that a wave has selected so far.
	waveOf map[string]int
	// src collects the errors.
	src      *source
	warnings []Warning
}

func (r *resolver) warn(w *Wave, at place, format string, args ...any) {
	r.warnings = append(r.warnings, Warning{
		File: r.plan.file,
		Line: at.line,
		Key:  at.key,
		Text: "wave " + w.Name + ": " + fmt.Sprintf(format, args...),
	})
}

func (r *resolver) fail(at place, format string, args ...any) {
	r.src.fail(at.line, at.key, format, args...)
}

// selectionNote explains why an entry of a wave selects no groups, or fewer than it matches.
type selectionNote struct {
	at   place
	text string
}

// resolveWave selects the groups of the wave with index i, and returns the wave in its stored form. The
// earlier waves must already be resolved.
func (r *resolver) resolveWave(i int) *catalogv1.Wave {
	w := &r.plan.Waves[i]
	groups := r.selectGroups(i)
	out := &catalogv1.Wave{
		Name:          w.Name,
		Groups:        groups,
		MaxConcurrent: w.MaxConcurrent.Down(len(groups)),
		MaxFailures:   w.MaxFailures.Up(len(groups)),
		Soak:          durationpb.New(w.Soak),
		Before:        w.Before,
		After:         w.After,
		Window:        w.Window,
		OnFailure:     w.OnFailure,
		OnOffline:     w.OnOffline,
		Deadline:      durationpb.New(w.Deadline),
		Patterns:      slices.Clone(w.Groups),
		MatchLabels:   maps.Clone(w.MatchLabels),
		AwaitHealthy:  w.AwaitHealthy,
	}

	// A wave tests the release if it awaits health, or if other waves follow. By default, a wave skips offline
	// groups, and it would test nothing if it skipped them all. So NeedsCanary makes such a wave wait until a
	// group below headquarters has the release.
	testsRelease := w.AwaitHealthy || i+1 < len(r.plan.Waves)
	out.NeedsCanary = w.SkipsOfflineByDefault() && testsRelease

	// The soak needs contact with the groups, unless the file explicitly sets onOffline to "skip".
	alwaysSkips := w.OnOffline == DefaultOnOffline && w.onOfflineSet
	out.SoakNeedsContact = w.Soak > 0 && !alwaysSkips

	r.warnOfMistakes(i, out)
	return out
}

// selectGroups finds the groups of the wave with index i, records them in r.waveOf, and returns their sorted
// paths. It adds an error if the wave gets no group. Otherwise it warns of each entry that selects fewer groups
// than it seems to.
func (r *resolver) selectGroups(i int) []string {
	w := &r.plan.Waves[i]
	var groups []string
	var notes []selectionNote
	if w.MatchLabels != nil {
		matches := func(g Group) bool { return hasLabels(w.MatchLabels, g.Labels) }
		groups, notes = r.addMatching(i, "selector "+labelsText(w.MatchLabels), w.place.child("selector"), matches)
	}

	hasError := false
	for n, entry := range w.Groups {
		at := w.place
		// A plan that is not from a file has no groupPlaces.
		if n < len(w.groupPlaces) {
			at = w.groupPlaces[n]
		}

		if isPattern(entry) {
			matches := func(g Group) bool { return catalog.MatchPatterns([]string{entry}, nil /* exclude */, g.Path) }
			added, patternNotes := r.addMatching(i, entry, at, matches)
			groups = append(groups, added...)
			notes = slices.Concat(notes, patternNotes, r.unmatchedAlternatives(entry, at))
			continue
		}

		added, ok := r.addByPath(i, entry, at)
		if added {
			groups = append(groups, entry)
		}
		hasError = hasError || !ok
	}
	slices.Sort(groups)

	switch {
	case len(groups) > 0:
		for _, note := range notes {
			r.warn(w, note.at, "%s", note.text)
		}
	case !hasError: // otherwise, addByPath has already reported why the wave is empty
		var reasons []string
		for _, note := range notes {
			reasons = append(reasons, note.text)
		}
		r.fail(w.place, "wave %s has no groups: %s; fix its groups or selector, or remove the wave",
			w.Name, strings.Join(reasons, "; "))
	}
	return groups
}

// addMatching adds to a wave each matching group that is in no wave yet, and returns the paths of those
// groups. It also returns notes if nothing matches, or if earlier waves have some of the groups. description
// is the pattern or the selector, for these notes.
func (r *resolver) addMatching(
	waveIndex int, description string, at place, match func(Group) bool,
) (added []string, notes []selectionNote) {
	anyMatches := false
	earlier := map[int][]string{} // the matching groups of each earlier wave
	for _, g := range r.groups {
		if !match(g) {
			continue
		}
		anyMatches = true
		if otherWave, taken := r.waveOf[g.Path]; !taken {
			r.waveOf[g.Path] = waveIndex
			added = append(added, g.Path)
		} else if otherWave < waveIndex {
			earlier[otherWave] = append(earlier[otherWave], g.Path)
		}
	}

	switch {
	case !anyMatches:
		return nil, []selectionNote{{at, description + " matches no group" + pattern.RegexpHint(description)}}
	case description == matchAllPattern && len(added) > 0: // "**" means the remaining groups, so it needs no note
		return added, nil
	}
	for _, otherWave := range slices.Sorted(maps.Keys(earlier)) {
		notes = append(notes, selectionNote{at, fmt.Sprintf("%s also matches groups that are already in wave %s: %s",
			description, r.plan.Waves[otherWave].Name, listGroups(earlier[otherWave]))})
	}
	return added, notes
}

// unmatchedAlternatives returns a note for each alternative of a pattern such as hq/{a,b} that matches no
// group. It returns nil if no alternative matches, since addMatching then reports the whole pattern.
func (r *resolver) unmatchedAlternatives(entry string, at place) (notes []selectionNote) {
	alternatives := pattern.Alternatives(entry)
	for _, alternative := range alternatives {
		matches := func(g Group) bool { return catalog.MatchPatterns([]string{alternative}, nil /* exclude */, g.Path) }
		if !slices.ContainsFunc(r.groups, matches) {
			notes = append(notes, selectionNote{at, alternative + " in " + entry + " matches no group"})
		}
	}

	if len(notes) == len(alternatives) {
		return nil
	}
	return notes
}

// addByPath adds the group with the given path to a wave. There are three outcomes:
//   - The group is added: added and ok are true.
//   - The wave has the group already: only ok is true.
//   - The group does not exist, or is in an earlier wave: addByPath adds an error, and both results are false.
func (r *resolver) addByPath(waveIndex int, path string, at place) (added, ok bool) {
	comparePath := func(g Group, path string) int { return strings.Compare(g.Path, path) }
	if _, known := slices.BinarySearchFunc(r.groups, path, comparePath); !known {
		r.fail(at, "group %s does not exist; check its spelling, or list the groups with fanoutctl tree", path)
		return false, false
	}

	otherWave, taken := r.waveOf[path]
	switch {
	case !taken:
		r.waveOf[path] = waveIndex
		return true, true
	case otherWave < waveIndex:
		r.fail(at,
			"%s is already in the earlier wave %s; change that wave so that it doesn't match the group, or remove the group here",
			path, r.plan.Waves[otherWave].Name)
		return false, false
	}
	return false, true
}

// warnOfMistakes adds warnings about likely mistakes in the wave with index i. out is that wave in its
// resolved form.
func (r *resolver) warnOfMistakes(i int, out *catalogv1.Wave) {
	w := &r.plan.Waves[i]
	if n := uint32(len(out.Groups)); n > 0 && out.MaxFailures >= n {
		r.warn(w, w.place.child("maxFailures"), "%s of %d groups lets every group fail, so onFailure: %s never applies",
			w.MaxFailures, n, w.OnFailure)
	}

	if w.OnOffline == "wait" && w.Deadline == 0 {
		r.warn(w, w.place.child("deadline"), "is 0, so the wave waits for offline groups indefinitely")
	}

	if i+1 < len(r.plan.Waves) && w.Soak == 0 && len(w.After) == 0 {
		if next := r.plan.Waves[i+1]; len(next.Before) == 0 && next.Window == nil {
			r.warn(w, w.place.child("soak"), "is 0 and there is no gate, so wave %s starts as soon as this one is complete",
				next.Name)
		}
	}
}

// hasLabels reports whether labels includes all labels in want, with the same values.
func hasLabels(want, labels map[string]string) bool {
	for k, v := range want {
		if got, ok := labels[k]; !ok || got != v {
			return false
		}
	}
	return true
}

// labelsText formats labels as "a=1,b=2", sorted by their names.
func labelsText(labels map[string]string) string {
	var out []string
	for _, k := range slices.Sorted(maps.Keys(labels)) {
		out = append(out, k+"="+labels[k])
	}
	return strings.Join(out, ",")
}

// maxListedGroups is the largest number of groups that a message names.
const maxListedGroups = 20

// listGroups joins the paths of groups for a message, and shortens a long list.
func listGroups(paths []string) string { return phrase.List(paths, maxListedGroups) }
