package overview

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/pasted"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
	"github.com/fanout-io/fanout/pkg/trust"
)

const (
	// maxNearest limits the number of names that are suggested in place of an unknown name.
	maxNearest = 3
	// maxComparedRefs limits the number of a repository's refs that are compared with an unknown name.
	maxComparedRefs = 10_000
)

// FindSite returns the report of a site, or nil if the view has no such site.
func FindSite(view tree.HealthView, site string) *treev1.SiteHealth {
	for _, h := range view.Sites {
		if h.GetSite() == site {
			return h
		}
	}
	return nil
}

// SiteNames returns the names of a group's sites, or of all sites in the view if group is empty.
func SiteNames(view tree.HealthView, group string) (names []string) {
	for _, h := range view.Sites {
		if group == "" || h.GetGroup() == group {
			names = append(names, h.GetSite())
		}
	}
	return names
}

// GroupNames returns the paths of all groups in the view.
func GroupNames(view tree.HealthView) (names []string) {
	for _, g := range view.Groups {
		names = append(names, g.GetGroup())
	}
	return names
}

// groupsNamed returns the paths of the groups that text may mean. It tries three interpretations in this
// order: the full path, the last parts of a path, and a display name.
func (o *Overview) groupsNamed(view tree.HealthView, text string) []string {
	groups := GroupNames(view)
	if slices.Contains(groups, text) {
		return []string{text}
	}

	byEndOfPath := slices.DeleteFunc(slices.Clone(groups), func(g string) bool { return !strings.HasSuffix(g, "/"+text) })
	if len(byEndOfPath) > 0 || text == "" {
		return byEndOfPath
	}

	displayNames := groupconfig.DisplayNames(o.Node.Catalog().GroupConfigs())
	return slices.DeleteFunc(groups, func(g string) bool { return !strings.EqualFold(displayNames[g], text) })
}

// FindRef parses a name as a ref, and reports whether the catalog has a record of it.
func (o *Overview) FindRef(name string) (catalog.Ref, bool) {
	ref, err := ParseRef(name)
	if err != nil {
		return catalog.Ref{}, false
	}
	_, ok := o.Node.Catalog().Get(ref)
	return ref, ok
}

// RefsLike returns the refs of the catalog that a user may have meant by a name. These are the refs of the
// name's repository or, if it has none, the refs of repositories with similar names.
func (o *Overview) RefsLike(name string) []string {
	snap := o.Node.Catalog()
	repository := pasted.Parse(name).FullRepository()
	if own := refsIn(snap, repository); len(own) > 0 {
		return own
	}

	repositories := slices.Collect(snap.Repositories("**"))
	return refsIn(snap, nearest(repository, repositories)...)
}

// refsIn returns the refs of the given repositories, without the deleted refs. It reads at most
// maxComparedRefs records of each repository.
func refsIn(snap *catalog.Snapshot, repositories ...string) (names []string) {
	for _, repository := range repositories {
		count := 0
		for rec := range snap.Repository(repository) {
			count++
			if count > maxComparedRefs {
				break
			}
			if !catalog.Tombstone(rec) {
				names = append(names, catalog.RefOf(rec).String())
			}
		}
	}
	return names
}

// HostHint returns a hint to append to the error for an unknown ref, if the ref seems to begin with the host
// of a registry. Otherwise it returns "".
func HostHint(ref catalog.Ref) string {
	if !registry.MayBeHost(ref.Repository) {
		return ""
	}
	first, rest, _ := strings.Cut(ref.Repository, "/")
	return fmt.Sprintf(" (if %s is the host of a registry, leave it out: %s:%s)", first, rest, ref.Tag)
}

// UnknownName returns the message that a name is not known, with suggestions from the names in known. kind is
// the kind of the name, such as "site". listHint explains to the user how to list the valid names.
func UnknownName(kind, name string, known []string, listHint string) string {
	text := fmt.Sprintf("no %s %q is known here; %s", kind, name, listHint)
	if near := nearest(name, known); len(near) > 0 {
		text += "; similar names: " + strings.Join(near, ", ")
	}
	return text
}

// UnknownSite returns the error for a name that is not a site. If it is the name of a group or a ref, the
// error suggests the command that was probably meant. command is the part of the user's command between
// "fanoutctl" and the name of the site.
func (o *Overview) UnknownSite(view tree.HealthView, name, command string) error {
	if groups := o.groupsNamed(view, name); len(groups) > 0 {
		text := groups[0] + " is a group, not a site"
		if sites := SiteNames(view, groups[0]); len(sites) > 0 {
			text += fmt.Sprintf("; run 'fanoutctl %s %s'", command, sites[0])
			if others := sites[1:]; len(others) > 0 {
				text += ", or use another of its sites: " + strings.Join(others[:min(len(others), maxNearest)], ", ")
			}
		}
		return status.Error(codes.NotFound, text)
	}

	if ref, ok := o.FindRef(name); ok {
		return status.Errorf(codes.NotFound,
			"%s is a ref, not a site; to see where it is, run 'fanoutctl where %s'", name, ref)
	}

	const allGroups = ""
	return status.Error(codes.NotFound, UnknownName("site", name, SiteNames(view, allGroups),
		"'fanoutctl tree' lists them")+o.WhyIncomplete())
}

// UnknownGroup returns the error for a name that is not a group. If it is the name of a site or a ref, the
// error suggests the command that was probably meant.
func (o *Overview) UnknownGroup(view tree.HealthView, name string) error {
	if h := FindSite(view, name); h != nil {
		return status.Errorf(codes.NotFound,
			"%s is a site of %s, not a group; run 'fanoutctl describe %s' or 'fanoutctl tree %s'",
			name, h.GetGroup(), name, h.GetGroup())
	}
	if ref, ok := o.FindRef(name); ok {
		return status.Errorf(codes.NotFound, "%s is a ref, not a group; run 'fanoutctl where %s'", name, ref)
	}
	return status.Error(codes.NotFound, UnknownName("group", name, GroupNames(view),
		"'fanoutctl tree' lists them")+o.WhyIncomplete())
}

// UnknownRef returns the error for a ref that is not in the catalog. It includes the reason if that is known.
func (o *Overview) UnknownRef(view tree.HealthView, ref catalog.Ref) error {
	return o.unknownRefWithReceipts(view, ref, nil /* receipts */)
}

// unknownRefWithReceipts is like UnknownRef, but also uses receipts: the answers of the registries of
// headquarters about the ref, by site. A receipt's field Shown is the digest that the registry serves, or "" if
// it lacks the tag. receipts may be nil.
func (o *Overview) unknownRefWithReceipts(view tree.HealthView, ref catalog.Ref, receipts map[string]trust.Receipt) error {
	if catalog.PinnedDigest(ref.Tag) != "" {
		return o.notPinnedError(ref)
	}

	// The user may have typed the name of a site or a group, which got the default tag "latest".
	if ref.Tag == "latest" {
		if err := o.checkNotSiteOrGroup(view, ref.Repository); err != nil {
			return err
		}
	}

	// Report the exact reason, if it is known.
	if why := o.whyNotInCatalog(ref); why != "" {
		return status.Errorf(codes.NotFound, "%s is not in the catalog: %s", ref, why)
	}
	if why := o.whyNotInPartialCatalog(ref); why != "" {
		return status.Errorf(codes.NotFound, "%s is not in the catalog of %s: %s, and the group holds no records of "+
			"other tags; ask an agent of %s whether it exists%s", ref, o.Config.Group, why,
			grouppath.Parent(o.Config.Group), o.SimilarRefsHint(ref)+o.WhyIncomplete())
	}
	for _, site := range slices.Sorted(maps.Keys(receipts)) {
		if hasTag := receipts[site].Shown != ""; hasTag {
			return status.Errorf(codes.NotFound, "%s is not in the catalog: the registry of %s has it, but it is not published yet; "+
				"to publish it now, run: fanoutctl publish %[1]s", ref, site)
		}
	}

	// No registry that was asked has the ref, and the reason is not known. So list everything that may help.
	notes := []string{"'fanoutctl images' lists what is" + HostHint(ref) + o.SimilarRefsHint(ref) + o.WhyIncomplete()}
	if o.History.HasExisting(ref.Repository) {
		notes = append(notes, fmt.Sprintf("'fanoutctl publish --existing %s' publishes its images from before fanout", ref.Repository))
	}
	notes = append(notes, o.notesOnUnknownPushes(ref, receipts)...)
	return status.Errorf(codes.NotFound, "%s is not in the catalog; %s", ref, strings.Join(notes, "; "))
}

// checkNotSiteOrGroup returns an error that suggests the right command if a name that should be a ref is a site or
// a group.
func (o *Overview) checkNotSiteOrGroup(view tree.HealthView, name string) error {
	if h := FindSite(view, name); h != nil {
		return status.Errorf(codes.NotFound,
			"%s is a site of %s, not a ref; to see what it lacks, run 'fanoutctl describe %s'", name, h.GetGroup(), name)
	}
	if groups := o.groupsNamed(view, name); len(groups) > 0 {
		return status.Errorf(codes.NotFound,
			"%s is a group, not a ref; to see its sites, run 'fanoutctl tree %[1]s'", groups[0])
	}
	return nil
}

// notesOnUnknownPushes returns a note for each unread registry, which is a registry of headquarters that may have
// pushes of which the agents do not know yet. A polled registry is unread because it sends no webhooks. lacking has
// an entry for each site whose registry has just answered that it lacks the ref.
func (o *Overview) notesOnUnknownPushes(ref catalog.Ref, lacking map[string]trust.Receipt) (notes []string) {
	anyPolled := false
	for _, r := range o.UnreadRegistries() {
		if _, lacksRef := lacking[r.GetSite()]; lacksRef && r.GetPolled() {
			notes = append(notes, fmt.Sprintf("the registry of %s does not have it", r.GetSite()))
			continue
		}
		notes = append(notes, DescribeUnread([]*treev1.UnreadRegistry{r})...)
		anyPolled = anyPolled || r.GetPolled()
	}

	if anyPolled {
		notes = append(notes, fmt.Sprintf("'fanoutctl publish %s' at headquarters publishes a push at once", ref))
	}
	return notes
}

// whyNotInPartialCatalog returns why a ref may exist although this group's catalog has no record of it. A
// partial catalog contains only the records that the group's subscription needs. It returns "" if the catalog
// would have the record of such a ref.
func (o *Overview) whyNotInPartialCatalog(ref catalog.Ref) string {
	snap := o.Node.Catalog()
	partial := snap.Partial()

	// Demand is the set of repositories that this group has asked of its parent.
	if partial == nil || !catalog.MatchScope(snap.Demand(), ref.Repository) {
		return ""
	}

	switch {
	case !o.Desired.IsSelectedAt(o.Config.Group, ref):
		return "subscribe.tags does not select it"
	case catalog.SignedDigest(ref.Tag) != "":
		return "only the signatures of the images that it keeps are delivered"
	case partial.GetKeep() > 0 && hasAnyRef(snap, ref.Repository):
		// subscribe.keep always leaves some refs, so it can't explain a repository that has none.
		return "subscribe.keep limits it to the newest " + phrase.Count(partial.GetKeep(), "image") + " of each repository"
	}
	return ""
}

func hasAnyRef(snap *catalog.Snapshot, repository string) bool {
	for range snap.Refs(repository) {
		return true
	}
	return false
}

// CheckArgumentOrder returns an error if the user has swapped the ref and the site in "fanoutctl why".
// Otherwise it returns nil.
func (o *Overview) CheckArgumentOrder(view tree.HealthView, ref catalog.Ref, site string) error {
	other, siteIsRef := o.FindRef(site)
	refIsSite := FindSite(view, ref.Repository) != nil
	if !refIsSite || !siteIsRef {
		return nil
	}
	return status.Errorf(codes.NotFound, "the site comes last: run 'fanoutctl why %s %s'", other, ref.Repository)
}

// SimilarRefsHint returns a hint to append to the error for an unknown ref. It names similar refs, and is ""
// if there are none.
func (o *Overview) SimilarRefsHint(ref catalog.Ref) string {
	names := o.RefsLike(ref.String())
	near := nearest(ref.String(), names)

	// If the repository exists, RefsLike has returned only its refs. Then suggest the nearest ones, however much they
	// differ.
	isKnownRepository := len(names) > 0 && strings.HasPrefix(names[0], ref.Repository+":")
	if isKnownRepository {
		near = nearestWithin(ref.String(), names, math.MaxInt)
	}

	if len(near) == 0 {
		return ""
	}
	return "; similar names: " + strings.Join(near, ", ")
}

// nearest returns the known names that are most similar to a name, best first. Names that differ too much are left out.
func nearest(name string, known []string) []string {
	// Allow one edit for every three bytes of the name, but at least two edits.
	return nearestWithin(name, known, max(2, len(name)/3))
}

// nearestWithin is like nearest, but leaves out the names whose edit distance is more than maxDistance. That
// limit does not apply if one of the two names contains the other.
func nearestWithin(name string, known []string, maxDistance int) []string {
	type candidate struct {
		name     string
		distance int
	}
	var found []candidate
	for _, k := range known {
		d := editDistance(name, k)
		oneContainsOther := strings.Contains(k, name) || strings.Contains(name, k)
		isPartialMatch := len(name) >= 2 && oneContainsOther
		if d <= maxDistance || isPartialMatch {
			found = append(found, candidate{k, d})
		}
	}

	slices.SortFunc(found, func(x, y candidate) int {
		return cmp.Or(cmp.Compare(x.distance, y.distance), cmp.Compare(x.name, y.name))
	})

	var out []string
	for _, f := range found[:min(len(found), maxNearest)] {
		out = append(out, f.name)
	}
	return out
}

// editDistance returns the Levenshtein distance of two names, in bytes.
func editDistance(x, y string) int {
	// Only one row of the usual table is kept. Before round i, row[j] is the distance of x[:i] and y[:j].
	row := make([]int, len(y)+1)
	for j := range row {
		row[j] = j
	}

	for i := range len(x) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(y) {
			cost := 1
			if x[i] == y[j] {
				cost = 0
			}
			above := row[j+1]
			row[j+1] = min(above+1, row[j]+1, diagonal+cost)
			diagonal = above
		}
	}
	return row[len(y)]
}
