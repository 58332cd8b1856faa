package view

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Rollouts is the document of `rollout list`.
type Rollouts struct {
	SchemaVersion int              `json:"schemaVersion"`
	AsOf          *time.Time       `json:"asOf,omitempty"`
	Rollouts      []RolloutSummary `json:"rollouts"`
}

// RolloutSummary is a rollout without its groups.
type RolloutSummary struct {
	ID    string       `json:"id"`
	Refs  []RolloutRef `json:"refs"`
	Phase string       `json:"phase"`
	// Wave is the name of the current or next wave; empty after the last one.
	Wave         string     `json:"wave"`
	WaveNumber   int        `json:"waveNumber"` // starts with 1; the last wave if all are complete
	WaveCount    int        `json:"waveCount"`
	Started      *time.Time `json:"started"`
	Ended        *time.Time `json:"ended,omitempty"`
	Plan         string     `json:"plan"`
	Actor        string     `json:"actor"`
	Reason       string     `json:"reason"`
	ResumePhase  string     `json:"resumePhase,omitempty"`
	SupersededBy string     `json:"supersededBy,omitempty"`
	// Since is when Phase began; absent if that is not known.
	Since *time.Time `json:"since,omitempty"`
	// Release is the release file from which the rollout was started; absent if there was none.
	Release *Release `json:"release,omitempty"`
	// Unchanged are refs that were promoted together with Refs, but which all groups showed already.
	Unchanged []RolloutRef `json:"unchanged,omitempty"`
	// Awaited has the groups that the wave waits for, because no group has tested the release.
	Awaited []string `json:"awaited,omitempty"`
	// LeftBehind has the groups that a rollback no longer waits for, and that may still have the release.
	LeftBehind []string `json:"leftBehind,omitempty"`
	// KeptBy has the groups that serve the release after its rollback, since they had it before the rollout. KeptFix is the
	// command that takes it back there.
	KeptBy  []string `json:"keptBy,omitempty"`
	KeptFix string   `json:"keptFix,omitempty"`
	// StillRunning has the groups whose clusters run the release although it was rolled back. MayStillRun has those that ran
	// it, and have no current report.
	StillRunning []string `json:"stillRunning,omitempty"`
	MayStillRun  []string `json:"mayStillRun,omitempty"`
	// WithoutTag has some workloads that name a tag which the rollback has removed, each with its group.
	WithoutTag []string `json:"withoutTag,omitempty"`
	// Untested has the refs that no group ran in the first wave which awaits health.
	Untested []string `json:"untested,omitempty"`
	// Sentences has Reason for translations.
	Sentences Sentences `json:"sentences,omitzero"`

	unknownHealth []problem.UnknownHealth
	failed        []string // the groups for which it is paused
}

// RolloutRef is a ref that the rollout updates.
type RolloutRef struct {
	Ref    string `json:"ref"`
	Digest string `json:"digest"`
	Source string `json:"source"` // the ref that the digest is from
	// SupersededBy is the ID of the rollout that took over this ref.
	SupersededBy string `json:"supersededBy,omitempty"`
	// Shared is set if the ref stayed in a rollback, since SupersededBy needs the same image.
	Shared bool `json:"shared,omitempty"`

	after bool // SupersededBy came after the end of the rollout
}

// Rollout is the document of `rollout show`.
type Rollout struct {
	SchemaVersion int        `json:"schemaVersion"`
	AsOf          *time.Time `json:"asOf,omitempty"`
	RolloutSummary
	Waves []RolloutWave `json:"waves"`
	Sites []RolloutSite `json:"sites"` // the delivery receipt
	Steps []RolloutStep `json:"steps"`
	// SharedWith has the refs that stay if the rollout is rolled back now, and the rollout that needs each.
	SharedWith map[string]string `json:"sharedWith,omitempty"`
	// WithoutWave has the groups that don't get the release, since they are in no wave of the plan.
	WithoutWave []string `json:"withoutWave,omitempty"`
	// HalfWay has rollouts that did not reach all groups. Those that had them return to their images in a rollback.
	HalfWay []string `json:"halfWay,omitempty"`
	// Settled means that the rollout can't be rolled back any more.
	Settled bool `json:"settled"`
	// Undone describes who rolled it back; absent if nobody did.
	Undone *RolloutDecision `json:"undone,omitempty"`
	// PastFreezes describes who had frozen groups go back, too; absent if they keep their tags.
	PastFreezes *RolloutDecision `json:"pastFreezes,omitempty"`

	timezone string
}

// RolloutDecision is what somebody decided about a rollout, and why.
type RolloutDecision struct {
	// Past is what the rollout ignores: window, failures or freezes. Empty: it was rolled back.
	Past   string     `json:"past,omitempty"`
	By     string     `json:"by"`
	At     *time.Time `json:"at"`
	Reason string     `json:"reason"`
}

// RolloutWave is one wave of a Rollout.
type RolloutWave struct {
	Name   string         `json:"name"`
	Phase  string         `json:"phase"`
	Reason string         `json:"reason"`
	Groups []RolloutGroup `json:"groups"`
	Gates  []RolloutGate  `json:"gates"`
	Opened *time.Time     `json:"opened,omitempty"`
	Closed *time.Time     `json:"closed,omitempty"`

	MaxConcurrent   uint32   `json:"maxConcurrent"`
	MaxFailures     uint32   `json:"maxFailures"`
	SoakSeconds     float64  `json:"soakSeconds"`
	SoakedSeconds   float64  `json:"soakedSeconds"`
	DeadlineSeconds float64  `json:"deadlineSeconds"` // 0 means none
	Window          []string `json:"window,omitempty"`
	OnFailure       string   `json:"onFailure"`
	OnOffline       string   `json:"onOffline"`
	// NeedsCanary means that the wave does not skip all its groups while no group has tested the release.
	NeedsCanary bool `json:"needsCanary,omitempty"`
	// AwaitHealthy means that a group counts only while its clusters report the release as healthy.
	AwaitHealthy bool `json:"awaitHealthy,omitempty"`
	// SoakStopped means that the wave soaks, but that the time does not count now.
	SoakStopped bool `json:"soakStopped,omitempty"`
	// WindowNext is when the window opens next, or now if it is open. It is absent if there is no window or
	// it never opens.
	WindowNext *time.Time `json:"windowNext,omitempty"`
	// Exceptions are what a person decided to ignore.
	Exceptions []RolloutDecision `json:"exceptions,omitempty"`
	// Sentences has Reason for translations.
	Sentences Sentences `json:"sentences,omitzero"`

	current bool
	// WindowZone is the time zone of Window.
	WindowZone string `json:"windowZone,omitempty"`
}

// RolloutGroup is one group of a wave.
type RolloutGroup struct {
	Group  string `json:"group"`
	Phase  string `json:"phase"`
	Reason string `json:"reason"`
	// Before has the previous digest of each ref, in the order of the refs; empty means none.
	Before   []string   `json:"before"`
	Released *time.Time `json:"released,omitempty"`
	Since    *time.Time `json:"since,omitempty"`
	Attempts uint32     `json:"attempts"`
	// WaitedSeconds is the time that counts for the deadline. It is updated only from time to time.
	WaitedSeconds float64 `json:"waitedSeconds,omitempty"`
	// Running is what the group's clusters have reported of the release, at the latest when the rollout ended. After a
	// rollback, it is present while the release may still run there.
	Running *workloads `json:"running,omitempty"`
	// Sentences has Reason for translations.
	Sentences Sentences `json:"sentences,omitzero"`

	frozen bool // a freeze keeps the rollout from changing the group
}

// RolloutGate is one gate of a wave.
type RolloutGate struct {
	When string `json:"when"` // before or after
	// Kind is approval, check, or baseline: the answer before the release, with which later checks compare theirs.
	Kind string `json:"kind"`
	// Result is waiting, passed, failed, or pending before the rollout gets there.
	Result         string     `json:"result"`
	URL            string     `json:"url,omitempty"`
	By             string     `json:"by,omitempty"`
	Detail         string     `json:"detail,omitempty"`
	Attempts       uint32     `json:"attempts,omitempty"`
	TookSeconds    float64    `json:"tookSeconds,omitempty"`
	WaitedSeconds  float64    `json:"waitedSeconds,omitempty"`
	TimeoutSeconds float64    `json:"timeoutSeconds,omitempty"`
	At             *time.Time `json:"at,omitempty"`
	// Metric is set for checks with conditions.
	Metric *GateMetric `json:"metric,omitempty"`
	// Skipped is why a person continued without the check.
	Skipped string `json:"skipped,omitempty"`

	baseline string // the value that a gate of that kind has measured
}

// RolloutSite is one ref at one site: one line of the delivery receipt.
type RolloutSite struct {
	Site   string `json:"site"`
	Group  string `json:"group"`
	Ref    string `json:"ref"`
	State  string `json:"state"`
	Digest string `json:"digest"`
	Want   string `json:"want"`
	// Time is when the state was reached. For completed sites whose time is unknown, it is when their group
	// was complete.
	Time   *time.Time `json:"time"`
	Reason string     `json:"reason"`
	// Got is when the site had got the release, if it has returned since.
	Got *time.Time `json:"got,omitempty"`
	// Version names Digest, as in a Where.
	Version string `json:"version,omitempty"`
}

// RolloutStep is one entry of the rollout's history.
type RolloutStep struct {
	At    *time.Time `json:"at"`
	Actor string     `json:"actor"`
	Text  string     `json:"text"`
	// Sentences has Text for translations.
	Sentences Sentences `json:"sentences,omitzero"`
}

// RolloutsOf converts a response.
func RolloutsOf(r *adminv1.RolloutsResponse) Rollouts {
	doc := Rollouts{SchemaVersion: SchemaVersion, AsOf: timeOrNil(r.GetAsOf()), Rollouts: []RolloutSummary{}}
	for _, x := range r.GetRollouts() {
		doc.Rollouts = append(doc.Rollouts, summaryOf(x))
	}
	return doc
}

func summaryOf(r *catalogv1.Rollout) RolloutSummary {
	s := RolloutSummary{
		ID:           r.GetId(),
		Refs:         []RolloutRef{},
		Phase:        r.GetPhase(),
		WaveNumber:   min(int(r.GetWave())+1, len(r.GetWaves())),
		WaveCount:    len(r.GetWaves()),
		Started:      timeOrNil(r.GetStarted()),
		Ended:        timeOrNil(r.GetEnded()),
		Plan:         r.GetPlan().GetName(),
		Actor:        r.GetActor(),
		Reason:       r.GetReason(),
		Sentences:    storedSentences(r),
		ResumePhase:  r.GetResumePhase(),
		SupersededBy: r.GetSupersededBy(),
		Release:      releaseOf(r.GetRelease()),
	}
	if i := int(r.GetWave()); i < len(r.GetWaves()) {
		s.Wave = r.GetWaves()[i].GetName()
	}
	for _, it := range r.GetItems() {
		ref := refOf(it)
		if ref.SupersededBy != "" && catalog.Ended(r) {
			_, at := catalog.TakenOver(r, it)
			ref.after = at.IsZero()
		}
		s.Refs = append(s.Refs, ref)
	}
	for _, it := range r.GetUnchanged() {
		s.Unchanged = append(s.Unchanged, refOf(it))
	}
	facts := problem.RolloutOf(r)
	s.Since = facts.Since
	s.Awaited = facts.Awaited
	s.LeftBehind = facts.LeftBehind
	s.StillRunning = facts.StillRunning
	s.MayStillRun = facts.MayStillRun
	s.unknownHealth = facts.UnknownHealth
	s.WithoutTag = facts.WithoutTag
	s.Untested = running.Untested(r)
	s.failed = facts.Failed
	s.KeptBy = facts.KeptBy
	s.KeptFix = facts.KeptFix
	return s
}

func refOf(it *catalogv1.RolloutItem) RolloutRef {
	return RolloutRef{
		Ref:          it.GetRepository() + ":" + it.GetTag(),
		Digest:       it.GetTarget().GetDigest(),
		Source:       it.GetSourceRepository() + ":" + it.GetSourceTag(),
		SupersededBy: it.GetSupersededBy(),
		Shared:       it.GetShared(),
	}
}

// RolloutOf converts one rollout. sites and asOf can be nil.
func RolloutOf(r *catalogv1.Rollout, sites []*adminv1.RolloutSite, asOf *time.Time) Rollout {
	r = withoutTurns(r)
	doc := Rollout{
		SchemaVersion:  SchemaVersion,
		AsOf:           asOf,
		RolloutSummary: summaryOf(r),
		Waves:          []RolloutWave{},
		Sites:          []RolloutSite{},
		Steps:          []RolloutStep{},
		Settled:        r.GetSettled(),
		timezone:       r.GetPlan().GetTimezone(),
	}
	if u := r.GetUndone(); u != nil {
		doc.Undone = &RolloutDecision{By: u.GetBy(), At: timeOrNil(u.GetAt()), Reason: u.GetReason()}
		if x := u.GetFrozen(); x != nil {
			doc.PastFreezes = &RolloutDecision{
				Past:   x.GetPast(),
				By:     x.GetBy(),
				At:     timeOrNil(x.GetAt()),
				Reason: x.GetReason(),
			}
		}
	}
	for i, w := range r.GetWaves() {
		doc.Waves = append(doc.Waves, waveOf(r, i, w, asOf))
	}
	for _, g := range r.GetGroups() {
		if i := int(g.GetWave()); i < len(doc.Waves) {
			doc.Waves[i].Groups = append(doc.Waves[i].Groups, groupOf(r, g))
		}
	}
	for _, s := range sites {
		for i, ref := range s.GetRefs() {
			if line, ok := receiptOf(r, s, i); ok {
				if line.Digest != "" && line.Digest == ref.GetDigest() {
					line.Version = ref.GetVersion()
				}
				doc.Sites = append(doc.Sites, line)
				continue
			}
			line := RolloutSite{
				Site:    s.GetSite(),
				Group:   s.GetGroup(),
				State:   ref.GetState(),
				Digest:  ref.GetDigest(),
				Want:    ref.GetWant(),
				Time:    timeOrNil(ref.GetSince()),
				Reason:  ref.GetReason(),
				Version: ref.GetVersion(),
			}
			if refs := slices.Concat(doc.Refs, doc.Unchanged); i < len(refs) {
				line.Ref = refs[i].Ref
			}
			if line.Time == nil && states.Ref(line.State) == states.Delivered {
				line.Time = servedSince(r, s.GetGroup(), i, line.Digest)
			}
			doc.Sites = append(doc.Sites, line)
		}
	}
	doc.Sites = append(doc.Sites, receiptsOfOthers(r, sites)...)
	for _, s := range r.GetSteps() {
		doc.Steps = append(doc.Steps, RolloutStep{
			At:        timeOrNil(s.GetAt()),
			Actor:     s.GetActor(),
			Text:      s.GetText(),
			Sentences: Sentences{Text: sentenceOf(s.GetText(), sentence.Stored(s.GetText(), s.GetWhat()))},
		})
	}
	return doc
}

// withoutTurns returns a rollout in which no group waits for its turn after the end.
func withoutTurns(r *catalogv1.Rollout) *catalogv1.Rollout {
	waits := func(g *catalogv1.RolloutGroup) bool {
		return g.GetAttempts() == 0 && slices.Contains([]string{catalog.GroupPending, catalog.GroupStaging, catalog.GroupStaged}, g.GetPhase())
	}
	if !catalog.Ended(r) || !slices.ContainsFunc(r.GetGroups(), waits) {
		return r
	}
	r = proto.CloneOf(r)
	for _, g := range r.GetGroups() {
		if waits(g) {
			g.Phase = catalog.GroupSkipped
			g.Reason = "the rollout ended before its turn"
			g.Waited = nil
		}
	}
	return r
}

// servedSince returns when a group was complete, if its sites then had a digest for a ref; nil: that is not known.
func servedSince(r *catalogv1.Rollout, group string, i int, digest string) *time.Time {
	for _, g := range r.GetGroups() {
		if g.GetGroup() != group || i >= len(r.GetItems()) || i >= len(g.GetBefore()) {
			continue
		}
		if g.GetPhase() == catalog.GroupSucceeded && digest == r.GetItems()[i].GetTarget().GetDigest() ||
			g.GetPhase() == catalog.GroupRolledBack && digest == g.GetBefore()[i] {
			return timeOrNil(g.GetSince())
		}
	}
	return nil
}

// takenOver returns the line for a ref that another rollout took over: what the site had until then. x is the stored
// receipt of the site; nil if there is none.
func takenOver(r *catalogv1.Rollout, it *catalogv1.RolloutItem, before string, x *catalogv1.RolloutReceipt, line RolloutSite) RolloutSite {
	by, at := catalog.TakenOver(r, it)
	got := x.GetAt()
	if x.GetBack() {
		got = x.GetGot()
	}
	if got != nil && (at.IsZero() || got.AsTime().Before(at.Truncate(time.Second))) { // archived receipts have whole seconds
		line.State, line.Digest, line.Want = string(states.Delivered), it.GetTarget().GetDigest(), it.GetTarget().GetDigest()
		line.Time = timeOrNil(got)
		line.Reason = "until rollout " + by + " took it over"
		return line
	}
	line.State = catalog.GroupSkipped
	line.Digest = before
	line.Want = before
	line.Reason = "rollout " + by + " took it over before it got here"
	if !at.IsZero() {
		line.Time = &at
	}
	return line
}

// receiptOf returns the line that the rollout has stored for a ref at a site: for a site that got its
// release, and after the end of the rollout also for a site that didn't. ok is false if the current state
// counts instead.
func receiptOf(r *catalogv1.Rollout, s *adminv1.RolloutSite, i int) (line RolloutSite, ok bool) {
	at := slices.IndexFunc(r.GetGroups(), func(g *catalogv1.RolloutGroup) bool { return g.GetGroup() == s.GetGroup() })
	if at < 0 || i >= len(r.GetItems()) || i >= len(r.GetGroups()[at].GetBefore()) {
		return RolloutSite{}, false
	}
	g, it, now, over := r.GetGroups()[at], r.GetItems()[i], s.GetRefs()[i], catalog.Ended(r)
	var x *catalogv1.RolloutReceipt
	if n := slices.IndexFunc(g.GetReceipts(), func(x *catalogv1.RolloutReceipt) bool { return x.GetSite() == s.GetSite() }); n >= 0 {
		x = g.GetReceipts()[n]
	}
	unsubscribed := states.Of(now) == states.Unsubscribed // also if the site keeps only newer tags
	line = RolloutSite{Site: s.GetSite(), Group: s.GetGroup(), Ref: it.GetRepository() + ":" + it.GetTag()}
	_, taken := catalog.TakenOver(r, it)
	switch {
	case x == nil && unsubscribed:
		return RolloutSite{}, false
	case it.GetSupersededBy() != "" && !it.GetShared() && (x == nil || !taken.IsZero() || x.GetBack()): // else it came after the end
		return takenOver(r, it, g.GetBefore()[i], x, line), true
	case x != nil:
		line.State = string(states.Delivered)
		line.Digest = it.GetTarget().GetDigest()
		line.Time = timeOrNil(x.GetAt())
		switch {
		case x.GetBack() && it.GetShared(): // the other refs went back
			line.Time = timeOrNil(x.GetGot())
		case x.GetBack():
			line.State = catalog.GroupRolledBack
			line.Digest = g.GetBefore()[i]
			line.Got = timeOrNil(x.GetGot())
		}
		line.Want = line.Digest
		// Otherwise the tag changed since, or has to change again.
		return line, over || unsubscribed ||
			now.GetDigest() == line.Digest && states.Of(now).Is(states.Delivered, states.Held, states.Accepted)
	}
	done := g.GetPhase() == catalog.GroupSucceeded || g.GetPhase() == catalog.GroupRolledBack // versions that stored no receipts
	asked := g.GetPhase() == catalog.GroupFailed || g.GetPhase() == catalog.GroupRunning
	if over && !done && !(asked && now.GetWant() == it.GetTarget().GetDigest()) {
		line.State = g.GetPhase()
		line.Time = timeOrNil(g.GetSince())
		line.Reason = g.GetReason()
		line.Digest, line.Want = g.GetBefore()[i], it.GetTarget().GetDigest()
		if g.GetAttempts() == 0 {
			line.Want = line.Digest // the rollout never reached it
		}
		return line, true
	}
	return RolloutSite{}, false
}

// receiptsOfOthers returns the stored lines of sites that are no longer known.
func receiptsOfOthers(r *catalogv1.Rollout, sites []*adminv1.RolloutSite) (out []RolloutSite) {
	if len(sites) == 0 {
		return nil // the response has no sites
	}
	for _, g := range r.GetGroups() {
		for _, x := range g.GetReceipts() {
			if slices.ContainsFunc(sites, func(s *adminv1.RolloutSite) bool { return s.GetSite() == x.GetSite() }) {
				continue
			}
			gone := &adminv1.RolloutSite{Site: x.GetSite(), Group: g.GetGroup()}
			for range r.GetItems() {
				gone.Refs = append(gone.Refs, &adminv1.SiteRef{State: string(states.Unknown)})
			}
			for i := range gone.GetRefs() {
				if line, ok := receiptOf(r, gone, i); ok {
					out = append(out, line)
				}
			}
		}
	}
	return out
}

func waveOf(r *catalogv1.Rollout, i int, w *catalogv1.RolloutWave, asOf *time.Time) RolloutWave {
	plan := &catalogv1.Wave{}
	if i < len(r.GetPlan().GetWaves()) {
		plan = r.GetPlan().GetWaves()[i]
	}
	doc := RolloutWave{
		Name:            w.GetName(),
		Phase:           w.GetPhase(),
		Reason:          w.GetReason(),
		Sentences:       storedSentences(w),
		Groups:          []RolloutGroup{},
		Gates:           []RolloutGate{},
		Opened:          timeOrNil(w.GetOpened()),
		Closed:          timeOrNil(w.GetClosed()),
		MaxConcurrent:   plan.GetMaxConcurrent(),
		MaxFailures:     plan.GetMaxFailures(),
		SoakSeconds:     seconds(plan.GetSoak()),
		SoakedSeconds:   seconds(w.GetSoaked()),
		DeadlineSeconds: seconds(plan.GetDeadline()),
		Window:          plan.GetWindow().GetAllow(),
		OnFailure:       plan.GetOnFailure(),
		OnOffline:       plan.GetOnOffline(),
		NeedsCanary:     plan.GetNeedsCanary(),
		AwaitHealthy:    plan.GetAwaitHealthy(),
		current:         i == int(r.GetWave()),
	}
	doc.SoakStopped = doc.current && doc.Phase == catalog.WaveSoaking && running.SoakIsStopped(r)
	for _, x := range w.GetExceptions() {
		doc.Exceptions = append(doc.Exceptions, RolloutDecision{
			Past:   x.GetPast(),
			By:     x.GetBy(),
			At:     timeOrNil(x.GetAt()),
			Reason: x.GetReason(),
		})
	}
	if len(doc.Window) > 0 {
		doc.WindowZone = cmp.Or(r.GetPlan().GetTimezone(), "UTC")
	}
	doc.WindowNext = windowNext(plan.GetWindow(), r.GetPlan().GetTimezone(), asOf)
	doc.Gates = append(gatesOf(r, w, plan.GetBefore(), false), gatesOf(r, w, plan.GetAfter(), true)...)
	return doc
}

// gatesOf combines the gates of the plan with their results.
func gatesOf(r *catalogv1.Rollout, w *catalogv1.RolloutWave, plan []*catalogv1.Gate, after bool) []RolloutGate {
	when := "before"
	if after {
		when = "after"
	}
	out := []RolloutGate{}
	for i, p := range plan {
		g := RolloutGate{When: when, Kind: "approval", Result: "pending"}
		if c := p.GetCheck(); c != nil {
			g.Kind = "check"
			g.URL = c.GetUrl()
			g.TimeoutSeconds = seconds(c.GetTimeout())
			g.Metric = metricOf(c, nil)
			if c.GetBaseline() == catalog.BaselineMeasure {
				g.Kind = "baseline"
			}
			g.Detail = withoutBaseline(r, c)
		}
		for _, x := range w.GetGates() {
			if x.GetAfter() == after && int(x.GetIndex()) == i {
				g.Result = x.GetResult()
				g.By = x.GetBy()
				g.Detail = x.GetDetail()
				g.Attempts = x.GetAttempts()
				g.TookSeconds = seconds(x.GetTook())
				g.WaitedSeconds = seconds(x.GetWaited())
				g.At = timeOrNil(x.GetAt())
				g.Metric = metricOf(p.GetCheck(), x)
				g.Skipped = x.GetSkipped()
				if answers := x.GetAnswers(); g.Kind == "baseline" && len(answers) > 0 {
					g.baseline = answers[len(answers)-1].GetValue()
				}
			}
		}
		out = append(out, g)
	}
	return out
}

// withoutBaseline returns what happens to a later check because its baseline could not be measured; "" if it could, or if
// that is not known yet.
func withoutBaseline(r *catalogv1.Rollout, c *catalogv1.Check) string {
	if c.GetBaseline() != catalog.BaselineCompare || catalog.Ended(r) {
		return ""
	}
	if b := catalog.Baseline(r, c.GetUrl()); b.GetSkipped() != "" {
		return "will be skipped, since there is no baseline"
	} else if b != nil {
		return ""
	}
	for i, w := range r.GetWaves()[:min(len(r.GetWaves()), len(r.GetPlan().GetWaves()))] {
		before := r.GetPlan().GetWaves()[i].GetBefore()
		for _, x := range w.GetGates() {
			at := int(x.GetIndex())
			if x.GetAfter() || at >= len(before) || x.GetAttempts() == 0 && x.GetResult() != catalog.GateFailed {
				continue
			}
			if m := before[at].GetCheck(); m.GetBaseline() == catalog.BaselineMeasure && m.GetUrl() == c.GetUrl() {
				return "will be skipped, too, if you continue without the baseline"
			}
		}
	}
	return ""
}

func groupOf(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) RolloutGroup {
	before := g.GetBefore()
	reason := g.GetReason()
	if before == nil {
		before = []string{}
	}
	kept := catalog.Kept(r, g)
	if g.GetKeepsRelease() && len(r.GetKept()) > 0 {
		kept = append(kept, r.GetKept()[0].GetRef())
	}
	if reason == "" && len(kept) > 0 {
		reason = "keeps this image of " + kept[0] + ", which it had before the rollout"
	}
	return RolloutGroup{
		Group:         g.GetGroup(),
		Phase:         g.GetPhase(),
		Reason:        reason,
		Before:        before,
		Released:      timeOrNil(g.GetReleased()),
		Since:         timeOrNil(g.GetSince()),
		Attempts:      g.GetAttempts(),
		WaitedSeconds: seconds(g.GetWaited()),
		frozen:        catalog.ObstacleOf(g) == catalogv1.Obstacle_OBSTACLE_FREEZE,
		Running:       workloadsOf(g.GetRunning()),
		Sentences:     storedSentences(g),
	}
}

func seconds(d *durationpb.Duration) float64 {
	if d == nil || !d.IsValid() {
		return 0
	}
	return d.AsDuration().Seconds()
}

// Over reports whether the rollout has ended.
func (r RolloutSummary) Over() bool { return catalog.Ended(&catalogv1.Rollout{Phase: r.Phase}) }

// Partial returns the groups that a successful rollout skipped or did not complete, and those that were to be healthy
// and fail.
func (r Rollout) Partial() (groups []string) {
	for _, w := range r.Waves {
		for _, g := range w.Groups {
			if g.Phase != catalog.GroupSucceeded || w.failsIn(g) {
				groups = append(groups, g.Group)
			}
		}
	}
	return groups
}
