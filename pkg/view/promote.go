package view

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// These constants shorten the preview of a promotion, unless Style.All is set.
const (
	// maxGroupsPerWave is how many groups are named below each wave.
	maxGroupsPerWave = 4
	// maxPreflightRows is how many sites a table of preflight results lists.
	maxPreflightRows = 20
)

// showAllFlags returns the flags with which the user sees what the preview of a promotion omits. That is --all
// if the style hides healthy rows (Fold), and otherwise the JSON output.
func showAllFlags(style Style) string {
	if style.Fold {
		return "--all"
	}
	return "--dry-run -o json"
}

// Promotion is the document of `promote`: the rollout that was started or, in a dry run, would be started.
//
// The text of a dry run is called the preview. It is based on the preflight: the state and the checks of each
// site before anything changes. Most of this file formats the preview. Its main sections are:
//
//   - changesText: the images that the groups serve now, and those that they will get
//   - refsText: the promoted refs
//   - planText: the waves
//   - readinessText and preflightText: whether the sites are ready
type Promotion struct {
	Rollout
	DryRun   bool     `json:"dryRun"`
	Warnings []string `json:"warnings"`
	// Preflight has the state of each site that the rollout would reach. It is set only in a dry run.
	Preflight []PreflightSite `json:"preflight,omitempty"`
	// RolledBack lists images of this rollout that were rolled back before, or that a gate refused.
	RolledBack []RolledBack `json:"rolledBack,omitempty"`
	// Versions describes, for each ref, which images the waves serve now, and which image they will get.
	Versions []VersionChange `json:"versions,omitempty"`
	// Existing means that nothing new was started, because the rollout was started earlier, from the same
	// release file or with the same images.
	Existing bool `json:"existing,omitempty"`
}

// RolledBack describes an image that was rolled back, or that a gate refused.
type RolledBack struct {
	Ref     string     `json:"ref"`
	Digest  string     `json:"digest"`
	Rollout string     `json:"rollout"`
	By      string     `json:"by"`
	At      *time.Time `json:"at"`
	Reason  string     `json:"reason"`
	// Refused means that the image was not rolled back: a gate refused it, and the rollout ended.
	Refused bool `json:"refused,omitempty"`
}

// PreflightSite is the state of a site before a rollout.
type PreflightSite struct {
	Site         string `json:"site"`
	Group        string `json:"group"`
	Wave         string `json:"wave"`
	State        string `json:"state"`
	Reason       string `json:"reason"`
	BytesMissing int64  `json:"bytesMissing"`

	// Seconds is the time to transfer BytesMissing at the last measured rate. It is nil if that is not known.
	Seconds *float64 `json:"seconds"`
	// Shows has the digest that the site serves now for each ref, in the order of the refs. A digest is empty
	// if the site does not have the tag.
	Shows []string `json:"shows"`
	// Checks are the results of the site's own checks.
	Checks []Check `json:"checks"`
	// MixedSeconds estimates how long the site serves a mix of old and new images, while the tags change one
	// after another. It is absent if there is no estimate.
	MixedSeconds float64 `json:"mixedSeconds,omitempty"`
}

// isReady reports whether nothing is known that would prevent the site from receiving the release.
func (p PreflightSite) isReady() bool {
	isHealthy := slices.Contains([]states.Site{states.Synced, states.Syncing, states.Witness}, states.Site(p.State))
	hasFindings := slices.ContainsFunc(p.Checks, func(c Check) bool { return c.hasFinding() })
	return isHealthy && p.Reason == "" && !hasFindings
}

// concern returns how much attention the site needs.
func (p PreflightSite) concern() concern {
	if p.isReady() {
		return concernNone
	}
	return concernWarning
}

// hasFinding reports whether the check ended with a warning or a failure. A check that could not run has no
// finding.
func (c Check) hasFinding() bool { return c.State == CheckWarn || c.State == CheckFail }

// PromotionOf converts the response of StartRollout to its document. dryRun is the value from the request, and
// asOf can be nil.
func PromotionOf(resp *adminv1.StartRolloutResponse, dryRun bool, asOf *time.Time) Promotion {
	doc := Promotion{
		Rollout:  RolloutOf(resp.GetRollout(), nil /* sites */, asOf),
		DryRun:   dryRun,
		Warnings: []string{},
		Versions: versionsOf(resp.GetVersions()),
		Existing: resp.GetExisting(),
	}
	doc.Warnings = append(doc.Warnings, resp.GetWarnings()...)
	for _, b := range resp.GetRolledBack() {
		doc.RolledBack = append(doc.RolledBack, rolledBackOf(b))
	}

	for _, reported := range resp.GetPreflight() {
		site := PreflightSite{
			Site:         reported.GetSite(),
			Group:        reported.GetGroup(),
			Wave:         reported.GetWave(),
			State:        reported.GetState(),
			Reason:       reported.GetReason(),
			BytesMissing: reported.GetBytesMissing(),
			Shows:        reported.GetShows(),
			Checks:       checksOf(reported.GetChecks()),
			MixedSeconds: finiteOrZero(reported.GetMixedSeconds()),
		}
		if reported.GetSeconds() >= 0 { // A negative value means that the time is not known.
			seconds := finiteOrZero(reported.GetSeconds())
			site.Seconds = &seconds
		}
		if site.Shows == nil {
			site.Shows = []string{}
		}
		doc.Preflight = append(doc.Preflight, site)
	}

	return doc
}

// Text returns the state of a started rollout. For a dry run, it returns a preview of what the rollout would
// do.
func (p Promotion) Text(style Style) string {
	if !p.DryRun {
		return p.Rollout.Text(style) + warningsText(style, p.Warnings)
	}
	return p.changesText(style) + p.planAndSitesText(style) + warningsText(style, p.Warnings)
}

// planAndSitesText is the main part of the preview: the refs, the waves, and which sites are ready.
func (p Promotion) planAndSitesText(style Style) string {
	plan := p.refsText(style) + "\n" + p.planText(style) + p.readinessText()

	// triage sets apart the sites that need no attention.
	unready, ready := triage(p.Preflight, func(site PreflightSite) concern { return site.concern() })
	unreadyTable := p.preflightText(style, "Not ready", unready)
	if style.All {
		return plan + unreadyTable + p.preflightText(style, "Ready", ready)
	}
	if !style.shouldFold(len(p.Preflight)) {
		return plan + unreadyTable
	}

	// There are many sites, so the ready ones are only counted.
	readyCount := foldedText("site", slices.Repeat([]string{"ready"}, len(ready)), false /* hasDisplayedRows */)
	if len(unready) == 0 {
		return plan + readyCount
	}

	// The table of unready sites then comes first. It may have scrolled off the screen when the user is asked to
	// confirm, so a line at the end refers to it.
	reminder := "\nNot ready: " + Plural(len(unready), "site") + ", see above.\n"
	return strings.TrimPrefix(unreadyTable, "\n") + "\n" + plan + reminder + readyCount
}

// changesText describes which images the groups serve now, and which they will serve.
func (p Promotion) changesText(style Style) string {
	if len(p.Preflight) == 0 {
		return ""
	}
	if len(p.Versions) > 0 {
		return versionsText(style, p.Versions, showAllFlags(style)) + "\n"
	}

	// Older agents send no versions, so count the digests that the sites have reported.
	text := ""
	for i, ref := range p.Refs {
		text += wrap(Clean(ref.Ref)+" now: "+p.countByDigest(i, ref.Digest), 0 /* indent */, textWidth)
	}
	return text + "\n"
}

// refsText lists the refs. If there are many, and the table of versions describes what happens to them anyway,
// it lists only the first few.
func (p Promotion) refsText(style Style) string {
	n := len(p.Refs) + len(p.Unchanged)
	mayShorten := n > foldRefsAbove && len(p.Versions) > 0
	if style.All || !mayShorten {
		return refsText(style, p.Refs, p.Unchanged)
	}

	refs := p.Refs[:min(len(p.Refs), fewRefs)]
	unchanged := p.Unchanged[:min(len(p.Unchanged), fewRefs-len(refs))]
	moreText := fmt.Sprintf("  … and %d more; to see all of them, use %s\n", n-fewRefs, showAllFlags(style))
	return refsText(style, refs, unchanged) + moreText
}

// planText lists the waves with their groups, settings, and the amount of data to transfer.
func (p Promotion) planText(style Style) string {
	var rows [][]cell
	var notes []string
	for _, wave := range p.Waves {
		rows = append(rows, p.waveRow(wave))

		names := make([]string, 0, len(wave.Groups))
		for _, g := range wave.Groups {
			names = append(names, g.Group)
		}
		limit := maxGroupsPerWave
		if style.All {
			limit = len(names)
		}
		groupsNote := wrap(shortList(names, limit), 2, textWidth)
		settingsNote := wrap(wave.settingsText(p.timezone, p.AsOf), 2, textWidth)
		notes = append(notes, groupsNote+settingsNote)
	}

	return insertNotes(table(style.unlimited(), []string{"WAVE", "GROUPS", "SITES", "TO FETCH", "TIME"}, rows), notes)
}

// waveRow returns the row of a wave for planText. The amount of data is the sum over the wave's sites, and the time
// is that of the slowest site.
func (p Promotion) waveRow(wave RolloutWave) []cell {
	sites := 0
	missingBytes := int64(0)
	longestSeconds := 0.0
	isTimeKnown := true
	for _, site := range p.Preflight {
		if site.Wave != wave.Name {
			continue
		}
		sites++
		missingBytes += max(site.BytesMissing, 0)
		switch {
		case site.BytesMissing <= 0: // The site needs no time.
		case site.Seconds == nil:
			isTimeKnown = false
		default:
			longestSeconds = max(longestSeconds, *site.Seconds)
		}
	}

	var fetchText, timeText string
	switch {
	case missingBytes <= 0:
		fetchText = "nothing"
	case isTimeKnown:
		fetchText = Bytes(missingBytes)
		timeText = durationText(durationOf(longestSeconds))
	default:
		fetchText = Bytes(missingBytes)
		timeText = "unknown"
	}

	return []cell{
		{text: wave.Name, color: bold},
		number(fmt.Sprint(len(wave.Groups))),
		number(fmt.Sprint(sites)),
		number(fetchText),
		number(timeText),
	}
}

// settingsText describes the settings of a wave, in the order in which they take effect. zone is the time zone
// of the plan. If now is nil, the text does not tell when the window opens.
func (w RolloutWave) settingsText(zone string, now *time.Time) string {
	var parts []string
	for _, g := range w.Gates {
		if g.When == "before" {
			parts = append(parts, "waits for "+g.title())
		}
	}

	if len(w.Window) > 0 {
		text := "window " + strings.Join(w.Window, ", ")
		switch {
		case w.WindowNext != nil && now != nil && w.WindowNext.After(*now):
			text += " (opens " + w.windowText(zone, now) + ")"
		case w.WindowNext != nil:
			text += " (open now)"
		}
		parts = append(parts, text)
	}

	failures := "a group fails"
	if w.MaxFailures > 0 {
		failures = "more than " + Plural(int(w.MaxFailures), "group") + " fail"
	}
	parts = append(parts, Plural(int(w.MaxConcurrent), "group")+" at a time", w.OnFailure+" if "+failures)
	switch w.OnOffline {
	case catalog.OnOfflineWait:
		parts = append(parts, "waits for offline groups")
	case catalog.OnOfflineFail:
		parts = append(parts, "offline groups count as failed")
	}

	if w.AwaitHealthy {
		parts = append(parts, awaitsHealthText)
	} else if w.NeedsCanary {
		parts = append(parts, "waits until a group has tested the release")
	}
	for _, g := range w.Gates {
		if g.When == "during" {
			parts = append(parts, "repeats "+g.title())
		}
	}
	if w.DeadlineSeconds > 0 {
		parts = append(parts, "deadline "+durationText(durationOf(w.DeadlineSeconds)))
	}
	if w.SoakSeconds > 0 {
		parts = append(parts, "then soak time "+durationText(durationOf(w.SoakSeconds)))
	}

	for _, g := range w.Gates {
		if g.When == "after" {
			parts = append(parts, "then "+g.title())
		}
	}
	return strings.Join(parts, "; ")
}

// title names the gate in a few words. A baseline gate records the answer of a URL before the release, so that
// later checks can compare their answers with it.
func (g RolloutGate) title() string {
	switch g.Kind {
	case "check":
		return "check " + g.URL + g.Metric.conditionsText()
	case "baseline":
		return "baseline of " + g.URL
	}
	return "approval"
}

// readinessText reports how long the sites take to change their tags. If all sites were checked and are ready,
// it reports that, too.
func (p Promotion) readinessText() string {
	text := p.mixedTagsText()
	if p.allSitesCheckedAndReady() {
		text += fmt.Sprintf("Checked %s: all registries respond, and no shortage of disk space is known.\n",
			Plural(len(p.Preflight), "site"))
	}

	if text == "" {
		return ""
	}
	return "\n" + text
}

// allSitesCheckedAndReady reports whether the preflight has sites, and each of them has run its checks and is ready.
func (p Promotion) allSitesCheckedAndReady() bool {
	for _, site := range p.Preflight {
		if len(site.Checks) == 0 || !site.isReady() {
			return false
		}
	}
	return len(p.Preflight) > 0
}

// preflightText returns an empty line, a title, and a table of the given sites, with their findings and fixes.
// Unless style.All is set, it lists at most maxPreflightRows sites. It returns "" if there are no sites.
func (p Promotion) preflightText(style Style, title string, sites []PreflightSite) string {
	if len(sites) == 0 {
		return ""
	}

	var rows [][]cell
	var notes []string
	for _, site := range sites {
		rows = append(rows, []cell{plain(site.Site), plain(site.Group), stateCell(site.State)})
		note := wrap(site.Reason, 4, textWidth)
		for _, c := range site.Checks {
			// Skip the check "agent" if the site has a reason, because the reason already says that the agent
			// does not respond.
			repeatsReason := c.Name == "agent" && site.Reason != ""
			if c.hasFinding() && !repeatsReason {
				note += wrap(c.Name+": "+c.Detail, 4, textWidth) + wrap("fix: "+c.Mend, 6, textWidth)
			}
		}
		notes = append(notes, note)
	}

	displayed := len(rows)
	if !style.All {
		displayed = min(displayed, maxPreflightRows)
	}
	sitesTable := table(style.unlimited(), []string{"SITE", "GROUP", "STATE"}, rows[:displayed])

	var out strings.Builder
	fmt.Fprintf(&out, "\n%s, of %s:\n\n%s", title, Plural(len(p.Preflight), "site"),
		insertNotes(sitesTable, notes[:displayed]))
	if more := len(rows) - displayed; more > 0 {
		fmt.Fprintf(&out, "… and %d more; to see all of them, use %s\n", more, showAllFlags(style))
	}
	return out.String()
}

// mixedTagsText reports how long the slowest site serves some refs of the new release and some of the previous
// one. It returns "" if there is only one ref, or no estimate.
func (p Promotion) mixedTagsText() string {
	longest := 0.0
	slowestSite := ""
	for _, x := range p.Preflight {
		if x.MixedSeconds > longest {
			longest = x.MixedSeconds
			slowestSite = x.Site
		}
	}
	if len(p.Refs) < 2 || slowestSite == "" {
		return ""
	}

	return fmt.Sprintf("Each site changes its %d tags within about %s; %s takes longest.\n",
		len(p.Refs), durationText(durationOf(longest)), Clean(slowestSite))
}

// countByDigest counts the sites by the digest that they serve for p.Refs[refIndex]. It lists the most common
// digest first, as in "already this digest at 3 sites, no image at 1 site".
func (p Promotion) countByDigest(refIndex int, promotedDigest string) string {
	counts := map[string]int{}
	var order []string
	for _, x := range p.Preflight {
		digest := "unknown"
		if refIndex < len(x.Shows) {
			digest = x.Shows[refIndex]
		}
		if counts[digest] == 0 {
			order = append(order, digest)
		}
		counts[digest]++
	}

	slices.SortStableFunc(order, func(a, b string) int { return counts[b] - counts[a] })
	parts := make([]string, 0, len(order))
	for _, digest := range order {
		what := cmp.Or(digests.Short(digest), "no image") // Short leaves "unknown" as it is.
		if digest != "" && digest == promotedDigest {
			what = "already this digest"
		}
		parts = append(parts, what+" at "+Plural(counts[digest], "site"))
	}
	return strings.Join(parts, ", ")
}

func rolledBackOf(b *adminv1.RolledBack) RolledBack {
	return RolledBack{
		Ref:     b.GetRef(),
		Digest:  b.GetDigest(),
		Rollout: b.GetRollout(),
		By:      b.GetBy(),
		At:      timeOrNil(b.GetAt()),
		Reason:  b.GetReason(),
		Refused: b.GetRefused(),
	}
}

// Text describes who rolled the image back or that a gate refused it, and when and why.
func (b RolledBack) Text() string {
	text := b.Ref + " was rolled back by " + b.By
	if b.Refused {
		text = b.Ref + " was refused by a gate"
	}
	if b.At != nil {
		text += " at " + timeText(b.At)
	}
	if b.Reason != "" {
		text += ": " + b.Reason
	}
	return text
}
