package status

import (
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/names/tagfilter"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Leftover describes whether a site still serves a tag that its group no longer wants. Such a tag is called a
// leftover. Each site reports a limited list of its leftovers.
//
// Group.Unsubscribed gives the reason why the tag is not wanted. The group no longer gets the repository
// (NotSubscribed), subscribe.tags leaves the tag out (NotSelected), or subscribe.keep does (NotKept).
type Leftover int

// The values of Leftover.
const (
	// NoLeftover means that the site does not serve the tag, or that its agent is too old to report leftovers.
	NoLeftover Leftover = iota
	// LeftoverListed means that the site serves the tag.
	LeftoverListed
	// LeftoverUnlisted means that the site may serve the tag, since the repository has more leftovers than the
	// site lists.
	LeftoverUnlisted
	// LeftoverUnreported means that the site has not reported since the group stopped wanting the tag.
	LeftoverUnreported
)

// isLeftoverReportCurrent reports whether a site's list of leftovers can be trusted for an unwanted record.
// The site must have made the list after its group stopped wanting the record.
func isLeftoverReportCurrent(site *treev1.SiteHealth, record *catalogv1.Record, group Group) bool {
	repo := record.GetRepository()

	// The catalog lists the repositories in which a group may have leftovers, apart from those of subscribe.keep.
	mayHaveLeftovers := group.Unsubscribed == NotKept || catalog.MatchScope(group.Stored.GetLeftovers(), repo)
	if !mayHaveLeftovers {
		return true
	}
	if !HasReported(site) {
		return false
	}
	report := site.GetLeftovers()
	if report == nil {
		return true // an older agent never lists leftovers, so there is nothing to wait for
	}

	// Followed has the patterns of the repositories that the group got when the site made the list.
	followed := report.GetFollowed()
	if group.Unsubscribed == NotSubscribed {
		return !scopeIncludes(followed, repo)
	}
	if group.Unsubscribed == NotSelected {
		// FilterSum is the checksum of the subscribe.tags under which the site made the list.
		return report.GetFilterSum() == tagfilter.Sum(group.Stored.GetKeepRule().GetTags())
	}

	// The remaining cause is NotKept. The site must have checked the tags up to the record's revision, unless the
	// catalog has no limit (Keep) for the group.
	hasCheckedRecord := group.Stored.GetKeep() == 0 || report.GetRevision() >= record.GetRevision()
	return followed != nil && hasCheckedRecord
}

// mayHaveUnreported reports whether a group may once have got a record that it does not want now. A report can't
// prove that nothing is left of it: a site lists no image without a tag, and no tag that it has forgotten with its
// data.
func mayHaveUnreported(record *catalogv1.Record, group Group) bool {
	return group.Unsubscribed == NotKept || catalog.MatchScope(group.Stored.GetDropped(), record.GetRepository())
}

// searchLeftovers searches a site's report for a leftover tag that is in repo and satisfies match. The returned
// tag is nil unless the result is LeftoverListed.
func searchLeftovers(
	report *treev1.Leftovers, repo string, match func(*treev1.LeftoverTag) bool,
) (Leftover, *treev1.LeftoverTag) {
	for _, tag := range report.GetTags() {
		if tag.GetRepository() == repo && match(tag) {
			return LeftoverListed, tag
		}
	}

	// The report also names the repositories that have more leftovers than it lists. A name that ends with **
	// is a prefix.
	covers := func(name string) bool {
		if name == repo {
			return true
		}
		prefix, isPrefix := strings.CutSuffix(name, "**")
		return isPrefix && strings.HasPrefix(repo, prefix)
	}
	if slices.ContainsFunc(report.GetUnlisted(), covers) {
		return LeftoverUnlisted, nil
	}
	return NoLeftover, nil
}

// findLeftover returns whether the site still serves the tag of a record that its group does not want. It also
// returns the digest of the tag, if the site lists it.
func (v Verdict) findLeftover(group Group) (_ Leftover, digest string) {
	if !isLeftoverReportCurrent(v.site, v.record, group) {
		return LeftoverUnreported, ""
	}

	report := v.site.GetLeftovers()
	isTag := func(t *treev1.LeftoverTag) bool { return t.GetTag() == v.record.GetTag() }
	state, tag := searchLeftovers(report, v.record.GetRepository(), isTag)

	isRepoSubscribed := group.Unsubscribed != NotSubscribed
	if state == LeftoverUnlisted && isRepoSubscribed && listsAllSubscribed(report) {
		return NoLeftover, "" // the list is shortened, but not in the part where the tag would be
	}
	return state, tag.GetDigest()
}

// listsAllSubscribed reports whether a shortened list has all leftovers of the subscribed repositories. A site
// lists those first, so that is the case if the list reaches an unsubscribed repository.
func listsAllSubscribed(report *treev1.Leftovers) bool {
	return slices.ContainsFunc(report.GetTags(), func(t *treev1.LeftoverTag) bool {
		return !scopeIncludes(report.GetFollowed(), t.GetRepository())
	})
}

// LeftoverProblem describes a leftover tag that the site still serves, or may serve. It returns nil if the
// site reports no such tag.
func (v Verdict) LeftoverProblem() *treev1.Trouble {
	group := v.site.GetGroup()
	tag := v.record.GetTag()
	switch {
	case v.Leftover != LeftoverListed && v.Leftover != LeftoverUnlisted:
		return nil
	case v.Cause == NotSubscribed:
		return droppedProblem(group, v.record, tag, v.Digest)
	}

	causeName := cause.NotKept
	if v.Cause == NotSelected {
		causeName = cause.Unsubscribed
	}
	return causes.New(causeName,
		sentence.Join(describeLeftover(tag, v.Digest), sentence.New("leftover-unkept", "%s no longer keeps this tag", group)),
		sentence.New("fix-leftover-unkept",
			"the site removes the tag when its group is not frozen, and the images that replace it have arrived"))
}

// droppedProblem describes a leftover in a repository that a group no longer gets.
func droppedProblem(group string, record *catalogv1.Record, tag, digest string) *treev1.Trouble {
	repo := record.GetRepository()
	fix := sentence.New("fix-leftover-dropped", "let the group get the repository again; or leave it out of its "+
		"subscription, and remove its tags there: fanoutctl deletions allow --group %s %s", group, repo)
	if catalog.IsPurge(record) { // removing the tag is not enough, since the image could still be pulled by its digest
		fix = fixUnreachedPurge()
	}

	return causes.New(cause.Unsubscribed,
		sentence.Join(describeLeftover(tag, digest), sentence.New("leftover-dropped", "%s no longer gets %s", group, repo)), fix)
}

// fixUnreachedPurge returns the advice for a purged image at a group that no longer gets its repository.
func fixUnreachedPurge() *sentence.Sentence {
	return sentence.New("fix-leftover-purged", "let the group get the repository again until the purge is done")
}

// describeLeftover returns the sentence that a site still serves a tag. digest is empty if the site does not
// list the tag.
func describeLeftover(tag, digest string) *sentence.Sentence {
	if digest == "" {
		return sentence.New("leftover-unlisted", "the site may still serve it, since it has more leftover tags than it lists")
	}
	return sentence.New("leftover", "the site still serves %s with the tag %s", digests.Short(digest), tag)
}
