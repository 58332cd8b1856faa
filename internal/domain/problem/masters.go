package problem

import (
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// This file lists the differences between the masters, which are the separate registries of headquarters.
// Behind a load balancer, masters that differ give different answers to clients. These problems have the
// severity Decision, because only a person can decide which registry is right.

// maxDescribed limits the number of differing projects or settings that a summary describes. The TreeGroup
// message contains the full lists.
const maxDescribed = 3

// addMixedProjects adds a single problem for all projects that are private at some masters of a group and
// public at others.
func (l *list) addMixedProjects(g *group) {
	if len(g.MixedProjects) == 0 {
		return
	}

	var summary, steps *sentence.Sentence
	described := g.MixedProjects[:min(len(g.MixedProjects), maxDescribed)]
	for _, mixed := range described {
		private := strings.Join(mixed.PrivateAt, ", ")
		public := strings.Join(mixed.PublicAt, ", ")
		summary = sentence.Join(summary,
			sentence.New("visibility-differs", "the project %s is private at %s and public at %s", mixed.Project, private, public))
		steps = sentence.Join(steps,
			sentence.New("choose-visibility", "make %s private at %s, or public at %s", mixed.Project, public, private))
	}
	if len(g.MixedProjects) > len(described) {
		summary = sentence.Join(summary, sentence.New("projects-differ", "%s projects differ in all", len(g.MixedProjects)))
	}

	p := Problem{Cause: cause.VisibilityDiffers, Subject: Subject{Group: g.Group}}
	p.Summary = summary
	p.Fix = sentence.New("fix-visibility-differs", "in Harbor, under the project's Configuration, %s", steps)
	l.add(p)
}

// These are the kinds of Harbor settings that are compared between the masters.
const (
	SettingRobot        = "robot"
	SettingRetention    = "retention"
	SettingImmutability = "immutability"
)

// NotCompared is a note for operators that names the Harbor settings which are not compared.
var NotCompared = sentence.New("not-compared", "secrets, users, members, quotas, schedules and pull rules are not compared, "+
	"and the robots of single projects only if the agents may list them")

// addMixedSettings adds a single problem for all robot accounts, retention policies and immutability rules
// that differ between the Harbors of a group.
func (l *list) addMixedSettings(g *group) {
	if len(g.MixedSettings) == 0 {
		return
	}

	p := Problem{Cause: cause.MastersDiffer, Subject: Subject{Group: g.Group}}
	for _, mixed := range g.MixedSettings[:min(len(g.MixedSettings), maxDescribed)] {
		p.Summary = sentence.Join(p.Summary, describeMixedSetting(mixed))
	}
	if len(g.MixedSettings) > maxDescribed {
		p.Summary = sentence.Join(p.Summary, sentence.New("more-settings-differ", "more settings differ"))
	}

	p.Fix = sentence.New("fix-masters-differ", "open each Harbor by its own address, and make them equal; %s", NotCompared)
	l.add(p)
}

// describeMixedSetting describes how one setting differs: either some masters lack it, or its content is not
// the same at all of them.
func describeMixedSetting(mixed *adminv1.MixedSetting) *sentence.Sentence {
	setting := sentence.New("setting-robot", "the enabled robot %s", mixed.Name)
	switch mixed.Kind {
	case SettingRetention:
		setting = sentence.New("setting-retention", "the retention policy of %s", mixed.Name)
	case SettingImmutability:
		setting = sentence.New("setting-immutability", "the tag immutability of %s", mixed.Name)
	}

	present := strings.Join(mixed.PresentAt, ", ")
	if len(mixed.MissingAt) == 0 {
		return sentence.New("setting-unequal", "%s is not the same at %s", setting, present)
	}
	return sentence.New("setting-missing", "%s exists at %s, but not at %s", setting, present, strings.Join(mixed.MissingAt, ", "))
}

// addLostTags adds a problem for each master whose registry has lost tags that other masters still have.
func (l *list) addLostTags(g *group) {
	for _, lost := range g.LostTags {
		others := strings.Join(lost.KeptAt, ", ")
		p := Problem{
			Cause:   cause.TagsLost,
			Subject: Subject{Group: g.Group, Site: lost.Site},
			Since:   timeOrNil(lost.Since),
		}
		p.Summary = sentence.New("tags-lost", "its registry has lost %s of the tags that are at %s", lost.Count, others)
		p.Fix = sentence.New("fix-tags-lost", "run fanoutctl deletions restore --all to bring them back; "+
			"if they were deleted on purpose, delete them at %s, too; to see them, run fanoutctl deletions list", others)
		l.add(p)
	}
}
