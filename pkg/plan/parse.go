package plan

import (
	"regexp"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/pattern"
)

// matchAllPattern matches every name. In a wave, it selects all groups that no earlier wave has.
const matchAllPattern = "**"

// zoneName matches the form of an IANA time zone name, such as Asia/Shanghai.
var zoneName = regexp.MustCompile(`^[A-Za-z0-9_+-]+(/[A-Za-z0-9_+-]+)*$`)

// Zones returns a time zone by its IANA name, like time.LoadLocation.
type Zones func(name string) (*time.Location, error)

// Parse reads a plan file. name is the name of the file in errors. The returned error joins all errors, one
// per line, each in the form "name:line: key: problem; fix".
func Parse(name string, data []byte, zones Zones) (*Plan, error) {
	src := &source{name: name}
	doc, ok := src.document(data, "write a plan", "keep one plan per file")
	if !ok {
		return nil, src.err()
	}

	p := &Plan{file: name}
	var spec value
	if p.Name, spec, ok = doc.header("Plan"); ok {
		p.read(spec, zones)
	}

	if err := src.err(); err != nil {
		return nil, err
	}
	return p, nil
}

// read reads the spec of a plan into p. Like all read methods here, it adds errors to the file's source and
// continues where it can, so that one run finds several errors.
//
// A wave takes each setting from its own keys, otherwise from the plan's defaults, and otherwise from Default.
func (p *Plan) read(spec value, zones Zones) {
	o, ok := spec.object("timezone", "defaults", "waves")
	if !ok {
		return
	}

	p.Timezone = DefaultTimezone
	if v, found := o.get("timezone"); found {
		p.Timezone = v.timezone(zones)
	}

	defaults := Default().Waves[0]
	if v, found := o.get("defaults"); found {
		if defaultsObject, isObject := v.object(waveSettingKeys...); isObject {
			defaults.readSettings(defaultsObject)
		}
	}

	if v, found := o.require("waves", "write at least one"); found {
		p.readWaves(v, defaults)
		p.checkBaselines(v.src)
	}
}

// readWaves reads the list of waves into p. Each wave starts with the settings of defaults.
func (p *Plan) readWaves(list value, defaults Wave) {
	items, _ := list.list(MaxWaves, "write waves such as - {name: all, groups: ['**']}")

	seen := waveLines{byName: map[string]int{}, byPath: map[string]int{}}
	for _, item := range items {
		wave := Wave{
			MaxConcurrent: defaults.MaxConcurrent,
			MaxFailures:   defaults.MaxFailures,
			Soak:          defaults.Soak,
			OnFailure:     defaults.OnFailure,
			OnOffline:     defaults.OnOffline,
			Deadline:      defaults.Deadline,
			AwaitHealthy:  defaults.AwaitHealthy,
			onOfflineSet:  defaults.onOfflineSet,
			place:         place{item.line, item.key},
		}
		wave.read(item)
		seen.addName(item, wave.Name)
		seen.addPaths(item, wave)
		p.Waves = append(p.Waves, wave)
	}
}

// waveLines finds duplicates among the waves of a plan. For each wave name and each group path so far, it has
// the line of the wave.
type waveLines struct {
	byName map[string]int
	byPath map[string]int
}

// addName records the name of the wave in item, and adds an error if an earlier wave has that name.
func (l waveLines) addName(item value, name string) {
	if name == "" { // a missing or invalid name already has its error
		return
	}
	if line, twice := l.byName[name]; twice {
		item.src.fail(item.line, item.childKey("name"),
			"%s is also the name of the wave in line %d; give each wave its own name", quote(name), line)
	}
	l.byName[name] = item.line
}

// addPaths records the group paths of wave, which was read from item. It adds an error for each path that an
// earlier wave has.
func (l waveLines) addPaths(item value, wave Wave) {
	for i, group := range wave.Groups {
		if isPattern(group) { // patterns may overlap
			continue
		}
		if line, twice := l.byPath[group]; twice {
			at := wave.groupPlaces[i]
			item.src.fail(at.line, at.key, "%s is also in the wave in line %d; remove it from one of them", group, line)
			continue
		}
		l.byPath[group] = item.line
	}
}

// timezone reads the IANA name of a time zone that zones knows. It returns "" if the name is invalid.
func (v value) timezone(zones Zones) string {
	s, ok := v.text()
	if !ok {
		return ""
	}

	// time.LoadLocation accepts "Local", but that zone differs from machine to machine.
	if zoneName.MatchString(s) && s != "Local" {
		if _, err := zones(s); err == nil {
			return s
		}
	}
	v.fail("%s is not a valid time zone; write one such as Asia/Shanghai or UTC", quote(s))
	return ""
}

// waveSettingKeys are the keys that a wave and the defaults of a plan have in common.
var waveSettingKeys = []string{"maxConcurrent", "maxFailures", "soak", "onFailure", "onOffline", "deadline", "await"}

// readSettings reads the waveSettingKeys into w. A field whose key is missing keeps its value.
func (w *Wave) readSettings(o object) {
	if v, ok := o.get("maxConcurrent"); ok {
		w.MaxConcurrent, _ = v.quantity(1 /* minNumber */, 1 /* minPercent */)
	}
	if v, ok := o.get("maxFailures"); ok {
		w.MaxFailures, _ = v.quantity(0 /* minNumber */, 0 /* minPercent */)
	}
	if v, ok := o.get("soak"); ok {
		w.Soak = v.duration(0, MaxSoak)
	}
	if v, ok := o.get("onFailure"); ok {
		w.OnFailure = v.oneOf("pause", "abort", "rollback")
	}
	if v, ok := o.get("onOffline"); ok {
		w.OnOffline = v.oneOf("wait", "skip", "fail")
		w.onOfflineSet = true
	}
	if v, ok := o.get("deadline"); ok {
		w.Deadline = v.duration(0, MaxTime)
	}
	if v, ok := o.get("await"); ok {
		w.AwaitHealthy = v.oneOf("delivered", "healthy") == "healthy"
	}
}

// read reads one entry of a plan's waves into w.
func (w *Wave) read(v value) {
	o, ok := v.object(append([]string{"name", "groups", "selector", "gates", "window"}, waveSettingKeys...)...)
	if !ok {
		return
	}

	if n, found := o.require("name", "give the wave a name"); found {
		w.Name = n.name()
	}
	w.readSettings(o)
	w.readSelection(o)

	if g, found := o.get("gates"); found {
		if gates, isObject := g.object("before", "during", "after"); isObject {
			w.Before = gates.gates("before")
			w.During = gates.duringGates()
			w.After = gates.gates("after")
		}
	}
	if n, found := o.get("window"); found {
		w.Window = n.window()
	}
}

// readSelection reads how a wave selects its groups: either by paths and patterns, or by labels.
func (w *Wave) readSelection(o object) {
	groups, byPath := o.get("groups")
	selector, byLabel := o.get("selector")
	switch {
	case byPath && byLabel:
		o.fail("%s", "has both groups and selector; keep one of them, or write two waves")
	case !byPath && !byLabel:
		o.fail("%s", "has neither groups nor selector; write one of them")
	}

	if byPath {
		w.readGroups(groups)
	}
	if byLabel {
		w.MatchLabels = selector.selector()
	}
}

// readGroups reads the list of a wave's paths and patterns into w.
func (w *Wave) readGroups(list value) {
	for _, item := range list.texts(maxEntries, "write paths or patterns such as [hq/guangdong, hq/hunan/*]") {
		s := item.node.Value
		if isPattern(s) {
			item.checkPattern(pattern.Groups("" /* headquarters is not known here */))
		} else if !grouppath.Valid(s) {
			item.fail("%s is not a valid group path; write names joined by '/', such as hq/guangdong, or a pattern such as hq/*", quote(s))
		}
		w.Groups = append(w.Groups, s)
		w.groupPlaces = append(w.groupPlaces, place{item.line, item.key})
	}
}

// selector reads a selector, and returns the labels by which it selects groups.
func (v value) selector() map[string]string {
	if o, isObject := v.object("matchLabels"); isObject {
		if m, found := o.require("matchLabels", "write labels such as {tier: province}"); found {
			return m.labels()
		}
	}
	return nil
}

// isPattern reports whether s is a pattern and not a path.
func isPattern(s string) bool { return strings.ContainsAny(s, `*?[{\`) }

// checkPattern adds an error unless v is a valid pattern for a kind of names.
func (v value) checkPattern(kind pattern.Kind) {
	err := kind.Check(v.node.Value)
	if err == nil {
		return
	}
	// Check also rejects a pattern that no name can match. A lenient source requires only correct syntax.
	if v.src.lenient && pattern.CheckSyntax(v.node.Value) == nil {
		return
	}
	v.fail("%v", err)
}

// labels reads a mapping from the names of labels to their values.
func (v value) labels() map[string]string {
	pairs, ok := v.pairs("write labels such as {tier: province}")
	if !ok {
		return nil
	}
	if len(pairs) == 0 || len(pairs) > maxLabels {
		v.fail("has %d labels; write from 1 to %d, such as {tier: province}", len(pairs), maxLabels)
	}

	labels := map[string]string{}
	for _, p := range pairs {
		if p.isEmpty() {
			labels[p.name] = "" // an empty label is valid
		} else if s, isText := p.text(); isText {
			labels[p.name] = s
		}
	}
	return labels
}

// window reads the time ranges in which a wave may move tags.
func (v value) window() *catalogv1.Window {
	o, ok := v.object("allow")
	if !ok {
		return nil
	}
	const fix = "write time ranges such as ['0 1 * * * / 4h']"
	allow, ok := o.require("allow", fix)
	if !ok {
		return nil
	}

	w := &catalogv1.Window{}
	for _, item := range allow.texts(MaxSpans, fix) {
		if _, err := parseSpan(item.node.Value); err != nil {
			item.fail("%v", err)
		}
		w.Allow = append(w.Allow, spanInHours(item.node.Value))
	}
	return w
}
