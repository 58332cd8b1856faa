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

// maxNamesInWarning limits the number of groups, sites or projects that a warning names. The limit is high
// because somebody has to visit each named group.
const maxNamesInWarning = 30

// GroupConfigs returns the warnings about the Group documents in all: patterns that select nothing, and groups
// that will not follow a document. A Group document is a setting at headquarters that sets values, such as the
// subscription, for the groups that it selects.
func (f Fabric) GroupConfigs(all *catalogv1.GroupConfigs) []string {
	var w warnings
	for _, document := range all.GetConfigs() {
		f.checkDocumentPatterns(&w, document)
	}
	return append(w, f.unfollowedDocuments(all)...)
}

// checkDocumentPatterns adds warnings about the patterns of groups and repositories in a Group document that match
// nothing, and about patterns of tags that look like regular expressions.
func (f Fabric) checkDocumentPatterns(w *warnings, document *catalogv1.GroupConfig) {
	owner := "Group " + document.GetName()
	w.checkPatterns(owner, document.GetGroups(), f.noGroupWarning)

	values := document.GetValues()
	repositories := slices.Concat(
		values.GetRepositories().GetPatterns(),
		values.GetExclude().GetPatterns(),
		document.GetPull().GetLogin().GetPatterns(),
	)
	w.checkPatterns(owner, repositories, f.noRepositoryWarning)

	tags := slices.Concat(values.GetTags().GetInclude(), values.GetTags().GetExclude())
	for _, rule := range values.GetTags().GetRules() {
		tags = slices.Concat(tags, rule.GetInclude(), rule.GetExclude())
	}
	// A range of versions is no pattern, so it is not checked.
	w.checkPatterns(owner, slices.DeleteFunc(tags, tagfilter.IsRange), func(alternative string) string {
		if pattern.LooksLikeRegexp(alternative) {
			return "is read as a pattern of tags"
		}
		return ""
	})
}

// unfollowedDocuments returns warnings about the groups in which a Group document does not take full effect: their
// agents are too old, they lack a grant for a repository, or their own configuration overrides a value. Groups
// with the same reason share one warning.
func (f Fabric) unfollowedDocuments(all *catalogv1.GroupConfigs) (out []string) {
	groupsByText := map[string][]string{}
	note := func(group, format string, args ...any) {
		text := fmt.Sprintf(format, args...)
		groupsByText[text] = append(groupsByText[text], group)
	}

	// The catalog lists only the groups below headquarters, so add headquarters itself. Own has the values
	// that a group's own configuration sets. It is nil if the group is too old to obey Group documents.
	headquarters := &catalogv1.Group{Path: f.groups[0].Path, Own: groupconfig.Own(f.snap.Settings())}
	for _, g := range slices.AppendSeq([]*catalogv1.Group{headquarters}, f.snap.Groups()) {
		path := g.GetPath()
		granted := catalog.Granted(f.snap.Access(), g.GetPath())
		for name, values := range groupconfig.Selecting(all, path) {
			if g.GetOwn() == nil {
				note(path, "Group %s: these groups ignore it until all of their agents are upgraded", name)
			}
			for _, p := range values.GetRepositories().GetPatterns() {
				overlaps := func(grantedPattern string) bool { return pattern.Overlap(p, grantedPattern) }
				if granted != nil && !slices.ContainsFunc(granted.GetRepositories(), overlaps) {
					note(path, "Group %s: no grant lets these groups read %s, so they do not get it", name, p)
				}
			}
		}

		for _, v := range groupconfig.Values(g.GetOwn(), all, path) {
			// The group's own configuration sets a key that a document also sets, so the document's value is
			// overridden.
			if v.Own && v.Document != "" {
				note(path, "Group %s: these groups override %s in their own configuration", v.Document, v.Key)
			}
		}
	}

	texts := slices.Sorted(maps.Keys(groupsByText))
	for _, text := range texts[:min(len(texts), maxWarnings)] {
		out = append(out, text+": "+phrase.List(groupsByText[text], maxNamesInWarning))
	}
	return out
}
