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
	// deleteAgain is the wait after a void token could not be deleted.
	deleteAgain = 5 * time.Second
)

// Stamp adds what Void needs to know to a new token. The caller in ctx creates it.
func Stamp(ctx context.Context, table *catalogv1.Access, t *catalogv1.JoinToken, now time.Time) {
	if r := revocationOf(table, idOf(t)); r.GetAt().AsTime().After(now) { // the clock of an earlier root was ahead
		now = r.GetAt().AsTime()
	}
	t.CreatedAt = timestamppb.New(now)
	t.CreatorCertifiedAt = timestamppb.New(now)
	c, _ := guard.From(ctx)
	if !c.Certified.IsZero() {
		t.CreatorCertifiedAt = timestamppb.New(c.Certified)
	}
	for _, team := range c.Teams { // a person can be in hundreds of teams that have no role
		named := func(b *catalogv1.AccessBinding) bool { return slices.Contains(b.GetTeams(), team) }
		if slices.ContainsFunc(table.GetBindings(), named) {
			t.CreatorTeams = append(t.CreatorTeams, team)
		}
	}
}

// Void returns why a token admits nobody any more; "" if it is valid. A token is valid as long as its creator could
// create it again, and until its site is revoked: the thief of a site's key may also have the token.
func Void(table *catalogv1.Access, t *catalogv1.JoinToken) string {
	created := t.GetCreatedAt().AsTime()
	creator := guard.Author{
		Person:    access.Person{Name: t.GetCreatedBy(), Teams: t.GetCreatorTeams()},
		Certified: t.GetCreatorCertifiedAt().AsTime(),
	}
	if t.GetCreatedAt() == nil { // an older version created it, at this time or later
		created = t.GetEndsAt().AsTime().Add(-MaxTokenValid)
		creator = guard.AuthorOf(table, t.GetCreatedBy(), created)
	}
	verb := access.Methods[adminv1.AdminService_CreateToken_FullMethodName].VerbFor(t)
	action := access.Action{Verb: verb, Group: t.GetGroup()}
	if lost := creator.Lost(table, grouppath.Headquarters(t.GetGroup()), action); lost != "" {
		return fmt.Sprintf("%s, who created it, %s", creator.Name, lost)
	}
	if t.GetCreatedAt() == nil && len(t.GetUsedBy()) == 0 {
		return "" // it may be the new token with which a revoked site comes back
	}
	switch id := idOf(t); {
	case !revokes(table, id, created):
	case id.IsUser():
		return fmt.Sprintf("its user was revoked by %s", revocationOf(table, id).GetBy())
	default:
		return fmt.Sprintf("its site was revoked by %s", revocationOf(table, id).GetBy())
	}
	return ""
}

func idOf(t *catalogv1.JoinToken) identity.ID {
	if t.GetUser() != "" {
		return identity.ID{User: t.GetUser()}
	}
	return identity.ID{Group: t.GetGroup(), Site: t.GetSite()}
}

// DeleteVoidTokens deletes void tokens at the root of headquarters, until ctx ends. So they stay void when a role
// comes back, and members with an older version refuse them, too.
func (i *Issuer) DeleteVoidTokens(ctx context.Context) {
	if !i.Config.Headquarters() {
		return
	}
	changed, stop := i.Node.Watch()
	defer stop()
	again := time.NewTicker(deleteAgain)
	defer again.Stop()
	var done *catalogv1.Access // the table under which all tokens are valid
	for {
		if snap := i.Node.Catalog(); !i.Node.IsRoot() {
			done = nil
		} else if snap.Access() != done && i.deleteVoid(ctx, snap.Access(), snap.Tokens()) == nil {
			done = snap.Access()
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-again.C:
		}
	}
}

func (i *Issuer) deleteVoid(ctx context.Context, table *catalogv1.Access, tokens []*catalogv1.JoinToken) error {
	for _, t := range tokens {
		why := Void(table, t)
		if why == "" {
			continue
		}
		unchanged, err := i.Node.ChangeOrReason(ctx, actor, &catalogv1.Change{Kind: &catalogv1.Change_DeleteToken{
			DeleteToken: &catalogv1.DeleteToken{Key: t.GetKey()}}})
		if err != nil {
			return err
		}
		if unchanged == "" {
			i.Events.Normal("TokenDeleted", "", fmt.Sprintf("%s for %s of %s: %s", join.TokenID(t.GetKey()),
				t.GetSite(), t.GetGroup(), why))
		}
	}
	return nil
}
