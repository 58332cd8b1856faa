package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/advice"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/pkg/view"
)

// minPrefix is the length from which the start of an ID names a rollout.
const minPrefix = 3

var errNoRollout = errors.New("no such rollout")

// talkAbout is talk for a command about one rollout, which is named by its ID, by the start of that, or by one of its refs.
// A ref stands for its newest rollout.
func (a *app) talkAbout(ctx context.Context, name string, f func(ctx context.Context, c *client.Client, id string) error) error {
	return a.talk(ctx, func(ctx context.Context, c *client.Client) error {
		var unknown error
		isRef := strings.ContainsAny(name, ":/")
		if !isRef {
			unknown = f(ctx, c, name)
			if status.Code(unknown) != codes.NotFound && !errors.Is(unknown, errNoRollout) || len(name) < minPrefix {
				return unknown
			}
		} else {
			unknown = &advice.Problem{What: "no rollout has the ref " + view.Clean(name), Hint: "To list the rollouts, run: fanoutctl rollout list"}
		}
		list, err := listRollouts(ctx, c, true)
		if err != nil {
			return err
		}
		var ids []string
		for _, r := range view.RolloutsOf(list).Rollouts {
			has := slices.ContainsFunc(r.Refs, func(x view.RolloutRef) bool { return x.Ref == name || x.Source == name })
			if has && ids == nil || !isRef && strings.HasPrefix(r.ID, name) {
				ids = append(ids, r.ID)
			}
		}
		switch {
		case len(ids) == 0 || slices.Contains(ids, name):
			return unknown
		case len(ids) > 1:
			return wrongUsage(fmt.Sprintf("the IDs of %d rollouts begin with %s", len(ids), name), "Use one of: "+strings.Join(ids, ", "))
		}
		return f(ctx, c, ids[0])
	})
}
