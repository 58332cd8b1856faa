package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/names/rolloutid"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/view"
)

// minIDPrefixLength is the minimum length of a prefix that may be written in place of an ID.
const minIDPrefixLength = 3

// withRollout is withClient for a command about one rollout. It resolves name with resolveRolloutID, and
// passes the ID to f.
func (a *app) withRollout(ctx context.Context, name string, f func(ctx context.Context, c *client.Client, id string) error) error {
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		id, err := resolveRolloutID(ctx, c, name)
		if err != nil {
			return err
		}
		return f(ctx, c, id)
	})
}

// resolveRolloutID returns the ID of the rollout that a user means by name, which is an ID, a prefix of an ID,
// a ref or a repository. It returns an error if several rollouts match, or if none has the ref. An unknown ID
// is returned unchanged, and the agent then rejects it.
func resolveRolloutID(ctx context.Context, c *client.Client, name string) (string, error) {
	isRef := strings.ContainsAny(name, ":/")
	mayBePrefix := len(name) >= minIDPrefixLength && len(name) < rolloutid.Length
	if !isRef && !mayBePrefix {
		// name is a whole ID, or is too short for a prefix. The agent checks it.
		return name, nil
	}

	// Search the recent rollouts first, and the archived ones only if none of those matches.
	for _, archived := range []bool{false, true} {
		list, err := listRollouts(ctx, c, archived)
		if err != nil {
			return "", err
		}

		ids := matchingRolloutIDs(view.RolloutsOf(list).Rollouts, name)
		switch {
		case len(ids) == 1:
			return ids[0], nil
		case len(ids) > 1:
			return "", wrongUsage(fmt.Sprintf("%s matches %d rollouts", name, len(ids)), "Use one of: "+view.Clean(shortList(ids)))
		}
	}

	if isRef {
		return "", &advice.Error{
			What: "no rollout has the ref " + name,
			Hint: "To list the rollouts, run: fanoutctl rollout list\n" +
				"A push has no rollout. To undo one, push the earlier image to its tag.",
		}
	}
	return name, nil
}

// matchingRolloutIDs returns the IDs of the rollouts that name may mean. A prefix matches all IDs that begin with
// it. A ref or a repository matches its newest rollout, and all its rollouts that are still active.
func matchingRolloutIDs(newestFirst []view.RolloutSummary, name string) (ids []string) {
	for _, r := range newestFirst {
		if strings.HasPrefix(r.ID, name) {
			ids = append(ids, r.ID)
			continue
		}

		isNewestMatch := len(ids) == 0
		isActive := r.Ended == nil
		if hasRefNamed(r, name) && (isNewestMatch || isActive) {
			ids = append(ids, r.ID)
		}
	}
	return ids
}

// hasRefNamed reports whether name is one of the refs of a rollout, the source of such a ref, or its repository.
func hasRefNamed(r view.RolloutSummary, name string) bool {
	for _, ref := range r.Refs {
		// Source is the ref from which the image was promoted, such as app/web:1.4 for app/web:live.
		if name == ref.Ref || name == ref.Source {
			return true
		}
		// Only a name with a slash counts as a repository.
		if strings.Contains(name, "/") && strings.HasPrefix(ref.Ref, name+":") {
			return true
		}
	}
	return false
}
