package audit

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"golang.org/x/time/rate"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// repairWatch is the time between two checks of the progress of a repair.
const repairWatch = 250 * time.Millisecond

const (
	// verifyRate is how many bytes a second a deep verify reads from the registry.
	verifyRate = 128 << 20
	// progressEvery is how often a verify reports its progress. fanoutctl gives up after a much longer
	// silence.
	progressEvery = 2 * time.Second
	// repairTries is how often the repair of a ref may fail before it is reported. The agent continues to
	// try.
	repairTries = 2
	// repairRounds bounds how often a verify repairs what it finds.
	repairRounds = 3
	// maxUnreadable is how many refs in a row may be unreadable before the verify stops.
	maxUnreadable = 20
)

// verifying is one verify of this site.
type verifying struct {
	site *Auditor
	req  *adminv1.VerifyRequest
	// actor is who asked for it.
	actor string
	send  func(*adminv1.VerifyResponse) error
	snap  *catalog.Snapshot

	check       *checker
	total       uint64
	progressAt  time.Time
	found       map[catalog.Ref]refResult      // of refs that are not as they should be
	held        map[catalog.Ref][]local.Defect // defects of held content
	siteDefects []local.Defect                 // about the site as a whole
	repaired    uint64
	blockers    map[string]string // by digest: why it can't be repaired automatically
}

// Verify compares this site's registry with its catalog for somebody, and sends the result. The last message has done
// set.
func (x *Auditor) Verify(
	ctx context.Context, req *adminv1.VerifyRequest, actor string, send func(*adminv1.VerifyResponse) error,
) error {
	v := &verifying{
		site:     x,
		req:      req,
		actor:    actor,
		snap:     x.Desired.Catalog(),
		found:    map[catalog.Ref]refResult{},
		held:     map[catalog.Ref][]local.Defect{},
		blockers: map[string]string{},
	}
	v.send = func(m *adminv1.VerifyResponse) error {
		m.Site = x.Config.Site
		m.Group = x.Config.Group
		return send(m)
	}
	v.check = x.newChecker(req.GetDeep(), rate.NewLimiter(verifyRate, MinBurst))
	for range v.desiredRecords() {
		v.total++
	}
	if x.Registry == nil {
		return v.report() // a witness has a catalog only
	}
	if err := x.Registry.Ping(ctx); err != nil {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		v.siteDefects = append(v.siteDefects, defectOf(catalog.Ref{}, false, "", x.unreadable(err), ""))
	} else if err := v.checkAll(ctx); err != nil {
		return err
	}
	if req.GetRepair() {
		x.Registry.RetrySuspects()
	} else if err := x.noteLosses(v.defects()); err != nil {
		x.Logger.Warn("storing what verify has found failed", "error", err)
	}
	// A damaged tag or manifest can hide damage under it, which shows only after its repair.
	tried := map[[3]string]bool{}
	for round := 0; round < repairRounds && req.GetRepair() && v.hasNew(tried); round++ {
		if err := v.repair(ctx); err != nil {
			return err
		}
	}
	return v.report()
}

// desiredRecords yields the records that this site's registry should have.
func (v *verifying) desiredRecords() func(func(*catalogv1.Record) bool) {
	return func(yield func(*catalogv1.Record) bool) {
		kept := v.snap.Newest(v.snap.Keep()).For(v.site.Config.Group).Under(v.snap.KeepRule())
		for rec := range viewed(v.snap, WholeCatalog(), v.req.GetWithin()) {
			if kept.Has(catalog.RefOf(rec)) && !yield(rec) {
				return
			}
		}
	}
}

// hasNew reports whether there are defects that are not in seen, and adds them.
func (v *verifying) hasNew(seen map[[3]string]bool) bool {
	before := len(seen)
	for _, d := range v.defects() {
		seen[[3]string{d.Ref.String(), d.Kind, d.Digest}] = true
	}
	return len(seen) > before
}

// defects returns those of all refs and of held content.
func (v *verifying) defects() (all []local.Defect) {
	for _, f := range v.found {
		all = append(all, f.diffs...)
	}
	for _, diffs := range v.held {
		all = append(all, diffs...)
	}
	return all
}

// checkAll checks every ref.
func (v *verifying) checkAll(ctx context.Context) error {
	unreadable := 0
	for rec := range v.desiredRecords() {
		f, err := v.checkRef(ctx, rec)
		if err != nil {
			return err
		}
		if len(f.diffs) == 1 && f.diffs[0].Kind == local.KindUnreadable && !f.diffs[0].Forbidden {
			unreadable++
		} else {
			unreadable = 0
		}
		if len(f.diffs) > 0 || f.held {
			v.found[catalog.RefOf(rec)] = f
		}
		if unreadable == maxUnreadable && v.site.Registry.Embedded == nil { // that one answers, so its files are damaged
			v.siteDefects = append(v.siteDefects, local.Defect{
				Kind:   local.KindUnreadable,
				Reason: "stopped, because the registry answers no requests",
			})
			return nil
		}
		if err := v.progress(false, uint64(v.check.counts.refs.Load()), v.total); err != nil {
			return err
		}
	}
	return v.checkHeld(ctx)
}

// checkHeld checks the held content.
func (v *verifying) checkHeld(ctx context.Context) error {
	if v.req.GetTagsOnly() {
		return nil
	}
	all, err := v.site.listHeld(v.snap)
	if err != nil {
		return err
	}
	for _, h := range all {
		if !withinAll(v.req.GetWithin(), h.rec.GetRepository()) {
			continue
		}
		diffs, err := v.check.checkHeld(ctx, h)
		if err != nil {
			return err
		}
		if ref := catalog.RefOf(h.rec); len(diffs) > 0 {
			v.held[ref] = append(v.held[ref], diffs...)
		}
	}
	return nil
}

// checkRef checks the tag of a ref, and the content that should be here ahead of it. A tag that is held as it
// is, for example by a freeze, is no difference. A tag that was changed here, and stays so by the settings,
// is an accepted difference.
func (v *verifying) checkRef(ctx context.Context, record *catalogv1.Record) (refResult, error) {
	rec := v.site.Desired.Project(record)
	f := refResult{}
	if rec.GetDeleted() {
		v.check.enter(record.GetRepository())
		v.check.counts.refs.Add(1)
	} else {
		var err error
		if f, err = v.check.check(ctx, rec, v.req.GetTagsOnly()); err != nil {
			return f, err
		}
		if !v.req.GetTagsOnly() && v.site.Desired.MayLack(v.site.Config.Site, rec) { // diff names every tag that differs
			f.diffs = acceptExpired(f.diffs)
		}
		if len(f.diffs) == 1 && (f.diffs[0].Kind == local.KindOtherDigest || f.diffs[0].Kind == local.KindMissingTag) {
			switch p := v.site.Refs.Pending(catalog.RefOf(record)); {
			case p.GetDigest() != f.served:
			case states.Of(p) == states.Held:
				f.diffs = nil
				f.held = true
			case states.Of(p) == states.Accepted:
				f.diffs[0].Accepted = true
				f.diffs[0].Reason += "; " + p.GetTrouble().GetSummary()
			case causes.IsPullRule(p.GetTrouble()):
				f.diffs[0].Reason += "; " + p.GetTrouble().GetSummary()
			}
		}
	}
	if v.req.GetTagsOnly() || len(record.GetReleases()) == 0 || catalog.Optional(record) {
		return f, nil
	}
	more, err := v.check.checkAhead(ctx, record, rec)
	f.diffs = append(f.diffs, more...)
	return f, err
}

// acceptExpired returns the differences of an image that the registry need not have. A missing tag is none.
func acceptExpired(diffs []local.Defect) (out []local.Defect) {
	for _, d := range diffs {
		if d.Kind == local.KindMissingTag || d.Kind == local.KindOtherDigest {
			return nil
		}
		d.Accepted = true
		d.Reason += "; it has expired, so it is not repaired"
		out = append(out, d)
	}
	return out
}

func (v *verifying) progress(repairing bool, n, total uint64) error {
	if time.Since(v.progressAt) < progressEvery {
		return nil
	}
	v.progressAt = time.Now()
	return v.send(&adminv1.VerifyResponse{What: &adminv1.VerifyResponse_Progress{Progress: &adminv1.VerifyProgress{
		Refs:      n,
		RefsTotal: total,
		Bytes:     v.check.counts.bytes.Load(),
		Repairing: repairing,
	}}})
}

// repair delivers what differs again, waits until that succeeded or failed some times, and checks again.
func (v *verifying) repair(ctx context.Context) error {
	all := v.defects()
	refs := map[catalog.Ref]bool{}
	for _, d := range all {
		refs[d.Ref] = true
	}
	blockers, err := v.site.repair(ctx, all)
	if err != nil {
		return err
	}
	maps.Copy(v.blockers, blockers)
	for {
		left := uint64(0)
		for ref := range refs {
			failures := v.site.Failures(queue.KeyOf(ref))
			if v.site.Refs.Repair(ref) > 0 && failures < repairTries {
				left++
			}
		}
		if left == 0 {
			break
		}
		if err := v.progress(true, uint64(len(refs))-left, uint64(len(refs))); err != nil {
			return err
		}
		if !wait.Sleep(ctx, repairWatch) {
			return ctx.Err()
		}
	}
	return v.recheck(ctx)
}

// recheck checks the refs that differed against the current catalog.
func (v *verifying) recheck(ctx context.Context) error {
	before := v.found
	failing := map[string]string{}
	fixes := map[string]string{}
	pending, _ := v.site.Refs.AllPending()
	for id, p := range pending {
		failing[id] = p.GetReason()
		if causes.Exact(p.GetTrouble()) == cause.BlobDamaged {
			failing[id] = p.GetTrouble().GetSummary()
			fixes[id] = p.GetTrouble().GetMend()
		}
	}
	was := v.check
	v.check = v.site.newChecker(was.deep, was.pace)
	v.found = map[catalog.Ref]refResult{}
	v.snap = v.site.Desired.Catalog()
	for rec := range v.desiredRecords() {
		ref := catalog.RefOf(rec)
		if _, wrong := before[ref]; !wrong {
			continue
		}
		f, err := v.checkRef(ctx, rec)
		if err != nil {
			return err
		}
		if len(f.diffs) == 0 {
			if len(before[ref].diffs) > 0 {
				v.repaired++
			}
			if f.held {
				v.found[ref] = f
			}
			continue
		}
		for i := range f.diffs {
			if why := failing[ref.String()]; why != "" {
				f.diffs[i].Reason += "; repairing it fails: " + why
			}
			if why := cmp.Or(v.blockers[f.diffs[i].Digest], fixes[ref.String()]); why != "" {
				f.diffs[i].Reason += "; " + why
			}
		}
		v.found[ref] = f
	}
	held := v.held
	v.held = map[catalog.Ref][]local.Defect{}
	if err := v.checkHeld(ctx); err != nil {
		return err
	}
	for ref := range held {
		if len(v.held[ref]) == 0 {
			v.repaired++
		}
		for i := range v.held[ref] {
			if why := failing[ref.String()]; why != "" {
				v.held[ref][i].Reason += "; repairing it fails: " + why
			}
			if fix := fixes[ref.String()]; fix != "" {
				v.held[ref][i].Reason += "; " + fix
			}
		}
	}
	v.check.counts.again(&was.counts)
	return nil
}

// report sends the differences, in the order of refs, and the summary.
func (v *verifying) report() error {
	var view, served catalog.Tally
	var all Outcome
	differs := func(d local.Defect) error {
		m := d.Message()
		all.Add(m)
		return v.send(&adminv1.VerifyResponse{What: &adminv1.VerifyResponse_Difference{Difference: m}})
	}
	for _, d := range v.siteDefects {
		if err := differs(d); err != nil {
			return err
		}
	}
	for record := range v.desiredRecords() {
		rec := v.site.Desired.Project(record)
		ref := catalog.RefOf(rec)
		want := catalog.TagDigest(rec)
		referrers := catalog.ReferrersOf(rec)
		f, other := v.found[ref]
		if want != "" {
			view.Add(ref.Repository, ref.Tag, want, referrers...)
		}
		if !other && want != "" && v.site.Registry != nil {
			f = refResult{served: want, referrers: referrers}
		}
		if f.served != "" {
			served.Add(ref.Repository, ref.Tag, f.served, f.referrers...)
		}
		if v.req.GetList() && want != "" {
			if err := v.send(&adminv1.VerifyResponse{What: &adminv1.VerifyResponse_Ref{Ref: &adminv1.VerifiedRef{
				Ref:       ref.String(),
				Want:      want,
				Revision:  rec.GetRevision(),
				Shown:     f.served,
				Referrers: uint32(len(f.referrers)),
			}}}); err != nil {
				return err
			}
		}
		for _, d := range f.diffs {
			if err := differs(d); err != nil {
				return err
			}
		}
	}
	for _, ref := range slices.SortedFunc(maps.Keys(v.held), catalog.Ref.Compare) {
		for _, d := range v.held[ref] {
			if err := differs(d); err != nil {
				return err
			}
		}
	}
	if v.repaired > 0 {
		v.site.Events.Normal("Repaired", "", phrase.Count(v.repaired, "ref")+" that differed from the catalog, by "+v.actor)
	}
	d := v.summary("equal")
	d.View, d.Shown = view.Digest(), served.Digest()
	if v.site.Registry == nil {
		d.State = "witness"
		d.Shown = ""
	}
	all.Judge(d)
	return v.send(&adminv1.VerifyResponse{What: &adminv1.VerifyResponse_Done{Done: d}})
}

func (v *verifying) summary(state string) *adminv1.VerifyDone {
	l, pos := &v.check.counts, v.snap.Position()
	return &adminv1.VerifyDone{
		State:     state,
		Epoch:     pos.GetEpoch(),
		Revision:  pos.GetRevision(),
		Refs:      uint64(l.refs.Load()),
		Manifests: uint64(l.manifests.Load()),
		Blobs:     uint64(l.blobs.Load()),
		Bytes:     l.bytes.Load(),
		Repaired:  v.repaired,
	}
}
