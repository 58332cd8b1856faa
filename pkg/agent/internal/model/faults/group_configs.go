package faults

import (
	"fmt"
	"maps"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/names/tagfilter"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// GroupConfigs returns the warnings about the settings of groups: parts that select nothing, and groups that will not follow.
func (f Fabric) GroupConfigs(all *catalogv1.GroupConfigs) []string {
	var w warnings
	for _, c := range all.GetConfigs() {
		owner := "Group " + c.GetName()
		w.checkPatterns(owner, c.GetGroups(), func(one string) string { return f.groupPatternWarning(one, nil, nil) })
		v := c.GetValues()
		repositories := slices.Concat(v.GetRepositories().GetPatterns(), v.GetExclude().GetPatterns(), c.GetPull().GetLogin().GetPatterns())
		w.checkPatterns(owner, repositories, func(one string) string { return f.repositoryPatternWarning(one, nil) })
		tags := slices.Concat(v.GetTags().GetInclude(), v.GetTags().GetExclude())
		for _, rule := range v.GetTags().GetRules() {
			tags = slices.Concat(tags, rule.GetInclude(), rule.GetExclude())
		}
		w.checkPatterns(owner, slices.DeleteFunc(tags, tagfilter.IsRange), func(one string) string {
			if pattern.LooksLikeRegexp(one) {
				return "is read as a pattern of tags"
			}
			return ""
		})
	}
	groups := map[string][]string{} // by the start of their warning
	note := func(group, format string, args ...any) {
		text := fmt.Sprintf(format, args...)
		groups[text] = append(groups[text], group)
	}
	own := &catalogv1.Group{Path: f.groups[0].Path, Own: groupconfig.Own(f.snap.Settings())}
	for _, g := range slices.AppendSeq([]*catalogv1.Group{own}, f.snap.Groups()) {
		path := g.GetPath()
		granted := catalog.Granted(f.snap.Access(), g.GetPath())
		for name, v := range groupconfig.Selecting(all, path) {
			if g.GetOwn() == nil {
				note(path, "Group %s: these groups ignore it until all of their agents are upgraded", name)
			}
			for _, p := range v.GetRepositories().GetPatterns() {
				if granted != nil && !slices.ContainsFunc(granted.GetRepositories(), func(q string) bool { return pattern.Overlap(p, q) }) {
					note(path, "Group %s: no grant lets these groups read %s, so they do not get it", name, p)
				}
			}
		}
		for _, v := range groupconfig.Values(g.GetOwn(), all, path) {
			if v.Own && v.Document != "" {
				note(path, "Group %s: these groups override %s in their own configuration", v.Document, v.Key)
			}
		}
	}
	for _, text := range slices.Sorted(maps.Keys(groups))[:min(len(groups), maxWarnings)] {
		w = append(w, text+": "+phrase.List(groups[text], maxNamesInWarning))
	}
	return w
}

// maxNamesInWarning bounds the groups in a warning about those that will not follow. Somebody has to visit each of them.
const maxNamesInWarning = 30
