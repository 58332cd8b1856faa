package admin

import (
	"context"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/issuer"
	"github.com/fanout-io/fanout/pkg/identity"
)

// AccessHandlers implement the calls that manage roles, tokens, pull accounts and revocations, and that read
// the audit log.
type AccessHandlers struct {
	*Base
	Identity *identity.Source // Identity is nil if the agent runs without TLS.
	CallLog  *calls.Log
	Issuer   *issuer.Issuer
	Groups   *GroupHandlers

	// hashLock ensures that only one secret is checked at a time, because hashing a secret occupies a whole
	// CPU.
	hashLock wait.Lock
}

// Access returns the access table, which lists who may do what. Each group has its own copy of the table, so
// the call is never forwarded. A caller who may not view the whole table gets only their own entries.
func (s *AccessHandlers) Access(ctx context.Context, _ *adminv1.AccessRequest) (*adminv1.AccessResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}

	// The table also stores the pull accounts and their hashes, which are left out here.
	table := pull.WithoutAccounts(s.Node.Catalog().Access())
	if guard.Allow(ctx, access.Action{Verb: access.View}) != nil {
		caller, _ := guard.From(ctx)

		// Shown reduces the table to the entries about this person.
		table = access.Shown(table, caller.Person)
	}

	return &adminv1.AccessResponse{Access: table, Caller: actor, CallerDetails: guard.DetailsOf(ctx)}, nil
}
