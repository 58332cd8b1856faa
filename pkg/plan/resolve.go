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
	r := resolver{
		plan:   p,
		groups: sortedUniqueGroups(groups),
		waveOf: map[string]int{},
		src:    &source{name: cmp.Or(p.file, "plan")},
	}

	out := &catalogv1.Plan{Name: p.Name, Timezone: p.Timezone}
	for i := range p.Waves {
		out.Waves = append(out.Waves, r.resolveWave(i))
	}
	if err := r.src.err(); err != nil {
		return nil, nil, err
	}

	// Some checks compare a measurement with its baseline, which is its value before the release. Extra gates
	// before the first wave measure the baselines.
	if baselines := baselineGates(p.Waves); len(baselines) > 0 {
		// Concat makes a copy, because the wave shares its list of gates with p.
		out.Waves[0].Before = slices.Concat(out.Waves[0].Before, baselines)
	}

	// Warn of a zone such as Etc/GMT+8, which is behind UTC although it seems to be ahead.
	if text := phrase.ReversedZone(p.Timezone); text != "" {
		r.warnings = append(r.warnings, Warning{File: p.file, Key: "spec.timezone", Text: text})
	}

	unselected := r.unselectedGroups()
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

// sortedUniqueGroups returns a copy of groups that is sorted by path, and has each path once.
func sortedUniqueGroups(groups []Group) []Group {
	sorted := slices.Clone(groups)
	slices.SortFunc(sorted, func(a, b Group) int { return strings.Compare(a.Path, b.Path) })
	return slices.CompactFunc(sorted, func(a, b Group) bool { return a.Path == b.Path })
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

// unselectedGroups returns the paths of the groups that are in no wave.
func (r *resolver) unselectedGroups() (paths []string) {
	for _, g := range r.groups {
		if _, taken := r.waveOf[g.Path]; !taken {
			paths = append(paths, g.Path)
		}
	}
	return paths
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
		During:        w.During,
		After:         w.After,
		Window:        w.Window,
		OnFailure:     w.OnFailure,
		OnOffline:     w.OnOffline,
		Deadline:      durationpb.New(w.Deadline),
		Patterns:      slices.Clone(w.Groups),
		MatchLabels:   maps.Clone(w.MatchLabels),
		AwaitHealthy:  w.AwaitHealthy,
	}

	// By default, a wave skips offline groups. A wave that tests the release must not skip them all, so it
	// needs a "canary": at least one group below headquarters that has the release.
	testsRelease := w.AwaitHealthy || i+1 < len(r.plan.Waves)
	out.NeedsCanary = w.SkipsOfflineByDefault() && testsRelease

	// The soak is the wait after the wave. It takes into account whether the groups are reachable, unless the
	// file asks to skip offline groups.
	skipsOfflineExplicitly := w.OnOffline == DefaultOnOffline && w.onOfflineSet
	out.SoakNeedsContact = w.Soak > 0 && !skipsOfflineExplicitly

	r.warnOfMistakes(i, out)
	return out
}

// selection is what the selector, patterns and paths of one wave have selected so far.
type selection struct {
	waveIndex int
	// paths are the paths of the wave's groups.
	paths []string
	// notes become warnings if the wave gets a group, and otherwise the reasons in its error.
	notes []selectionNote
	// hasBadPath is true if an error was reported for one of the wave's paths.
	hasBadPath bool
}

// selectionNote explains why a selector or a pattern selects no groups, or fewer than it matches.
type selectionNote struct {
	at   place
	text string
}

func (s *selection) addNote(at place, text string) {
	s.notes = append(s.notes, selectionNote{at, text})
}

// selectGroups finds the groups of the wave with index i, records them in r.waveOf, and returns their sorted
// paths.
func (r *resolver) selectGroups(i int) []string {
	w := &r.plan.Waves[i]
	s := &selection{waveIndex: i}
	if w.MatchLabels != nil {
		matches := func(g Group) bool { return hasLabels(w.MatchLabels, g.Labels) }
		r.addMatching(s, "selector "+labelsText(w.MatchLabels), w.place.child("selector"), matches)
	}

	for n, entry := range w.Groups {
		at := w.place
		// A plan that is not from a file has no groupPlaces.
		if n < len(w.groupPlaces) {
			at = w.groupPlaces[n]
		}

		if isPattern(entry) {
			r.addMatching(s, entry, at, patternMatcher(entry))
			s.notes = append(s.notes, r.unmatchedAlternatives(entry, at)...)
		} else {
			r.addByPath(s, entry, at)
		}
	}

	r.reportSelection(w, s)
	slices.Sort(s.paths)
	return s.paths
}

// reportSelection adds an error if the wave w has got no group. Otherwise it adds a warning for each note.
func (r *resolver) reportSelection(w *Wave, s *selection) {
	if len(s.paths) > 0 {
		for _, note := range s.notes {
			r.warn(w, note.at, "%s", note.text)
		}
		return
	}
	if s.hasBadPath { // that error already says why the wave is empty
		return
	}

	var reasons []string
	for _, note := range s.notes {
		reasons = append(reasons, note.text)
	}
	r.fail(w.place, "wave %s has no groups: %s; fix its groups or selector, or remove the wave",
		w.Name, strings.Join(reasons, "; "))
}

// patternMatcher returns a function that reports whether the path of a group matches the pattern text.
func patternMatcher(text string) func(Group) bool {
	return func(g Group) bool { return catalog.MatchPatterns([]string{text}, nil /* exclude */, g.Path) }
}

// addMatching adds to s each matching group that is in no wave yet. It adds notes if nothing matches, or if
// earlier waves have some of the groups. description is the pattern or the selector, for these notes.
func (r *resolver) addMatching(s *selection, description string, at place, match func(Group) bool) {
	anyMatches := false
	anyAdded := false
	earlier := map[int][]string{} // the matching groups of each earlier wave
	for _, g := range r.groups {
		if !match(g) {
			continue
		}
		anyMatches = true
		if otherWave, taken := r.waveOf[g.Path]; !taken {
			r.waveOf[g.Path] = s.waveIndex
			s.paths = append(s.paths, g.Path)
			anyAdded = true
		} else if otherWave < s.waveIndex {
			earlier[otherWave] = append(earlier[otherWave], g.Path)
		}
	}

	if !anyMatches {
		s.addNote(at, description+" matches no group"+pattern.RegexpHint(description))
		return
	}
	// "**" means the remaining groups, so it is expected to overlap with the earlier waves.
	if description == matchAllPattern && anyAdded {
		return
	}
	for _, otherWave := range slices.Sorted(maps.Keys(earlier)) {
		s.addNote(at, fmt.Sprintf("%s also matches groups that are already in wave %s: %s",
			description, r.plan.Waves[otherWave].Name, listGroups(earlier[otherWave])))
	}
}

// unmatchedAlternatives returns a note for each alternative of a pattern such as hq/{a,b} that matches no
// group. It returns nil if no alternative matches, since addMatching then reports the whole pattern.
func (r *resolver) unmatchedAlternatives(entry string, at place) (notes []selectionNote) {
	alternatives := pattern.Alternatives(entry)
	for _, alternative := range alternatives {
		if !slices.ContainsFunc(r.groups, patternMatcher(alternative)) {
			notes = append(notes, selectionNote{at, alternative + " in " + entry + " matches no group"})
		}
	}

	if len(notes) == len(alternatives) {
		return nil
	}
	return notes
}

// addByPath adds the group with the given path to s, unless s has it already. It is an error if the group does
// not exist, or is in an earlier wave.
func (r *resolver) addByPath(s *selection, path string, at place) {
	comparePath := func(g Group, path string) int { return strings.Compare(g.Path, path) }
	_, exists := slices.BinarySearchFunc(r.groups, path, comparePath)
	otherWave, taken := r.waveOf[path]
	switch {
	case !exists:
		r.fail(at, "group %s does not exist; check its spelling, or list the groups with fanoutctl tree", path)
		s.hasBadPath = true
	case !taken:
		r.waveOf[path] = s.waveIndex
		s.paths = append(s.paths, path)
	case otherWave < s.waveIndex:
		r.fail(at,
			"%s is already in the earlier wave %s; change that wave so that it doesn't match the group, or remove the group here",
			path, r.plan.Waves[otherWave].Name)
		s.hasBadPath = true
	}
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

	if i+1 < len(r.plan.Waves) && w.Soak == 0 && len(w.During) == 0 && len(w.After) == 0 {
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
