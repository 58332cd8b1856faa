package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/view"
)

// An ID has rolloutIDLength characters. From minIDPrefixLength characters, its start names a rollout.
const rolloutIDLength, minIDPrefixLength = 10, 3

// withRollout is talk for a command about one rollout, which is named as resolveRolloutID accepts it.
func (a *app) withRollout(ctx context.Context, name string, f func(ctx context.Context, c *client.Client, id string) error) error {
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		id, err := resolveRolloutID(ctx, c, name)
		if err != nil {
			return err
		}
		return f(ctx, c, id)
	})
}

// resolveRolloutID returns the ID for an ID, its start, a ref or a repository. It reads the archive only if no recent rollout
// matches. An unknown ID is returned as it is, for the agent to refuse.
func resolveRolloutID(ctx context.Context, c *client.Client, name string) (string, error) {
	isRef := strings.ContainsAny(name, ":/")
	if !isRef && (len(name) < minIDPrefixLength || len(name) >= rolloutIDLength) {
		return name, nil
	}
	for _, archived := range []bool{false, true} {
		list, err := listRollouts(ctx, c, archived)
		if err != nil {
			return "", err
		}
		switch ids := matchingRolloutIDs(view.RolloutsOf(list).Rollouts, name); {
		case len(ids) == 1:
			return ids[0], nil
		case len(ids) > 1:
			return "", wrongUsage(fmt.Sprintf("%s matches %d rollouts", name, len(ids)), "Use one of: "+view.Clean(shortList(ids)))
		}
	}
	if isRef {
		return "", &advice.Problem{
			What: "no rollout has the ref " + name,
			Hint: "To list the rollouts, run: fanoutctl rollout list\n" +
				"A push has no rollout. To undo one, push the earlier image to its tag.",
		}
	}
	return name, nil
}

// matchingRolloutIDs returns the IDs that a name may mean. For a ref these are the newest rollout, and all that are active.
func matchingRolloutIDs(newestFirst []view.RolloutSummary, name string) (ids []string) {
	named := func(x view.RolloutRef) bool {
		return x.Ref == name || x.Source == name || strings.Contains(name, "/") && strings.HasPrefix(x.Ref, name+":")
	}
	for _, r := range newestFirst {
		if strings.HasPrefix(r.ID, name) || slices.ContainsFunc(r.Refs, named) && (ids == nil || r.Ended == nil) {
			ids = append(ids, r.ID)
		}
	}
	return ids
}
