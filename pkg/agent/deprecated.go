package agent

import (
	"context"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/report"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/setup"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/tracing"
	"github.com/fanout-io/fanout/pkg/transfer"
	"github.com/fanout-io/fanout/pkg/trust"
)

// In version 0.2.0, Agent embedded an internal type, and thereby exported the methods and fields of that type.
// This file keeps them for programs that use them. Each of them forwards to the part that does the job now.
// The agent itself uses none of them.

// deprecatedFields contains the fields that Agent exported in version 0.2.0. Agent embeds it. The types whose
// names begin with "released" provide the methods that these fields had in that version.
type deprecatedFields struct {
	Address, ConfigFile         string
	Wants                       registry.PlatformSelector
	Explainer                   *causes.Explainer
	Missing                     *causes.Missing
	RegistryChanged, OldChanged wait.Notifier

	Progress    *releasedProgress
	Ahead       releasedAhead
	FirstSeen   releasedFirstSeen
	Kept        releasedKept
	LacksLayers releasedLacksLayers
	Receipts    releasedReceipts
	Promotions  *desired.Promotions
	TagTime     *local.Average
}

// setDeprecatedFields points the deprecated fields of Agent to the parts, which must exist already.
func (a *Agent) setDeprecatedFields() {
	a.Site = a
	explainer := a.explainer
	a.deprecatedFields = deprecatedFields{
		Address:         explainer.Address,
		ConfigFile:      explainer.ConfigFile,
		Wants:           a.desired.Platforms,
		Explainer:       explainer,
		Missing:         explainer.Missing,
		RegistryChanged: a.refs.Written,
		OldChanged:      a.refs.OldChanged,
		Progress:        &releasedProgress{a.refs, a.reportDue},
		Ahead:           releasedAhead{a.refs},
		FirstSeen:       releasedFirstSeen{a.refs},
		Kept:            releasedKept{a.desired},
		LacksLayers:     releasedLacksLayers{a.refs},
		Receipts:        releasedReceipts{a.refs},
		Promotions:      new(desired.Promotions),
		TagTime:         new(local.Average),
	}
	if a.registry != nil {
		a.TagTime = &a.registry.TagTime
	}
}

// releasedProgress is the type of Agent.Progress, which tracks the refs that are not delivered yet.
type releasedProgress struct {
	refs  *refs.Table
	Dirty chan struct{}
}

func (p *releasedProgress) Touch()                                   { wait.Notifier(p.Dirty).Set() }
func (p *releasedProgress) Want(ref catalog.Ref, revision uint64)    { p.refs.Want(ref, revision) }
func (p *releasedProgress) Seen(revision uint64, s *catalogv1.Scope) { p.refs.SetReached(revision, s) }
func (p *releasedProgress) Reached() uint64                          { return p.refs.Reached() }
func (p *releasedProgress) Covers() *catalogv1.Scope                 { return p.refs.Coverage().GetReceived() }
func (p *releasedProgress) Get(ref catalog.Ref) *treev1.PendingRef   { return p.refs.Pending(ref) }

func (p *releasedProgress) Snapshot() (map[string]*treev1.PendingRef, uint64) {
	return p.refs.AllPending()
}

// releasedAhead is the type of Agent.Ahead. It forwards to the table of refs.
type releasedAhead struct{ refs *refs.Table }

func (a releasedAhead) Has(record *catalogv1.Record) bool     { return a.refs.HasAhead(record) }
func (a releasedAhead) Note(ref catalog.Ref, revision uint64) { a.refs.SetAhead(ref, revision) }
func (a releasedAhead) Forget(ref catalog.Ref)                { a.refs.SetAhead(ref, 0) }
func (a releasedAhead) ForgetAll()                            { a.refs.ForgetAhead() }

// releasedFirstSeen is the type of Agent.FirstSeen, which reports when this site first saw a record.
type releasedFirstSeen struct{ refs *refs.Table }

func (f releasedFirstSeen) At(ref catalog.Ref, record *catalogv1.Record) time.Time {
	return f.refs.SeenAt(&catalogv1.Record{Repository: ref.Repository, Tag: ref.Tag, Revision: record.GetRevision()})
}

// releasedKept is the type of Agent.Kept, which reports whether this site keeps a ref.
type releasedKept struct{ view *desired.View }

func (k releasedKept) Has(s *catalog.Snapshot, ref catalog.Ref) bool { return k.view.KeepsIn(s, ref) }

// releasedLacksLayers is the type of Agent.LacksLayers, which tracks the images with missing layers.
type releasedLacksLayers struct{ refs *refs.Table }

func (l releasedLacksLayers) Forget(ref catalog.Ref) { l.refs.SetMissingLayers(ref, "", nil) }

func (l releasedLacksLayers) Why(ref catalog.Ref, digest string) (why *transfer.OlderVersionError, due bool) {
	return l.refs.MissingLayers(ref, digest)
}

// releasedReceipts is the type of Agent.Receipts, which notes where the bytes of an image came from.
type releasedReceipts struct{ refs *refs.Table }

func (r releasedReceipts) Note(ref catalog.Ref, digest string, from map[string]int64) {
	r.refs.AddReceived(ref, digest, from, 0)
}

// Deprecated: AccessOpenSince is internal to the agent.
func (a *Agent) AccessOpenSince() time.Time { return a.member.AccessOpenSince(a.Identity) }

// Deprecated: AddNames is internal to the agent.
func (a *Agent) AddNames(h *treev1.SiteHealth) { report.AddNames(h, a.Config) }

// Deprecated: CallerError is internal to the agent.
func (a *Agent) CallerError(ctx context.Context, ref catalog.Ref, err error) error {
	return a.Explainer.CallerError(ctx, ref, err)
}

// Deprecated: CatalogName is internal to the agent.
func (a *Agent) CatalogName(name string) (string, bool) { return a.Names.CatalogName(name) }

// Deprecated: Change is internal to the agent.
func (a *Agent) Change(ctx context.Context, actor string, c *catalogv1.Change) error {
	return a.member.Change(ctx, actor, c)
}

// Deprecated: ChangeOrReason is internal to the agent.
func (a *Agent) ChangeOrReason(ctx context.Context, actor string, changes ...*catalogv1.Change) (unchanged string, err error) {
	return a.member.ChangeOrReason(ctx, actor, changes...)
}

// Deprecated: DifferentSetting is internal to the agent.
func (a *Agent) DifferentSetting() string { return setup.DifferentSetting(a.Config, a.desired) }

// Deprecated: EndSpan is internal to the agent.
func (a *Agent) EndSpan(ctx context.Context, span *tracing.Span, ref catalog.Ref, err error) {
	a.refTracer().EndSpan(ctx, span, ref, err)
}

// Deprecated: Explain is internal to the agent.
func (a *Agent) Explain(ref catalog.Ref, err error) *treev1.Trouble {
	return a.Explainer.Explain(ref, err)
}

// Deprecated: ExplainDrift is internal to the agent.
func (a *Agent) ExplainDrift(ref catalog.Ref, served string) *treev1.Trouble {
	return a.Explainer.ExplainDrift(ref, served)
}

// Deprecated: ExplainWithError is internal to the agent.
func (a *Agent) ExplainWithError(err error) *treev1.Trouble { return a.Explainer.ExplainWithError(err) }

// Deprecated: FixFor is internal to the agent.
func (a *Agent) FixFor(cause string, ref catalog.Ref) string {
	return a.Explainer.FixFor(cause, ref).GetText()
}

// Deprecated: Frozen is internal to the agent.
func (a *Agent) Frozen(rec *catalogv1.Record) (*catalogv1.Freeze, time.Time) {
	return a.desired.Frozen(rec)
}

// Deprecated: HarborSetup is internal to the agent.
func (a *Agent) HarborSetup(write bool) string { return a.Explainer.HarborSetup(write) }

// Deprecated: HasCatalog is internal to the agent.
func (a *Agent) HasCatalog() bool { return a.member.HasCatalog() }

// Deprecated: HasHold is internal to the agent.
func (a *Agent) HasHold(repo, digest string) (bool, error) { return a.registry.HasHold(repo, digest) }

// Deprecated: HasPlatforms is internal to the agent.
func (a *Agent) HasPlatforms(rec *catalogv1.Record, st store.RefState) bool {
	return refs.Stored{RefState: st}.HasPlatforms(rec, a.Wants)
}

// Deprecated: Hold is internal to the agent.
func (a *Agent) Hold(ctx context.Context, repo, digest string) error {
	return a.registry.Hold(ctx, repo, digest)
}

// Deprecated: KeptAt is internal to the agent.
func (a *Agent) KeptAt(group string, ref catalog.Ref) bool { return a.desired.IsKeptAt(group, ref) }

// Deprecated: LinkTrace is internal to the agent.
func (a *Agent) LinkTrace(ctx context.Context, ref catalog.Ref, rec *catalogv1.Record) {
	a.refTracer().LinkTrace(ctx, ref, rec)
}

// Deprecated: LoadNames is internal to the agent.
func (a *Agent) LoadNames() error { return a.claimNames() }

// Deprecated: LoadRegistryOpen is internal to the agent.
func (a *Agent) LoadRegistryOpen() (err error) {
	a.RegistryOpenSince, err = setup.RegistryOpenSince(a.Config, a.Store)
	return err
}

// Deprecated: LogSigningKeys is internal to the agent.
func (a *Agent) LogSigningKeys(signer *trust.Signer, d *trust.Document) {
	setup.LogSigningKeys(a.Calls, a.Config, signer, d)
}

// Deprecated: MarkDelivered is internal to the agent.
func (a *Agent) MarkDelivered(ref catalog.Ref, rec *catalogv1.Record, since time.Time) error {
	return a.refs.MarkDelivered(rec, since)
}

// Deprecated: MarkDone is internal to the agent.
func (a *Agent) MarkDone(ref catalog.Ref, revision uint64) { a.refs.Done(ref, revision) }

// Deprecated: MarkReturned is internal to the agent.
func (a *Agent) MarkReturned(ref catalog.Ref, rec *catalogv1.Record, since time.Time) error {
	return a.refs.MarkReturned(rec, since)
}

// Deprecated: MarkTrimmed is internal to the agent.
func (a *Agent) MarkTrimmed(ref catalog.Ref, rec *catalogv1.Record, gone bool) error {
	if gone {
		return a.refs.MarkTrimmed(ref, rec.GetRevision())
	}
	a.refs.Dismiss(ref, rec.GetRevision())
	return nil
}

// Deprecated: MarkWatched is internal to the agent.
func (a *Agent) MarkWatched(ref catalog.Ref, revision uint64) { a.refs.Dismiss(ref, revision) }

// Deprecated: MarkerKeyHere is internal to the agent.
func (a *Agent) MarkerKeyHere() string { return a.history.MarkerKeyHere() }

// Deprecated: MayWrite is internal to the agent.
func (a *Agent) MayWrite(repository string) (done func(), ok bool) {
	return a.desired.MayWrite(repository)
}

// Deprecated: MissingCause is internal to the agent.
func (a *Agent) MissingCause() string { return a.Explainer.MissingCause() }

// Deprecated: MustCreate is internal to the agent.
func (a *Agent) MustCreate(err error) bool { return a.Explainer.MustCreate(err) }

// Deprecated: NameHere is internal to the agent.
func (a *Agent) NameHere(repo string) (string, error) { return a.Names.NameHere(repo) }

// Deprecated: NeedsRestart is internal to the agent.
func (a *Agent) NeedsRestart(cfg *config.Config) bool { return setup.NeedsRestart(a.Config, cfg) }

// Deprecated: NoteMissing is internal to the agent.
func (a *Agent) NoteMissing(repo string, err error) { a.Explainer.NoteMissing(repo, err) }

// Deprecated: NoteSubject is internal to the agent.
func (a *Agent) NoteSubject(repo, subject string) { a.registry.NoteSubject(repo, subject) }

// Deprecated: Observe is internal to the agent.
func (a *Agent) Observe(ctx context.Context, ref catalog.Ref) (string, error) {
	return a.registry.Observe(ctx, ref)
}

// Deprecated: OtherHistory is internal to the agent.
func (a *Agent) OtherHistory(g *treev1.GroupHealth) bool { return a.member.HasOtherHistory(g) }

// Deprecated: PastFreezes is internal to the agent.
func (a *Agent) PastFreezes(rec *catalogv1.Record, ours string) (before string, back bool) {
	return a.desired.RollbackDespiteFreezes(rec, ours)
}

// Deprecated: Project is internal to the agent.
func (a *Agent) Project(raw *catalogv1.Record) *catalogv1.Record { return a.desired.Project(raw) }

// Deprecated: ProjectHere is internal to the agent.
func (a *Agent) ProjectHere(repo string) string { return a.Explainer.ProjectHere(repo) }

// Deprecated: PutHold is internal to the agent.
func (a *Agent) PutHold(ctx context.Context, repo, digest string, m registry.Manifest) error {
	return a.registry.PutHold(ctx, repo, digest, m)
}

// Deprecated: QueueKept is internal to the agent.
func (a *Agent) QueueKept(snap *catalog.Snapshot, repositories map[string]bool) {
	a.follower.QueueKept(snap, repositories)
}

// Deprecated: QueueRecord is internal to the agent.
func (a *Agent) QueueRecord(snap *catalog.Snapshot, raw *catalogv1.Record) {
	a.follower.QueueRecord(snap, raw)
}

// Deprecated: ReadValue is internal to the agent.
func (a *Agent) ReadValue(key string, v any) error { return a.Store.ReadValue(key, v) }

// Deprecated: Record is internal to the agent.
func (a *Agent) Record(ref catalog.Ref) (raw, rec *catalogv1.Record) { return a.desired.Record(ref) }

// Deprecated: RemovedReason is internal to the agent.
func (a *Agent) RemovedReason() string { return a.member.RemovedReason() }

// Deprecated: ReportDifference is internal to the agent.
func (a *Agent) ReportDifference(ref catalog.Ref, rec *catalogv1.Record, ours, state, reason string, why *treev1.Trouble) {
	a.refs.Leave(ref, rec.GetRevision(), refs.Difference{State: state, Digest: ours, Reason: reason, Cause: why})
}

// Deprecated: ReportError is internal to the agent.
func (a *Agent) ReportError(reason, ref, begin string, err error) {
	a.Events.ReportError(reason, ref, begin, err)
}

// Deprecated: Shadow is internal to the agent.
func (a *Agent) Shadow() *treev1.Shadow { return a.desired.ShadowReport() }

// Deprecated: Shadows is internal to the agent.
func (a *Agent) Shadows(repository string) bool { return a.desired.Shadows(repository) }

// Deprecated: SharesWith is internal to the agent.
func (a *Agent) SharesWith(site string) bool { return a.desired.SharesWith(site) }

// Deprecated: Storage is internal to the agent.
func (a *Agent) Storage(site string) string { return a.desired.Storage(site) }

// Deprecated: SubjectNames is internal to the agent.
func (a *Agent) SubjectNames(repo string, manifests []registry.Manifest) ([]string, error) {
	return a.registry.SubjectNames(repo, manifests)
}

// Deprecated: Summarize is internal to the agent.
func (a *Agent) Summarize(err error) string { return a.Explainer.Summarize(err) }

// Deprecated: TakenOver is internal to the agent.
func (a *Agent) TakenOver() string { return a.desired.TakeoverIDs() }

// Deprecated: Tenant is internal to the agent.
func (a *Agent) Tenant(repo string) string { return a.Names.Tenant(repo) }

// Deprecated: ToCreate is internal to the agent.
func (a *Agent) ToCreate(cause, repo string, limit int) string {
	return a.Explainer.ToCreate(cause, repo, limit).GetText()
}

// Deprecated: TracePublish is internal to the agent.
func (a *Agent) TracePublish(ctx context.Context, name string, ref catalog.Ref, link, actor string,
	do func(context.Context) (*catalogv1.Record, error),
) (*catalogv1.Record, error) {
	return a.refTracer().TracePublish(ctx, name, ref, link, actor, do)
}

// Deprecated: Trim is internal to the agent.
func (a *Agent) Trim(ctx context.Context, ref catalog.Ref, rec *catalogv1.Record) error {
	return a.deliverer.Trim(ctx, rec)
}

// Deprecated: WaitForCatalog is internal to the agent.
func (a *Agent) WaitForCatalog(ctx context.Context) bool { return a.member.WaitForCatalog(ctx) }

// Deprecated: WaitForLevel is internal to the agent.
func (a *Agent) WaitForLevel(ctx context.Context, level uint32) bool {
	return a.member.WaitForLevel(ctx, level)
}

// Deprecated: WriteValue is internal to the agent.
func (a *Agent) WriteValue(key string, v any) error { return a.Store.WriteValue(key, v) }
