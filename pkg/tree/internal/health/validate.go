package health

import (
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/names/tagfilter"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
)

// checkUpdate validates an update from another agent, and shortens its texts in place.
//
// A message that needs no change may be shared with other goroutines. So the functions that check an update write
// to a field only if it must change.
func checkUpdate(update *treev1.HealthUpdate) error {
	for _, g := range update.GetGroups() {
		if err := checkGroup(g); err != nil {
			return err
		}
	}

	for _, h := range update.GetSites() {
		if err := checkSite(h); err != nil {
			return err
		}
	}

	for _, p := range update.GetPending() {
		if err := checkPendingRef(p); err != nil {
			return err
		}
	}
	return nil
}

// checkGroup validates the health of a group, and shortens its texts.
func checkGroup(g *treev1.GroupHealth) error {
	hasValidTexts := message.ValidText(g.GetGroup(), g.GetParent(), g.GetRoot(), g.GetState(), g.GetCarrier())
	if g == nil || !hasValidTexts {
		return message.Errorf("health of group %.80q", g.GetGroup())
	}
	// A scope is a set of repository patterns. Demand is the scope to which the group and those below it
	// subscribe, and Received is the part whose records have arrived.
	if err := catalog.ValidateScope(g.GetDemand()); err != nil {
		return message.Errorf("demand of group %s: %v", g.GetGroup(), err)
	}
	if err := catalog.ValidateScope(g.GetReceived()); err != nil {
		return message.Errorf("received scope of group %s: %v", g.GetGroup(), err)
	}
	if size := proto.Size(g.GetKeepRule()); size > 2*tagfilter.MaxBytes {
		return message.Errorf("subscribe.tags of group %s has %d bytes", g.GetGroup(), size)
	}

	shortenText(&g.Reason)
	shortenConditions(&g.Troubles)
	return nil
}

// checkSite validates the health of a site, shortens its texts, and drops its invalid lists.
func checkSite(h *treev1.SiteHealth) error {
	dropInvalidLists(h)

	hasValidTexts := message.ValidText(h.GetSite(), h.GetGroup(), h.GetState(), h.GetRegistryType(),
		h.GetFabricAddress(), h.GetVersion(), h.GetIncarnation(), h.GetRegistry())
	if h == nil || h.GetSite() == "" || !hasValidTexts {
		return message.Errorf("health of site %.80q", h.GetSite())
	}
	if err := catalog.ValidateScope(h.GetReceived()); err != nil {
		return message.Errorf("received scope of site %s: %v", h.GetSite(), err)
	}

	shortenText(&h.Reason)
	shortenText(&h.WebhookRefusal)
	dropLongSentence(&h.ReasonSentence)
	shortenCondition(h.GetTrouble())
	shortenCondition(h.GetDown())
	shortenConditions(&h.OtherTroubles)
	shortenFaults(h)
	limitUpgrade(h)
	return nil
}

// limitUpgrade keeps only the state of a site's upgrade if its description is too large or not valid.
func limitUpgrade(h *treev1.SiteHealth) {
	const maxUpgradeBytes = 16 << 10
	upgrade := h.GetUpgrade()
	hasValidTexts := message.ValidText(upgrade.GetDigest(), upgrade.GetVersion(), upgrade.GetPackageVersion(), upgrade.GetPlatform())
	if !hasValidTexts || proto.Size(upgrade) > maxUpgradeBytes {
		h.Upgrade = &treev1.Upgrade{State: upgrade.GetState()}
	}
}

// checkPendingRef validates a pending ref or a block of an index, and shortens its texts.
func checkPendingRef(p *treev1.PendingRef) error {
	hasValidTexts := message.ValidText(p.GetSite(), p.GetRepository(), p.GetTag(), p.GetState(), p.GetDigest())
	if p == nil || p.GetSite() == "" || !hasValidTexts {
		return message.Errorf("pending ref of site %.80q", p.GetSite())
	}
	shortenText(&p.Reason)

	condition := p.GetTrouble()
	hasValidDetails := message.ValidText(condition.GetCause(), condition.GetExactCause(), condition.GetCode(),
		condition.GetDeliverer(), p.GetBlob().GetDigest(), p.GetBlob().GetSource())
	if !hasValidDetails {
		return message.Errorf("problem of %s:%s at site %.80q", p.GetRepository(), p.GetTag(), p.GetSite())
	}
	dropLongSentence(&p.ReasonSentence)
	shortenCondition(condition)

	// An index has the states of a site's pending refs (see index.go). Each of its runs is a pair of numbers, and
	// a block can't have more runs than revisions.
	for _, r := range p.GetIndex() {
		if !message.ValidText(r.GetState(), r.GetCause(), r.GetExactCause()) || len(r.GetRuns()) > 2*blockSize {
			return message.Errorf("index of site %.80q", p.GetSite())
		}
	}
	return nil
}

// shortenText shortens *text if it is too long. A short text causes no write, since the message may be shared.
func shortenText(text *string) {
	if len(*text) > message.MaxReason {
		*text = message.Shorten(*text)
	}
}

// shortenCondition shortens the texts of a condition, which may be nil. Trouble is the released name of a
// condition, and Mend is the text that says how to fix it.
func shortenCondition(t *treev1.Trouble) {
	if t == nil {
		return
	}

	shortenText(&t.Summary)
	shortenText(&t.Mend)
	shortenText(&t.Message)
	shortenText(&t.Error)
	dropLongSentence(&t.SummarySentence)
	dropLongSentence(&t.MendSentence)
}

// maxOtherConditions is the maximum length of a list of conditions of one site or group.
const maxOtherConditions = 8

// shortenConditions shortens each condition in the list of a site or a group. It drops the whole list if that
// is too long or has an invalid cause.
func shortenConditions(list *[]*treev1.Trouble) {
	invalid := func(t *treev1.Trouble) bool { return !message.ValidText(t.GetCause(), t.GetExactCause()) }
	if len(*list) > maxOtherConditions || slices.ContainsFunc(*list, invalid) {
		*list = nil
	}

	for _, t := range *list {
		shortenCondition(t)
	}
}

// maxSentenceBytes is the maximum size of a translatable sentence with its arguments.
const maxSentenceBytes = 2 * message.MaxReason

// dropLongSentence sets *s to nil if the translatable sentence is too long. No text is lost, because a plain
// field of the same message repeats it. A short sentence causes no write, since the message may be shared.
func dropLongSentence(s **treev1.Sentence) {
	if *s != nil && proto.Size(*s) > maxSentenceBytes {
		*s = nil
	}
}

// maxFaults is the maximum number of faults in the report of one site. The site's own doctor check lists more.
const maxFaults = 8

// shortenFaults limits the number and the length of a site's faults. It does not write to a list that is
// within the limits, since the message may be shared.
func shortenFaults(h *treev1.SiteHealth) {
	needsChange := func(text string) bool { return len(text) > message.MaxReason || !utf8.ValidString(text) }
	if len(h.Faults) <= maxFaults && !slices.ContainsFunc(h.Faults, needsChange) {
		return
	}

	h.Faults = slices.Clone(h.Faults[:min(len(h.Faults), maxFaults)])
	for i, text := range h.Faults {
		h.Faults[i] = message.Shorten(strings.ToValidUTF8(text, "?"))
	}
}

// dropInvalidLists removes the lists from a site's report that are too long or have invalid texts. The rest of
// the report still counts.
func dropInvalidLists(report *treev1.SiteHealth) {
	isInvalidName := func(r *treev1.RegistryName) bool { return !message.ValidText(r.GetMatch(), r.GetAs()) }
	if names := report.GetRegistryNames(); len(names) > maxListLength || slices.ContainsFunc(names, isInvalidName) {
		report.RegistryNames = nil
	}

	isInvalidExpiry := func(e *treev1.Expiry) bool { return !message.ValidText(e.GetKind()) }
	expiries := report.GetExpiries()
	if len(expiries) > maxListLength || slices.ContainsFunc(expiries, isInvalidExpiry) {
		report.Expiries = nil
	}

	keys := report.GetAuthorities()
	if len(keys.GetIssuers()) > maxListLength || len(keys.GetTrusted()) > maxListLength {
		report.Authorities = nil
	}

	dropInvalidProjectLists(report)
	dropInvalidPullLists(report)
	if !isValidList(report.GetPlatforms()) {
		report.Platforms = nil
	}
	if !isValidList(report.GetSharesRegistryWith()) {
		report.SharesRegistryWith = nil
	}

	if !isValidLeftovers(report.GetLeftovers()) {
		// An empty message means that the leftovers are not known. Nil would mean that there are none.
		report.Leftovers = &treev1.Leftovers{}
	}
}

// dropInvalidProjectLists is the part of dropInvalidLists for the projects of the site's registry.
func dropInvalidProjectLists(report *treev1.SiteHealth) {
	projects := report.GetProjects()
	if !message.ValidText(projects.GetPublic()...) || !message.ValidText(projects.GetPrivate()...) {
		report.Projects = nil
		return
	}

	for _, s := range projects.GetSettings() {
		texts := slices.AppendSeq([]string{s.GetKind(), s.GetProject()}, maps.Keys(s.GetChecksums()))
		if !message.ValidText(texts...) {
			projects.Settings = nil
			return
		}
	}
}

// dropInvalidPullLists is the part of dropInvalidLists for the state of pulls.
func dropInvalidPullLists(report *treev1.SiteHealth) {
	isInvalidPattern := func(p string) bool { return pattern.CheckSyntax(p) != nil }
	login := report.GetPull().GetLogin()
	if !message.ValidText(login...) || slices.ContainsFunc(login, isInvalidPattern) {
		report.Pull = nil
		return
	}

	isInvalidRobot := func(r *treev1.RobotDifference) bool {
		return !message.ValidText(r.GetAccount(), r.GetState(), r.GetProject())
	}
	robots := report.GetPull().GetRobots()
	if len(robots) > maxListLength || slices.ContainsFunc(robots, isInvalidRobot) {
		report.Pull.Robots = nil
		report.Pull.RobotsChecksum = 0
	}

	if !isValidList(report.GetPull().GetMisses()) {
		report.Pull.Misses = nil
	}
	if !isValidList(report.GetPull().GetAwaited()) {
		report.Pull.Awaited = nil
	}
}

// isValidList reports whether a list has at most maxListLength texts, and all of them are valid.
func isValidList(texts []string) bool {
	return len(texts) <= maxListLength && message.ValidText(texts...)
}

// maxLeftoversBytes is the maximum size of the leftovers of one site: the tags that the site still serves,
// although its group no longer subscribes to them.
const maxLeftoversBytes = 64 << 10

// isValidLeftovers reports whether the leftovers of a site are valid and small enough.
func isValidLeftovers(l *treev1.Leftovers) bool {
	for _, t := range l.GetTags() {
		if !message.ValidText(t.GetRepository(), t.GetTag(), t.GetDigest()) {
			return false
		}
	}
	return proto.Size(l) <= maxLeftoversBytes && catalog.ValidateScope(l.GetFollowed()) == nil
}
