package health

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/names/tagfilter"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
)

func splitRef(ref string) (repository, tag string) {
	i := strings.LastIndexByte(ref, ':')
	if i < 0 {
		return ref, ""
	}
	return ref[:i], ref[i+1:]
}

// Merge stores an update from a source. It ignores and counts the entries that the source may not report, and
// those that exceed the limits of one source. An error means that the update is malformed: the caller must
// drop the source.
func (t *Table) Merge(s *Source, u *treev1.HealthUpdate) (ignored int, err error) {
	if err := checkUpdate(u); err != nil {
		return 0, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	before := t.seq
	t.readCatalog()
	if u.GetFull() {
		s.leftOut = nil
		t.removeUnlisted(s, u)
	}
	t.removeSites(s, u.GetRemovedSites())
	touched := map[string]bool{} // sites whose pending refs have changed, but not their entries
	t.removeSettled(s, u.GetSettled(), touched)
	ignored += t.mergePending(s, u.GetPending(), touched)
	ignored += t.mergeSites(s, u.GetSites(), touched)
	for site := range touched { // see the invariant of Table
		if e := t.sites[site]; e.known() && !t.set(e, t.withGaps(s, e.msg.(*treev1.SiteHealth)), e.via) {
			t.bump(e)
		}
	}
	ignored += t.mergeGroups(s, u.GetGroups())
	t.prune()
	if t.seq != before {
		t.Changed.Notify()
	}
	if len(s.leftOut) > maxSourceSites {
		return ignored, message.Errorf("%s reports pending refs of more than %d sites", s.group, maxSourceSites)
	}
	return ignored, nil
}

func (t *Table) removeSites(s *Source, sites []string) {
	for _, site := range sites {
		if e := t.sites[site]; e != nil && !e.gone && t.mayReportSite(s, site) &&
			grouppath.Within(e.msg.(*treev1.SiteHealth).Group, s.group) {
			t.remove(e)
		}
	}
}

// removeSettled removes refs that are no longer pending, and adds their sites to touched.
func (t *Table) removeSettled(s *Source, refs []*treev1.SettledRef, touched map[string]bool) {
	for _, x := range refs {
		if e := t.pending[x.GetSite()][x.GetRepository()+":"+x.GetTag()]; e != nil &&
			t.mayReportSite(s, x.GetSite()) {
			t.remove(e)
			touched[x.GetSite()] = true
		}
	}
}

// mergePending stores pending refs, and adds the sites of those that have changed to touched.
func (t *Table) mergePending(s *Source, refs []*treev1.PendingRef, touched map[string]bool) (ignored int) {
	for _, p := range oldestFirst(refs) {
		if !t.mayReportSite(s, p.GetSite()) {
			t.refuse(s, p.GetSite())
			ignored++
			continue
		}
		ref := p.GetRepository() + ":" + p.GetTag()
		m, ok := t.fit(s, t.pending[p.GetSite()][ref], pendingEntry, p)
		if !ok {
			s.leaveOut(p.GetSite(), p.GetRevision())
			touched[p.GetSite()] = true
			continue
		}
		if t.set(t.pendingAt(p.GetSite(), ref), m, s) {
			touched[p.GetSite()] = true
		}
	}
	return ignored
}

// mergeSites stores the health of sites, and removes those that it stored from touched.
func (t *Table) mergeSites(s *Source, sites []*treev1.SiteHealth, touched map[string]bool) (ignored int) {
	for _, h := range sites {
		if !t.mayReportSiteOf(s, h.GetSite(), h.GetGroup()) {
			t.refuse(s, h.GetSite())
			ignored++
			continue
		}
		m, ok := t.fit(s, t.sites[h.GetSite()], siteEntry, h)
		if !ok {
			ignored++
			continue
		}
		h = t.limitRevision(s, m.(*treev1.SiteHealth))
		if !neverReported(h) { // then this source replaces what other sources have reported
			for _, e := range t.pending[h.GetSite()] {
				if !e.gone && e.via != s {
					t.remove(e)
					touched[h.GetSite()] = true
				}
			}
		}
		if t.set(t.siteAt(h.GetSite()), t.withGaps(s, t.keepLastSite(h)), s) {
			delete(touched, h.GetSite())
		}
	}
	return ignored
}

func (t *Table) mergeGroups(s *Source, groups []*treev1.GroupHealth) (ignored int) {
	for _, g := range groups {
		m, ok := t.fit(s, t.groups[g.GetGroup()], groupEntry, g)
		if !ok || !t.mayReportGroup(s, g.GetGroup()) {
			ignored++
			continue
		}
		g = t.limitPosition(s, t.ownSites(s, m.(*treev1.GroupHealth)))
		t.set(t.groupAt(g.GetGroup()), t.keepLastGroup(g), s)
	}
	return ignored
}

// oldestFirst returns pending refs by revision, so that the newest are left out if not all can be stored.
func oldestFirst(refs []*treev1.PendingRef) []*treev1.PendingRef {
	older := func(x, y *treev1.PendingRef) int { return cmp.Compare(x.GetRevision(), y.GetRevision()) }
	if slices.IsSortedFunc(refs, older) {
		return refs
	}
	return slices.SortedStableFunc(slices.Values(refs), older)
}

// removeUnlisted removes what a source's subtree had and a full update does not list. Sites are removed
// before their pending refs.
func (t *Table) removeUnlisted(s *Source, u *treev1.HealthUpdate) {
	groups := map[string]bool{}
	sites := map[string]bool{}
	pending := map[string]bool{}
	for _, g := range u.GetGroups() {
		groups[g.GetGroup()] = true
	}
	for _, h := range u.GetSites() {
		sites[h.GetSite()] = true
	}
	for _, p := range u.GetPending() {
		pending[p.GetSite()+" "+p.GetRepository()+":"+p.GetTag()] = true
	}
	kept := map[string]bool{} // sites about which this table knows more than the source
	for _, h := range u.GetSites() {
		kept[h.GetSite()] = neverReported(h) && t.sites[h.GetSite()].known()
	}
	doubt := fmt.Sprintf("%s has attached again, and has no heartbeat of it yet", s.group)
	for name, e := range t.sites {
		if e.gone || sites[name] {
			continue
		}
		h := e.msg.(*treev1.SiteHealth)
		switch {
		case !t.mayReportSiteOf(s, name, h.Group):
		case t.InCatalog != nil && t.InCatalog(h.Group, name):
			kept[name] = true
			t.set(e, e.lastSite(Unknown, doubt), s)
		default:
			t.remove(e)
		}
	}
	for site, refs := range t.pending {
		for ref, e := range refs {
			if !e.gone && !pending[site+" "+ref] && !kept[site] && t.mayRemovePending(s, e) {
				t.remove(e)
			}
		}
	}
	for path, e := range t.groups {
		switch {
		case e.gone || groups[path] || !t.mayReportGroup(s, path):
		case t.InCatalog != nil && t.InCatalog(path, ""):
			t.set(e, e.lastGroup(Unknown, doubt), s)
		default:
			t.remove(e)
		}
	}
}

// mayKeepMore reports whether a group may want tags that its earlier subscribe.keep or subscribe.tags left out.
func mayKeepMore(was, now *treev1.GroupHealth) bool {
	return was.GetKeep() > 0 && (now.GetKeep() == 0 || now.GetKeep() > was.GetKeep()) ||
		was.GetKeepRule() != nil && !proto.Equal(was.GetKeepRule(), now.GetKeepRule())
}

// outdateSilent marks the last reports of a group's silent sites as incomplete, so that no ref counts as delivered
// because they don't list it. A site's next report replaces that.
func (t *Table) outdateSilent(group string) {
	for _, e := range t.sites {
		h, _ := e.msg.(*treev1.SiteHealth)
		if h.GetGroup() == group && (h.GetState() == Unreachable || h.GetState() == Unknown) && !neverReported(h) {
			h = proto.CloneOf(h)
			h.PendingFrom = 1
			h.IndexSum = 0
			t.set(e, h, e.via)
		}
	}
}

// A new root does not have the reports that its predecessor received. When it reports that a site or group
// has sent nothing yet, the last known values stay, with the new state.

func neverReported(h *treev1.SiteHealth) bool {
	return h.GetVersion() == "" && h.GetRevision() == 0 && h.GetLastContact() == nil &&
		(h.GetState() == Unknown || h.GetState() == Unreachable)
}

func (t *Table) keepLastSite(h *treev1.SiteHealth) *treev1.SiteHealth {
	if e := t.sites[h.GetSite()]; e.known() && neverReported(h) &&
		e.msg.(*treev1.SiteHealth).GetGroup() == h.GetGroup() {
		return e.lastSite(h.GetState(), h.GetReason())
	}
	return h
}

func (t *Table) keepLastGroup(g *treev1.GroupHealth) *treev1.GroupHealth {
	unheard := g.GetRoot() == "" && g.GetPosition() == nil &&
		(g.GetState() == Unknown || g.GetState() == Unreachable)
	if e := t.groups[g.GetGroup()]; e.known() && unheard {
		return e.lastGroup(g.GetState(), g.GetReason())
	}
	return g
}

// known reports whether an entry has a message. It may have been created for one that follows.
func (e *entry) known() bool { return e != nil && !e.gone && e.msg != nil }

// lastSite returns the last known health of a site, with another state.
func (e *entry) lastSite(state, reason string) *treev1.SiteHealth {
	h := proto.CloneOf(e.msg.(*treev1.SiteHealth))
	if h.LastContact == nil && !neverReported(h) && e.via != nil {
		h.LastContact = timestamppb.New(e.via.contact)
	}
	h.State = state
	h.Reason = reason
	h.Rate = 0
	h.Diverged = false
	h.Down = nil
	return h
}

// lastGroup returns the last known health of a group, with another state.
func (e *entry) lastGroup(state, reason string) *treev1.GroupHealth {
	h := proto.CloneOf(e.msg.(*treev1.GroupHealth))
	if h.LastContact == nil && h.Root != "" && e.via != nil {
		h.LastContact = timestamppb.New(e.via.contact)
	}
	h.State = state
	h.Reason = reason
	h.Lost = true
	return h
}

// mayRemovePending reports whether a source's full update would have listed a pending ref. The site of the
// ref may be unknown, if the stream broke after the ref.
func (t *Table) mayRemovePending(s *Source, e *entry) bool {
	if site := t.sites[e.name]; site != nil && !site.gone {
		return t.mayReportSiteOf(s, e.name, site.msg.(*treev1.SiteHealth).Group)
	}
	return t.mayReportSite(s, e.name) && (e.via == nil ||
		grouppath.Within(e.via.group, s.group) && !closer(e.via, s))
}

// checkUpdate validates an update from another agent, and shortens its texts.
func checkUpdate(u *treev1.HealthUpdate) error {
	for _, g := range u.GetGroups() {
		if g == nil || !message.ValidText(g.GetGroup(), g.GetParent(), g.GetRoot(), g.GetState(),
			g.GetCarrier()) ||
			!grouppath.Within(g.GetGroup(), strings.SplitN(g.GetGroup(), "/", 2)[0]) {
			return message.Errorf("health of group %.80q", g.GetGroup())
		}
		if err := catalog.ValidateScope(g.GetDemand()); err != nil {
			return message.Errorf("demand of group %s: %v", g.GetGroup(), err)
		}
		if err := catalog.ValidateScope(g.GetReceived()); err != nil {
			return message.Errorf("received scope of group %s: %v", g.GetGroup(), err)
		}
		if size := proto.Size(g.GetKeepRule()); size > 2*tagfilter.MaxBytes {
			return message.Errorf("subscribe.tags of group %s has %d bytes", g.GetGroup(), size)
		}
		if len(g.GetReason()) > message.MaxReason { // short texts may be shared, and must not be written to
			g.Reason = message.Shorten(g.GetReason())
		}
		shortenConditions(&g.Troubles)
	}
	for _, h := range u.GetSites() {
		dropInvalidLists(h)
		if h == nil || h.GetSite() == "" || !message.ValidText(h.GetSite(), h.GetGroup(), h.GetState(),
			h.GetRegistryType(), h.GetFabricAddress(), h.GetVersion(), h.GetIncarnation(), h.GetRegistry()) {
			return message.Errorf("health of site %.80q", h.GetSite())
		}
		if err := catalog.ValidateScope(h.GetReceived()); err != nil {
			return message.Errorf("received scope of site %s: %v", h.GetSite(), err)
		}
		if len(h.GetReason()) > message.MaxReason { // see above
			h.Reason = message.Shorten(h.GetReason())
		}
		if len(h.GetWebhookRefusal()) > message.MaxReason {
			h.WebhookRefusal = message.Shorten(h.GetWebhookRefusal())
		}
		dropLong(&h.ReasonSentence)
		shortenCondition(h.GetTrouble())
		shortenCondition(h.GetDown())
		shortenConditions(&h.OtherTroubles)
		shortenFaults(h)
	}
	for _, p := range u.GetPending() {
		if p == nil || p.GetSite() == "" || !message.ValidText(p.GetSite(), p.GetRepository(), p.GetTag(),
			p.GetState(),
			p.GetDigest()) {
			return message.Errorf("pending ref of site %.80q", p.GetSite())
		}
		if len(p.GetReason()) > message.MaxReason { // see above
			p.Reason = message.Shorten(p.GetReason())
		}
		if t := p.GetTrouble(); !message.ValidText(t.GetCause(), t.GetExactCause(), t.GetCode(), t.GetDeliverer(),
			p.GetBlob().GetDigest(), p.GetBlob().GetSource()) {
			return message.Errorf("problem of %s:%s at site %.80q", p.GetRepository(), p.GetTag(), p.GetSite())
		}
		dropLong(&p.ReasonSentence)
		shortenCondition(p.GetTrouble())
		for _, r := range p.GetIndex() {
			if !message.ValidText(r.GetState(), r.GetCause(), r.GetExactCause()) || len(r.GetRuns()) > 2*blockSize {
				return message.Errorf("index of site %.80q", p.GetSite())
			}
		}
	}
	return nil
}

// shortenCondition shortens the texts of a problem. It does not write to short ones, which may be shared.
func shortenCondition(t *treev1.Trouble) {
	if t == nil {
		return
	}
	for _, s := range []*string{&t.Summary, &t.Mend, &t.Message, &t.Error} {
		if len(*s) > message.MaxReason {
			*s = message.Shorten(*s)
		}
	}
	dropLong(&t.SummarySentence)
	dropLong(&t.MendSentence)
}

// maxOtherConditions is the largest number of further problems that are kept of one site.
const maxOtherConditions = 8

// shortenConditions is shortenCondition for the conditions of a site or a group. It drops a list that is not valid.
func shortenConditions(list *[]*treev1.Trouble) {
	invalid := func(t *treev1.Trouble) bool { return !message.ValidText(t.GetCause(), t.GetExactCause()) }
	if len(*list) > maxOtherConditions || slices.ContainsFunc(*list, invalid) {
		*list = nil
	}
	for _, t := range *list {
		shortenCondition(t)
	}
}

// maxSentence bounds a sentence with its arguments, in bytes.
const maxSentence = 2 * message.MaxReason

// dropLong drops a sentence that is too long. Its plain text stays. It does not write to the field of a short one.
func dropLong(s **treev1.Sentence) {
	if *s != nil && proto.Size(*s) > maxSentence {
		*s = nil
	}
}

// maxFaults is the largest number of faults that are kept of one site. Its doctor lists more.
const maxFaults = 8

// shortenFaults shortens the faults of a site. It does not write to a short list, which may be shared.
func shortenFaults(h *treev1.SiteHealth) {
	long := func(text string) bool { return len(text) > message.MaxReason || !utf8.ValidString(text) }
	if len(h.Faults) <= maxFaults && !slices.ContainsFunc(h.Faults, long) {
		return
	}
	h.Faults = slices.Clone(h.Faults[:min(len(h.Faults), maxFaults)])
	for i, text := range h.Faults {
		h.Faults[i] = message.Shorten(strings.ToValidUTF8(text, "?"))
	}
}

// dropInvalidLists removes the lists of a report that are too long or have invalid texts. Only people read what follows
// from them, so the rest of the report still counts.
func dropInvalidLists(h *treev1.SiteHealth) {
	if len(h.GetRegistryNames()) > maxNames || slices.ContainsFunc(h.GetRegistryNames(),
		func(r *treev1.RegistryName) bool { return !message.ValidText(r.GetMatch(), r.GetAs()) }) {
		h.RegistryNames = nil
	}
	if len(h.GetExpiries()) > maxNames || slices.ContainsFunc(h.GetExpiries(),
		func(e *treev1.Expiry) bool { return !message.ValidText(e.GetKind()) }) {
		h.Expiries = nil
	}
	if keys := h.GetAuthorities(); len(keys.GetIssuers()) > maxNames || len(keys.GetTrusted()) > maxNames {
		h.Authorities = nil
	}
	if p := h.GetProjects(); !message.ValidText(p.GetPublic()...) || !message.ValidText(p.GetPrivate()...) {
		h.Projects = nil
	}
	for _, s := range h.GetProjects().GetSettings() {
		if !message.ValidText(slices.AppendSeq([]string{s.GetKind(), s.GetProject()}, maps.Keys(s.GetChecksums()))...) {
			h.Projects.Settings = nil
		}
	}
	if !message.ValidText(h.GetPull().GetLogin()...) || slices.ContainsFunc(h.GetPull().GetLogin(),
		func(p string) bool { return pattern.Syntax(p) != nil }) {
		h.Pull = nil
	}
	isInvalidRobot := func(r *treev1.RobotDifference) bool {
		return !message.ValidText(r.GetAccount(), r.GetState(), r.GetProject())
	}
	if robots := h.GetPull().GetRobots(); len(robots) > maxNames || slices.ContainsFunc(robots, isInvalidRobot) {
		h.Pull.Robots = nil
		h.Pull.RobotsChecksum = 0
	}
	if misses := h.GetPull().GetMisses(); len(misses) > maxNames || !message.ValidText(misses...) {
		h.Pull.Misses = nil
	}
	if awaited := h.GetPull().GetAwaited(); len(awaited) > maxNames || !message.ValidText(awaited...) {
		h.Pull.Awaited = nil
	}
	if len(h.GetPlatforms()) > maxNames || !message.ValidText(h.GetPlatforms()...) {
		h.Platforms = nil
	}
	if len(h.GetSharesRegistryWith()) > maxNames || !message.ValidText(h.GetSharesRegistryWith()...) {
		h.SharesRegistryWith = nil
	}
	if !validLeftovers(h.GetLeftovers()) {
		h.Leftovers = &treev1.Leftovers{} // it says that nothing is known, while nil would say that nothing is left
	}
}

// maxLeftovers bounds the leftovers of one site, in bytes.
const maxLeftovers = 64 << 10

func validLeftovers(l *treev1.Leftovers) bool {
	for _, t := range l.GetTags() {
		if !message.ValidText(t.GetRepository(), t.GetTag(), t.GetDigest()) {
			return false
		}
	}
	return proto.Size(l) <= maxLeftovers && catalog.ValidateScope(l.GetFollowed()) == nil
}
