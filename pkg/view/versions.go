package view

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Release describes the release file from which a rollout was started.
type Release struct {
	Name    string `json:"name"`
	Version string `json:"version"`
	SHA256  string `json:"sha256"`
	Notes   string `json:"notes"`
}

// releaseOf converts a release file. It returns nil if f is nil.
func releaseOf(f *catalogv1.ReleaseFile) *Release {
	if f == nil {
		return nil
	}
	return &Release{Name: f.GetName(), Version: f.GetVersion(), SHA256: f.GetSha256(), Notes: f.GetNotes()}
}

// String returns the name and the version, or "" if r is nil.
func (r *Release) String() string {
	if r == nil {
		return ""
	}
	return r.Name + " " + r.Version
}

// noteLines returns the non-empty lines of the release notes. It returns nil if r is nil.
func (r *Release) noteLines() (out []string) {
	if r == nil {
		return nil
	}

	for line := range strings.SplitSeq(r.Notes, "\n") {
		line = strings.TrimSpace(line)
		if line != "" {
			out = append(out, line)
		}
	}
	return out
}

// VersionChange describes how a rollout changes one ref. A version here is that of an image, such as "2.5.0".
// For example, shop/web:live goes to 2.5.0, while the first wave now serves 2.4.1 and the other waves serve
// 2.4.0. Now then has two entries.
type VersionChange struct {
	Ref string `json:"ref"`
	// To is the image that is promoted.
	To ImageVersion `json:"to"`
	// Now describes the images that the waves serve before the rollout, in the order of the waves.
	Now []VersionNow `json:"now"`
	// Verdict is what the verifiers have decided about To. It is nil if the agent does not say.
	Verdict *verdict `json:"verdict,omitempty"`
}

// verdict is what the verifiers that a policy requires have decided about an image.
type verdict struct {
	// Result is "admitted", "overridden" (by an admin), "missing" or "not-required".
	Result string `json:"result"`
	// Verifiers are the required verifiers. If the result is "missing", they are those without a verdict.
	Verifiers []string `json:"verifiers,omitempty"`
}

// text describes the verdict. It returns "" if v is nil, or if no verifier is required.
func (v *verdict) text() string {
	if v == nil {
		return ""
	}

	verifiers := strings.Join(v.Verifiers, ", ")
	switch v.Result {
	case states.VerdictAdmitted:
		return "admitted by " + verifiers
	case states.VerdictOverridden:
		return "admitted by an admin, in place of " + verifiers
	case states.VerdictMissing:
		return "not admitted by " + verifiers
	}
	return ""
}

// VersionNow describes the image that some waves currently serve for a ref.
type VersionNow struct {
	Waves []string `json:"waves"`
	// Groups is the number of groups in these waves that serve Image.
	Groups uint32       `json:"groups"`
	Image  ImageVersion `json:"image"`
	// Tag is set if the ref does not exist in these groups yet. It is then the newest tag of the repository,
	// and Image is the image of that tag.
	Tag string `json:"tag"`
	// Backwards means that the promoted image is older than Image.
	Backwards bool `json:"backwards"`
}

// ImageVersion describes an image. Digest is empty if there is no image.
type ImageVersion struct {
	Digest  string `json:"digest"`
	Version string `json:"version"`
	// Revision is the value of the image's label org.opencontainers.image.revision.
	Revision string `json:"revision"`
	// Source is the value of the image's label org.opencontainers.image.source. It can be any text.
	Source string `json:"source,omitempty"`
	// Created is when the image was built. It is nil if that is not known.
	Created *time.Time `json:"created,omitempty"`
}

// versionsOf converts the changes that a rollout makes to its refs.
func versionsOf(list []*adminv1.VersionChange) (out []VersionChange) {
	imageOf := func(v *adminv1.ImageVersion) ImageVersion {
		return ImageVersion{
			Digest:   v.GetDigest(),
			Version:  v.GetVersion(),
			Revision: v.GetRevision(),
			Source:   v.GetSource(),
			Created:  timeOrNil(v.GetCreated()),
		}
	}

	for _, c := range list {
		change := VersionChange{Ref: c.GetRef(), To: imageOf(c.GetTo()), Now: []VersionNow{}}
		if v := c.GetVerdict(); v != nil {
			change.Verdict = &verdict{Result: v.GetResult(), Verifiers: v.GetVerifiers()}
		}
		for _, n := range c.GetNow() {
			change.Now = append(change.Now, VersionNow{
				Waves:     n.GetWaves(),
				Groups:    n.GetGroups(),
				Image:     imageOf(n.GetImage()),
				Tag:       n.GetTag(),
				Backwards: n.GetBackwards(),
			})
		}
		out = append(out, change)
	}
	return out
}

// Same reports whether the waves already serve the promoted image under this ref.
func (n VersionNow) Same(to ImageVersion) bool { return n.Tag == "" && n.Image.Digest == to.Digest }

// changesAnyWave reports whether some wave does not serve the promoted image under this ref yet.
func (c VersionChange) changesAnyWave() bool {
	for _, n := range c.Now {
		if !n.Same(c.To) {
			return true
		}
	}
	return false
}

// text returns the version of the image, or its digest if it has no version, followed by the day of its build.
// other is the image that is displayed next to v.
func (v ImageVersion) text(other ImageVersion) string {
	if v.Digest == "" {
		return "none"
	}

	// If two different images have the same version, the digest has to tell them apart.
	isAmbiguous := v.Version == other.Version && v.Digest != other.Digest
	text := v.Version
	if v.Version == "" || isAmbiguous {
		digest := strings.TrimPrefix(digests.Short(v.Digest), "sha256:")
		text = strings.TrimPrefix(v.Version+" "+digest, " ")
	}

	if v.Created != nil {
		text += ", " + v.Created.In(Zone).Format("2006-01-02")
	}
	return text
}

// ReleaseDiff is the document of `release diff`, which compares a release file with the images that the waves
// serve.
type ReleaseDiff struct {
	SchemaVersion int     `json:"schemaVersion"`
	Release       Release `json:"release"`
	// Rollout is the ID of the rollout that was started from this file. It is empty if none was started.
	Rollout string `json:"rollout,omitempty"`
	// Phase is the phase of that rollout.
	Phase string `json:"phase,omitempty"`
	// Different means that some wave serves another image than the file names.
	Different bool `json:"different"`
	// ChangedSince lists the refs whose images were replaced somewhere after the rollout. ReleaseDiffOf does
	// not set it: the caller does, with the function ChangedSince.
	ChangedSince []string `json:"changedSince,omitempty"`
	// LeftOut lists the groups that did not get the release.
	LeftOut []string `json:"leftOut,omitempty"`

	Versions []VersionChange `json:"versions"`
	Warnings []string        `json:"warnings"`
}

// ReleaseDiffOf builds the document from a release file and the response to a dry run of its rollout.
func ReleaseDiffOf(f *catalogv1.ReleaseFile, r *adminv1.StartRolloutResponse) ReleaseDiff {
	doc := ReleaseDiff{
		SchemaVersion: SchemaVersion,
		Release:       *releaseOf(f),
		Versions:      versionsOf(r.GetVersions()),
		Warnings:      []string{},
	}
	doc.Warnings = append(doc.Warnings, r.GetWarnings()...)

	if r.GetExisting() { // A rollout was already started from this file.
		doc.Rollout = r.GetRollout().GetId()
		doc.Phase = r.GetRollout().GetPhase()
		doc.LeftOut = LeftOut(r.GetRollout())
	}

	doc.Different = slices.ContainsFunc(doc.Versions, VersionChange.changesAnyWave)
	return doc
}

// LeftOut returns the groups that a rollout skipped, or that failed before they got its release.
func LeftOut(r *catalogv1.Rollout) (groups []string) {
	for _, g := range r.GetGroups() {
		if catalog.LeftOut(g) {
			groups = append(groups, g.GetGroup())
		}
	}
	return groups
}

// ChangedSince returns the refs whose images were replaced after a rollout. A ref counts as replaced if a
// site's group had the image of the rollout, and the site should now serve another image.
//
// It uses the first rollout of the response, and returns nil unless that rollout has succeeded.
func ChangedSince(r *adminv1.RolloutsResponse) (refs []string) {
	if len(r.GetRollouts()) == 0 || r.GetRollouts()[0].GetPhase() != catalog.RolloutSucceeded {
		return nil
	}
	rollout := r.GetRollouts()[0]

	// Each site lists its refs in this order: first the refs that the rollout moves (its items), and then the
	// unchanged refs.
	allRefs := slices.Concat(rollout.GetItems(), rollout.GetUnchanged())
	for refIndex, item := range allRefs {
		for _, site := range r.GetSites() {
			isReplaced := wantsOtherImage(site, refIndex, item.GetTarget().GetDigest()) &&
				groupHadImage(rollout, site.GetGroup(), refIndex)
			if isReplaced {
				refs = append(refs, item.GetRepository()+":"+item.GetTag())
				break
			}
		}
	}
	return refs
}

// wantsOtherImage reports whether a site is known to want another image than digest for its ref at refIndex.
func wantsOtherImage(site *adminv1.RolloutSite, refIndex int, digest string) bool {
	if refIndex >= len(site.GetRefs()) {
		return false
	}
	ref := site.GetRefs()[refIndex]
	if states.Of(ref).Is(states.Unsubscribed, states.Unknown) {
		return false
	}
	return ref.GetWant() != digest
}

// groupHadImage reports whether a group had an image of a rollout, because it got the release or already
// served the image before. refIndex is an index into the rollout's items, followed by its unchanged refs.
func groupHadImage(r *catalogv1.Rollout, group string, refIndex int) bool {
	isUnchangedRef := refIndex >= len(r.GetItems())
	if isUnchangedRef {
		// All groups served this image when the rollout started. The steps, which are the rollout's history,
		// record the groups that joined later.
		joinedLater := slices.ContainsFunc(r.GetSteps(), func(s *catalogv1.RolloutStep) bool {
			return catalog.TypedStep(s).GetJoined() == group
		})
		return !joinedLater
	}

	return slices.ContainsFunc(r.GetGroups(), func(g *catalogv1.RolloutGroup) bool {
		gotRelease := g.GetAttempts() > 0
		return g.GetGroup() == group && gotRelease
	})
}

// maxNamesInNote is the number of names to which a list in the note of a ReleaseDiff is shortened.
const maxNamesInNote = 3

// Text lists the versions that differ. It only counts the images that all waves already serve.
func (d ReleaseDiff) Text(s Style) string {
	head := "release " + s.paint(bold, Clean(d.Release.String()))
	if d.Rollout != "" {
		head += fmt.Sprintf(", rollout %s: %s", Clean(d.Rollout), s.paint(phaseColor(d.Phase), Clean(d.Phase)))
	}

	var changes []VersionChange
	for _, c := range d.Versions {
		if c.changesAnyWave() {
			changes = append(changes, c)
		}
	}

	text := head + "\n"
	if len(changes) > 0 {
		text += "\n" + versionsText(s, changes, "-o json")
		if d.Phase == catalog.RolloutSucceeded {
			text += "\n" + d.stillDifferentNote()
		}
	}

	if same := len(d.Versions) - len(changes); same > 0 {
		text += fmt.Sprintf("\nNo difference: %s.\n", Plural(same, "image"))
	}
	return text + warningsText(s, d.Warnings)
}

// stillDifferentNote explains why images differ although the rollout has succeeded, and what to do about it.
func (d ReleaseDiff) stillDifferentNote() string {
	note := ""
	if len(d.LeftOut) > 0 {
		note += "The rollout left out " + shortList(d.LeftOut, maxNamesInNote) + ". "
	}
	if len(d.ChangedSince) > 0 {
		note += "Other images replaced " + shortList(d.ChangedSince, maxNamesInNote) + " since. "
	}
	note += "To release the file again, run release apply with --again."
	return wrap(note, 0 /* indent */, textWidth)
}

// warningsText returns an empty line followed by the warnings, or "" if there are none.
func warningsText(s Style, warnings []string) string {
	text := ""
	for _, w := range warnings {
		lines := strings.TrimSuffix(wrap("Warning: "+w, 0 /* indent */, textWidth), "\n")
		text += s.paint(yellow, lines) + "\n"
	}
	if text != "" {
		text = "\n" + text
	}
	return text
}
