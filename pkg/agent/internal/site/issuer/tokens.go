package issuer

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/join"
)

const (
	// MaxTokenValid is the longest time for which a token can be used.
	MaxTokenValid = 30 * 24 * time.Hour
	// deleteRetryEvery is how often the deletion of void tokens, which no longer admit anybody, is retried
	// after a failure.
	deleteRetryEvery = 5 * time.Second
)

// Stamp sets the fields of a new token that [VoidReason] needs: when the token was created, when its creator's
// certificate was issued, and the creator's teams. The creator is the caller in ctx.
func Stamp(ctx context.Context, table *catalogv1.Access, token *catalogv1.JoinToken, now time.Time) {
	// An earlier leader whose clock was ahead may have dated a revocation of the token's site or user in the
	// future. That revocation must not void the new token, so date the token at the time of the revocation.
	if r := revocationOf(table, idOf(token)); r.GetAt().AsTime().After(now) {
		now = r.GetAt().AsTime()
	}
	token.CreatedAt = timestamppb.New(now)
	token.CreatorCertifiedAt = timestamppb.New(now)

	caller, _ := guard.From(ctx)
	if !caller.Certified.IsZero() {
		token.CreatorCertifiedAt = timestamppb.New(caller.Certified)
	}

	// Store only the teams that have a role, since a person can be in hundreds of teams.
	for _, team := range caller.Teams {
		namesTeam := func(b *catalogv1.AccessBinding) bool { return slices.Contains(b.GetTeams(), team) }
		if slices.ContainsFunc(table.GetBindings(), namesTeam) {
			token.CreatorTeams = append(token.CreatorTeams, team)
		}
	}
}

// VoidReason returns why a token is void, so that it no longer admits anybody. It returns "" if it is not. It
// does not check whether the token has expired or was used.
//
// A token becomes void in two cases:
//
//   - Its creator has lost the right to create it.
//   - Its site or user was revoked after its creation. A thief who has a site's key may also have its token.
func VoidReason(table *catalogv1.Access, token *catalogv1.JoinToken) string {
	creator := creatorOf(table, token)
	verb := access.Methods[adminv1.AdminService_CreateToken_FullMethodName].VerbFor(token)
	action := access.Action{Verb: verb, Group: token.GetGroup()}
	if why := creator.WhyUnauthorized(table, grouppath.Headquarters(token.GetGroup()), action); why != "" {
		return fmt.Sprintf("%s, who created it, %s", creator.Name, why)
	}

	// An unused token of unknown age may be the new token with which a revoked site joins again. So a
	// revocation does not void it.
	isUnused := len(token.GetUsedBy()) == 0
	if isUnused && !isStamped(token) {
		return ""
	}

	id := idOf(token)
	if !isRevoked(table, id, creationTime(token)) {
		return ""
	}
	if id.IsUser() {
		return fmt.Sprintf("its user was revoked by %s", revocationOf(table, id).GetBy())
	}
	return fmt.Sprintf("its site was revoked by %s", revocationOf(table, id).GetBy())
}

// isStamped reports whether a token has the fields that Stamp sets. An older agent creates tokens without them.
func isStamped(token *catalogv1.JoinToken) bool {
	return token.GetCreatedAt() != nil
}

// creationTime returns when a token was created. If that is unknown, it returns the earliest possible time.
func creationTime(token *catalogv1.JoinToken) time.Time {
	if !isStamped(token) {
		return token.GetEndsAt().AsTime().Add(-MaxTokenValid)
	}
	return token.GetCreatedAt().AsTime()
}

// creatorOf returns the person who created a token.
func creatorOf(table *catalogv1.Access, token *catalogv1.JoinToken) guard.Author {
	if !isStamped(token) {
		return guard.AuthorOf(table, token.GetCreatedBy(), creationTime(token))
	}
	return guard.Author{
		Person:    access.Person{Name: token.GetCreatedBy(), Teams: token.GetCreatorTeams()},
		Certified: token.GetCreatorCertifiedAt().AsTime(),
	}
}

// idOf returns the site or user that a token admits.
func idOf(t *catalogv1.JoinToken) identity.ID {
	if t.GetUser() != "" {
		return identity.ID{User: t.GetUser()}
	}
	return identity.ID{Group: t.GetGroup(), Site: t.GetSite()}
}

// DeleteVoidTokens deletes void tokens while this agent leads headquarters, until ctx ends. Without the
// deletion, a token would become valid again when its creator gets a role back, and members with an older
// version would accept it.
func (i *Issuer) DeleteVoidTokens(ctx context.Context) {
	if !i.Config.Headquarters() {
		return
	}

	changed, stop := i.Node.Watch()
	defer stop()
	retry := time.NewTicker(deleteRetryEvery)
	defer retry.Stop()

	// checked is the access table (the roles and revocations) under which all remaining tokens are known to be
	// valid. Each change replaces the table, so it is enough to compare pointers.
	var checked *catalogv1.Access
	for {
		snap := i.Node.Catalog()
		if isLeader := i.Node.IsRoot(); !isLeader {
			checked = nil // check again after this agent is elected
		} else if snap.Access() != checked {
			if err := i.deleteVoid(ctx, snap.Access(), snap.Tokens()); err == nil {
				checked = snap.Access()
			}
		}

		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-retry.C:
		}
	}
}

// deleteVoid deletes the tokens that are void under an access table.
func (i *Issuer) deleteVoid(ctx context.Context, table *catalogv1.Access, tokens []*catalogv1.JoinToken) error {
	for _, t := range tokens {
		why := VoidReason(table, t)
		if why == "" {
			continue
		}

		deleteToken := &catalogv1.DeleteToken{Key: t.GetKey()}
		change := &catalogv1.Change{Kind: &catalogv1.Change_DeleteToken{DeleteToken: deleteToken}}
		whyUnchanged, err := i.Node.ChangeOrReason(ctx, actor, change)
		if err != nil {
			return err
		}
		if wasDeleted := whyUnchanged == ""; wasDeleted {
			i.Events.Normal("TokenDeleted", "" /* ref */, fmt.Sprintf("%s for %s of %s: %s", join.TokenID(t.GetKey()),
				t.GetSite(), t.GetGroup(), why))
		}
	}
	return nil
}
