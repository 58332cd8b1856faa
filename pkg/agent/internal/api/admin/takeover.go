package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// TakeOver implements adminv1.AdminServiceServer.
func (s *CatalogHandlers) TakeOver(ctx context.Context, req *adminv1.TakeOverRequest) (*adminv1.TakeOverResponse, error) {
	return atHeadquarters(ctx, s.Base, "take repositories over", route.ChangeCatalog, req,
		adminv1.AdminServiceClient.TakeOver,
		func(ctx context.Context, req *adminv1.TakeOverRequest, actor string) (*adminv1.TakeOverResponse, error) {
			return &adminv1.TakeOverResponse{}, changeStatus(s.takeOver(ctx, req, actor))
		})
}

// takeOver hands repositories over from a replication rule of Harbor to fanout. Sites in shadow mode may then
// change these repositories. If the request is an undo, takeOver gives the repositories back to the rule.
//
// The call can be repeated. Each call replaces all earlier takeovers of the same rule.
func (s *CatalogHandlers) takeOver(ctx context.Context, req *adminv1.TakeOverRequest, actor string) error {
	var wanted []catalog.Takeover
	if !req.GetUndo() {
		if len(req.GetRepositories()) == 0 {
			// Validate always refuses a takeover without a repository, so this returns an error.
			return catalog.Takeover{Rule: req.GetRule(), Sites: req.GetSites()}.Validate()
		}
		for _, r := range req.GetRepositories() {
			t := catalog.Takeover{Rule: req.GetRule(), Sites: req.GetSites(), Repository: r}
			if err := t.Validate(); err != nil {
				return err
			}
			wanted = append(wanted, t)
		}
	}

	contains := func(list []catalog.Takeover, id string) bool {
		return slices.ContainsFunc(list, func(t catalog.Takeover) bool { return t.ID() == id })
	}

	// The catalog stores a takeover as a revocation, namely of the rule's right to fill the repository. So it
	// reaches every group as a part of the access table. With undo, propose removes the takeover.
	propose := func(t catalog.Takeover, undo bool) error {
		set := &catalogv1.SetRevocation{Revocation: &catalogv1.Revocation{Id: t.ID()}, Undo: undo}
		return s.Node.Change(ctx, actor, &catalogv1.Change{Kind: &catalogv1.Change_SetRevocation{SetRevocation: set}})
	}

	// Add the missing takeovers, and then remove the rule's takeovers that are no longer wanted.
	current := catalog.Takeovers(s.Node.Catalog().Access())
	for _, t := range wanted {
		if !contains(current, t.ID()) {
			if err := propose(t, false /* undo */); err != nil {
				return err
			}
		}
	}
	for _, t := range current {
		if t.Rule == req.GetRule() && !contains(wanted, t.ID()) {
			if err := propose(t, true /* undo */); err != nil {
				return err
			}
		}
	}

	if req.GetUndo() {
		s.Events.Normal("GivenBack", noRef, fmt.Sprintf("to Harbor's replication (rule %s), by %s", req.GetRule(), actor))
		return nil
	}
	s.Events.Normal("TakenOver", noRef, fmt.Sprintf("%s at %s (rule %s), by %s", strings.Join(req.GetRepositories(), ", "),
		strings.Join(req.GetSites(), ", "), req.GetRule(), actor))
	return nil
}
