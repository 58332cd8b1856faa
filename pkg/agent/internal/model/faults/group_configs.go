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

// unfollowedDocuments returns warnings about the groups in which a Group document does not take full effect. Groups
// with the same reason share one warning.
func (f Fabric) unfollowedDocuments(all *catalogv1.GroupConfigs) (out []string) {
	// The catalog lists only the groups below headquarters, so add headquarters itself.
	headquarters := &catalogv1.Group{Path: f.headquarters(), Own: groupconfig.Own(f.snap.Settings())}
	groupsByReason := map[string][]string{}
	for _, g := range slices.AppendSeq([]*catalogv1.Group{headquarters}, f.snap.Groups()) {
		for _, reason := range f.whyUnfollowed(all, g) {
			groupsByReason[reason] = append(groupsByReason[reason], g.GetPath())
		}
	}

	reasons := slices.Sorted(maps.Keys(groupsByReason))
	for _, reason := range reasons[:min(len(reasons), maxWarnings)] {
		out = append(out, reason+": "+phrase.List(groupsByReason[reason], maxNamesInWarning))
	}
	return out
}

// whyUnfollowed returns the reasons why Group documents do not take full effect in one group: its agents are too
// old, it lacks a grant for a repository, or its own configuration overrides a value.
func (f Fabric) whyUnfollowed(all *catalogv1.GroupConfigs, g *catalogv1.Group) (reasons []string) {
	// Only agents that obey Group documents report the values of their own configuration.
	ownConfig := g.GetOwn()
	isTooOld := ownConfig == nil

	for name, values := range groupconfig.Selecting(all, g.GetPath()) {
		if isTooOld {
			reasons = append(reasons, fmt.Sprintf("Group %s: these groups ignore it until all of their agents are upgraded", name))
		}
		for _, p := range f.ungrantedPatterns(g.GetPath(), values.GetRepositories().GetPatterns()) {
			reasons = append(reasons, fmt.Sprintf("Group %s: no grant lets these groups read %s, so they do not get it", name, p))
		}
	}

	for _, v := range groupconfig.Values(ownConfig, all, g.GetPath()) {
		overridesDocument := v.Own && v.Document != ""
		if overridesDocument {
			reasons = append(reasons,
				fmt.Sprintf("Group %s: these groups override %s in their own configuration", v.Document, v.Key))
		}
	}
	return reasons
}

// ungrantedPatterns returns the patterns of which a group may read no repository at all.
func (f Fabric) ungrantedPatterns(group string, patterns []string) (ungranted []string) {
	granted := catalog.Granted(f.snap.Access(), group)
	if granted == nil {
		return nil // No grant limits the group.
	}

	for _, p := range patterns {
		overlaps := func(grantedPattern string) bool { return pattern.Overlap(p, grantedPattern) }
		if !slices.ContainsFunc(granted.GetRepositories(), overlaps) {
			ungranted = append(ungranted, p)
		}
	}
	return ungranted
}
