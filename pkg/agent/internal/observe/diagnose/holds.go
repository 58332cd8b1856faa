package diagnose

import (
	"context"
	"errors"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A hold is an extra tag that protects an image from garbage collection. A site keeps its holds in one of two
// places:
//
//   - A private hold is in registry.HeldRepository, where ordinary clients can't pull the image.
//   - A public hold is in the repository of the image, such as shop/web, where clients can pull it. A site falls
//     back to this place if it can't use the first.
//
// A staged image is one that a site receives before it is released to the site's group. With the setting
// "holds.staged: private" (StagesPrivately), such an image must stay out of its own repository until then.

const (
	holdsCheckName  = "holds"
	publicHoldsText = "held content has tags " + registry.HoldPrefix + "* in its own repository"
)

// checkHolds checks where this site keeps its holds. If they are not private, it explains why, and what follows
// from that.
func (d *Doctor) checkHolds(ctx context.Context) Check {
	const name = holdsCheckName
	heldRepo := d.Registry.Store.Name(registry.HeldRepository)

	if d.Desired.Shadows(registry.HeldRepository) {
		return pass(name, "in shadow mode, "+publicHoldsText+
			", and staged content of repositories that were taken over can be pulled")
	}
	if !d.Desired.MayHoldPrivately() {
		return pass(name, "until all members of the group are upgraded, "+publicHoldsText+
			", and staged content can be pulled")
	}

	if err := d.Registry.TryPrivateHolds(ctx); err != nil {
		return d.privateHoldsFailed(err, heldRepo)
	}
	// That test is too small to run into a quota, so also ask whether the quota has refused a real hold.
	if err := d.Registry.OverQuota(); err != nil {
		return d.privateHoldsFailed(err, heldRepo)
	}

	if !d.Desired.StagesPrivately() {
		return pass(name, "held content is in "+heldRepo+"; staged content has tags "+registry.HoldPrefix+
			"* in its own repository and can be pulled, since holds.staged is not private")
	}

	// All new holds are private, but some older ones may still be public.
	if publicHolds, _ := d.Registry.Holds(false /* private */); len(publicHolds) > 0 {
		return pass(name, "held and staged content goes to "+heldRepo+", but "+phrase.Count(len(publicHolds), "image")+
			" with a tag "+registry.HoldPrefix+"* can be pulled until a sweep has moved it")
	}
	return pass(name, "held and staged content is in "+heldRepo)
}

// privateHoldsFailed returns the check for the error that prevents private holds. heldRepo is the name of
// registry.HeldRepository in this registry.
func (d *Doctor) privateHoldsFailed(err error, heldRepo string) Check {
	const name = holdsCheckName
	consequence := d.consequenceForHolds(err)

	switch {
	case errors.Is(err, registry.ErrQuota):
		t := d.Explainer.Explain(catalog.Ref{Repository: registry.HeldRepository}, err)
		return Warn(name, t.GetSummary()+consequence, t.GetMend()).withError(err)
	case isProjectHidden(err):
		// That alone is no warning: Harbor before 2.8 lets no account read a project, and for later versions
		// checkHarborRights reports the missing right. So warn only if staged content depends on private holds.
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
	}
	return Warn(name, d.Explainer.Summarize(err)+consequence,
		"let the account push, pull and delete in "+heldRepo+", and create that if the registry needs it").withError(err)
}

// consequenceForHolds returns the sentence that says what follows from the error that prevents private holds.
func (d *Doctor) consequenceForHolds(err error) string {
	// Staged content waits for its private hold, unless the registry can never keep anything private.
	if d.Desired.StagesPrivately() && !local.IsPrivateUnsupported(err) {
		return ". So staged content does not arrive, rollouts fail here, and other " + publicHoldsText
	}
	return ". So " + publicHoldsText + ": retention rules, quotas and webhooks count them, and staged content can be pulled"
}

// isProjectHidden reports whether an error means that the account may not read whether a project is private.
func isProjectHidden(err error) bool {
	var refusal *registry.Error
	return errors.Is(err, registry.ErrDenied) && errors.As(err, &refusal) && refusal.Operation() == registry.OpFindProject
}
