package leftovers

import (
	"context"
	"errors"
	"fmt"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Remove deletes the delivered tags in the dropped repositories that match the patterns. A repository is
// dropped if the group no longer gets it. Remove returns the number of deleted tags. After an error or a
// crash, it can be called again to delete the rest.
func (t *Tracker) Remove(ctx context.Context, patterns []string) (removed uint32, _ error) {
	defer t.Removed.Set() // Run then searches for leftovers again.
	repos, err := t.Repositories()
	if err != nil {
		return 0, err
	}

	for _, repo := range repos {
		if !catalog.MatchPatterns(patterns, nil /* exclude */, repo) || !desired.IsDropped(t.Desired.Catalog(), repo) {
			continue
		}

		tags, err := t.deliveredTags(repo)
		if err != nil {
			return removed, err
		}
		for _, tag := range tags {
			deleted, err := t.removeTag(ctx, tag.Ref)
			if err != nil {
				return removed, fmt.Errorf("%s: %w", tag.Ref, err)
			}
			if deleted {
				removed++
			}
		}
	}
	return removed, nil
}

// removeTag deletes a tag from the registry, unless it is gone already or somebody else has set it. In each
// case it resets the tag's stored state, so that the tag is delivered like a new one if the group gets the
// repository again. It changes nothing, and returns an error, if the group may still want the repository.
func (t *Tracker) removeTag(ctx context.Context, ref catalog.Ref) (deleted bool, _ error) {
	served, err := t.Registry.Observe(ctx, ref)
	if err != nil {
		return false, err
	}
	st, err := t.Refs.Stored(ref)
	if err != nil {
		return false, err
	}
	if err := t.checkUnwanted(ref.Repository); err != nil {
		return false, err
	}

	isGone := served == ""
	if isGone || !st.IsOwn(served) {
		return false, t.Refs.Forget(ref)
	}

	err = t.Registry.DeleteTag(ctx, ref.Repository, ref.Tag)
	if err != nil && !errors.Is(err, registry.ErrNotFound) {
		return false, err
	}
	// A tag is "trimmed" if the site has removed it because the group no longer wants it.
	t.Events.Normal("Trimmed", ref.String(), served)
	return true, t.Refs.MarkTrimmed(ref, 0)
}

// checkUnwanted returns nil only if the group certainly no longer wants a dropped repository. That the parent
// sends no records of the repository is not enough. One of these must be true as well:
//
//   - The group does not subscribe to the repository.
//   - The group has no grant for the repository. This does not count if the site trusts only signed records,
//     because the parent could have changed the grants.
func (t *Tracker) checkUnwanted(repo string) error {
	snap := t.Desired.Catalog()
	if !desired.IsComplete(snap) || !desired.IsDropped(snap, repo) {
		return errors.New("the subscription is just changing")
	}

	subscription := snap.Settings().GetSubscribe()
	subscribed := catalog.MatchPatterns(subscription.GetRepositories(), subscription.GetExclude(), repo)
	if !subscribed {
		return nil
	}

	hasGrant := catalog.MayHave(snap.Access(), t.Config.Group, repo)
	trustsParent := t.Config.Trust.Records != "signed"
	if !hasGrant && trustsParent {
		return nil
	}
	return errors.New("the group still subscribes to the repository; add it to subscribe.exclude")
}
