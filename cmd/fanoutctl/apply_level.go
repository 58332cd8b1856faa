package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/app/settings"
	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/advice"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// checkHeadquartersKnows returns an error if the settings have a protection for which a member of headquarters is too
// old. An older leader would ignore its key, and report a success.
func checkHeadquartersKnows(ctx context.Context, c *client.Client, given settings.Settings) error {
	requiresVerifier := func(p *catalogv1.Policy) bool { return len(p.GetRequire()) > 0 }
	switch {
	case slices.ContainsFunc(given.Policies, requiresVerifier):
		return checkLevel(ctx, c, feature.Verifiers, "verifiers")
	case given.Access.GetLimitPasswords():
		return checkLevel(ctx, c, feature.LimitPasswords, "limitPasswords")
	}
	return nil
}

// checkLevel returns an error if headquarters is below a feature level. neededFor names what needs that level.
func checkLevel(ctx context.Context, c *client.Client, level uint32, neededFor string) error {
	members, err := client.Call(ctx, c.Members, &adminv1.MembersRequest{})
	if err != nil {
		return err
	}

	// An agent of another group refuses the settings, and says where to apply them.
	isHeadquarters := grouppath.Parent(members.GetGroup()) == ""
	if !isHeadquarters || members.GetLevel() >= level {
		return nil
	}

	if reason := feature.LimitAdvice(members.GetMembers(), level); reason != "" {
		return fmt.Errorf("headquarters can't use %s yet: %s", neededFor, reason)
	}
	return errHeadquartersTooOld(neededFor)
}

func errHeadquartersTooOld(neededFor string) error {
	return &advice.Error{
		What: "a member of headquarters is too old for " + neededFor,
		Hint: "Upgrade all members of headquarters first. To see their versions, run: fanoutctl member list",
	}
}
