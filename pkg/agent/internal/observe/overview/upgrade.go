package overview

import (
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// upgradeAtAll is siteRefs for the ref of upgrades.
func (o *Overview) upgradeAtAll(view tree.HealthView, rec *catalogv1.Record) (sites []*adminv1.SiteRef) {
	for _, site := range view.Sites {
		sites = append(sites, o.UpgradeAt(site, rec))
	}
	return sites
}

// UpgradeAt returns the state of the ref of upgrades at a site. That ref is about the program that the site runs, and
// not about its registry. rec may be nil.
func (o *Overview) UpgradeAt(site *treev1.SiteHealth, rec *catalogv1.Record) *adminv1.SiteRef {
	report := site.GetUpgrade()
	out := &adminv1.SiteRef{
		Site:    site.GetSite(),
		Group:   site.GetGroup(),
		Want:    catalog.ShownBy(rec, site.GetGroup()),
		Version: site.GetVersion(),
		Offline: IsSilent(site),
	}
	if report.GetVersion() == site.GetVersion() {
		out.Digest = report.GetDigest()
	}

	state, reason, fix := o.explainUpgrade(site, rec)
	out.State = string(state)
	out.Reason, out.ReasonSentence = sentence.Fields(reason)
	if fix != nil {
		out.Trouble = causes.New(cause.UpgradeFails, reason, fix)
	}
	return out
}

// explainUpgrade returns where a site stands with its upgrade. fix is nil if nobody has to do anything there.
func (o *Overview) explainUpgrade(site *treev1.SiteHealth, rec *catalogv1.Record) (_ states.Ref, reason, fix *sentence.Sentence) {
	if IsSilent(site) {
		return states.Unknown, sentence.New("upgrade-why-silent", "it is not known what it runs: %s", causes.ReasonField(site)), nil
	}
	if why := rollout.WhyNoUpgrades(site, o.Subscribes(site.GetGroup(), upgraderef.Repository)); why != nil {
		return states.Unsubscribed, why, sentence.New("fix-upgrade-none", "set it up as in docs/upgrade.md, or upgrade its package")
	}

	report := site.GetUpgrade()
	reason = upgrade.Explain(report)
	switch report.GetState() {
	case treev1.Upgrade_STATE_IDLE, treev1.Upgrade_STATE_RUNNING, treev1.Upgrade_STATE_CURRENT:
		if report.GetRevision() < rec.GetRevision() {
			return states.Waiting, sentence.New("lacks-record", "has not received the record yet"), nil
		}
		mustReturn := report.GetState() == treev1.Upgrade_STATE_RUNNING && report.GetDigest() != catalog.ShownBy(rec, site.GetGroup())
		if mustReturn {
			return states.Waiting, reason, nil
		}
		return states.Delivered, reason, nil
	case treev1.Upgrade_STATE_STAGED:
		return states.Held, reason, nil
	case treev1.Upgrade_STATE_FETCHING, treev1.Upgrade_STATE_TRIAL:
		return states.Delivering, reason, nil
	case treev1.Upgrade_STATE_REFUSED, treev1.Upgrade_STATE_TAKEN_BACK:
		if report.GetDigest() == catalog.TagDigest(rec) {
			return states.Failed, reason, sentence.New("fix-final-failed", "promote a newer build, or fix the cause and promote this one again")
		}
		return states.Failed, reason, sentence.New("fix-upgrade-failed",
			"roll the upgrade back with fanoutctl rollout rollback %s, or fix the cause and retry the group or promote again",
			upgraderef.Repository)
	}
	return states.Waiting, reason, nil
}
