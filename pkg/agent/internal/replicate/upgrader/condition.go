package upgrader

import (
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Condition returns what a person must know about this site's upgrades, or nil. u may be nil.
func (u *Upgrader) Condition() *treev1.Trouble {
	if u == nil {
		return nil
	}
	if problem := u.finalProblem.Load(); problem != nil {
		return causes.New(cause.UpgradeFails, problem, sentence.New("fix-final-unverified",
			"before the agent stops, put the earlier key back into %s, or sign that build with the new key and promote it",
			upgrade.KeysFile))
	}

	report := u.Report()
	switch report.GetState() {
	case treev1.Upgrade_STATE_OFF, treev1.Upgrade_STATE_REFUSED, treev1.Upgrade_STATE_TAKEN_BACK:
		return causes.New(cause.UpgradeFails, upgrade.Explain(report),
			sentence.New("fix-upgrade-fails", "run fanoutctl why %s %s", upgradeRef, u.Config.Site))
	}
	return nil
}
