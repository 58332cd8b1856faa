package diagnose

import (
	"context"
	"errors"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// checkHolds checks where this site keeps its holds, which are the extra tags that protect images from garbage
// collection. There are two places:
//
//   - A private hold is in registry.HeldRepository, where ordinary clients can't pull the image.
//   - Any other hold is in the repository of the image, such as shop/web, where clients can pull it.
//
// A site falls back to the second place if it can't use the first. The check explains why, and what follows
// from that.
//
// With the setting "holds.staged: private" (StagesPrivately), a staged image must stay out of its repository
// until it is promoted. An error in registry.HeldRepository can then keep staged content from arriving at all.
func (d *Doctor) checkHolds(ctx context.Context) Check {
	const name = "holds"
	const tagsText = "held content has tags " + registry.HoldPrefix + "* in its own repository"
	consequence := ". So " + tagsText + ": retention rules, quotas and webhooks count them, and staged content can be pulled"
	heldRepo := d.Registry.Store.Name(registry.HeldRepository)

	switch {
	case d.Desired.Shadows(registry.HeldRepository):
		return pass(name, "in shadow mode, "+tagsText+", and staged content of repositories that were taken over can be pulled")
	case !d.Desired.MayHoldPrivately():
		return pass(name, "until all members of the group are upgraded, "+tagsText+", and staged content can be pulled")
	}

	// Find out whether private holds work in this registry.
	err := d.Registry.TryPrivateHolds(ctx)
	if err == nil {
		err = d.Registry.OverQuota()
	}
	if d.Desired.StagesPrivately() && !local.IsPrivateUnsupported(err) {
		consequence = ". So staged content does not arrive, rollouts fail here, and other " + tagsText
	}

	// Each case with an error names its reason, followed by the consequence.
	var refusal *registry.Error
	switch {
	case errors.Is(err, registry.ErrQuota):
		t := d.Explainer.Explain(catalog.Ref{Repository: registry.HeldRepository}, err)
		return Warn(name, t.GetSummary()+consequence, t.GetMend()).withError(err)
	case errors.Is(err, registry.ErrDenied) && errors.As(err, &refusal) && refusal.Operation() == registry.OpFindProject:
		// The account may not read whether the project is private. That alone is no warning: Harbor before 2.8
		// lets no account read it, and for later versions checkHarborRights reports the missing right. So warn
		// only if staged content depends on private holds.
		text := "the account may not see whether the project of " + heldRepo + " is private" + consequence
		if d.Desired.StagesPrivately() {
			return Warn(name, text, "let the account read that project, or remove holds.staged and restart the agent")
		}
		return pass(name, text)
	case errors.Is(err, local.ErrPublic):
		return Warn(name, "the project of "+heldRepo+" is public"+consequence, "make the project "+
			d.Explainer.ProjectHere(registry.HeldRepository)+" private")
	case errors.Is(err, local.ErrNoMount):
		return Warn(name, err.Error()+consequence, "enable cross-repository mounts, if the registry has them; "+
			"else let retention rules keep these tags without counting them")
	case err != nil:
		return Warn(name, d.Explainer.Summarize(err)+consequence,
			"let the account push, pull and delete in "+heldRepo+", and create that if the registry needs it").withError(err)
	case !d.Desired.StagesPrivately():
		return pass(name, "held content is in "+heldRepo+"; staged content has tags "+registry.HoldPrefix+
			"* in its own repository and can be pulled, since holds.staged is not private")
	}

	// Private holds work. Some older holds may still be in the repositories of their images.
	if publicHolds, _ := d.Registry.Holds(false /* private */); len(publicHolds) > 0 {
		return pass(name, "held and staged content goes to "+heldRepo+", but "+phrase.Count(len(publicHolds), "image")+
			" with a tag "+registry.HoldPrefix+"* can be pulled until a sweep has moved it")
	}
	return pass(name, "held and staged content is in "+heldRepo)
}
