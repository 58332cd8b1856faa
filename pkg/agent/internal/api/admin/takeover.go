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

// takeOver hands repositories over from a replication rule of Harbor to fanout. Sites in shadow mode, which
// otherwise only observe what Harbor replicates, may then change these repositories. If the request is an undo,
// takeOver gives the repositories back to the rule.
//
// The call can be repeated. Each call replaces all earlier takeovers of the same rule.
func (s *CatalogHandlers) takeOver(ctx context.Context, req *adminv1.TakeOverRequest, actor string) error {
	if req.GetUndo() {
		if err := s.replaceTakeovers(ctx, req.GetRule(), nil, actor); err != nil {
			return err
		}
		s.Events.Normal("GivenBack", noRef, fmt.Sprintf("to Harbor's replication (rule %s), by %s", req.GetRule(), actor))
		return nil
	}

	wanted, err := requestedTakeovers(req)
	if err != nil {
		return err
	}
	if err := s.replaceTakeovers(ctx, req.GetRule(), wanted, actor); err != nil {
		return err
	}
	s.Events.Normal("TakenOver", noRef, fmt.Sprintf("%s at %s (rule %s), by %s", strings.Join(req.GetRepositories(), ", "),
		strings.Join(req.GetSites(), ", "), req.GetRule(), actor))
	return nil
}

// requestedTakeovers validates a request, and returns one takeover for each of its repositories.
func requestedTakeovers(req *adminv1.TakeOverRequest) (takeovers []catalog.Takeover, _ error) {
	if len(req.GetRepositories()) == 0 {
		// Validate refuses a takeover without a repository, and so supplies the error.
		return nil, catalog.Takeover{Rule: req.GetRule(), Sites: req.GetSites()}.Validate()
	}

	for _, repo := range req.GetRepositories() {
		t := catalog.Takeover{Rule: req.GetRule(), Sites: req.GetSites(), Repository: repo}
		if err := t.Validate(); err != nil {
			return nil, err
		}
		takeovers = append(takeovers, t)
	}
	return takeovers, nil
}

// replaceTakeovers adds the wanted takeovers that are missing, and then removes all other takeovers of the rule.
func (s *CatalogHandlers) replaceTakeovers(ctx context.Context, rule string, wanted []catalog.Takeover, actor string) error {
	current := catalog.Takeovers(s.Node.Catalog().Access())
	for _, t := range wanted {
		if !containsTakeover(current, t) {
			if err := s.Node.Change(ctx, actor, takeoverChange(t, false /* remove */)); err != nil {
				return err
			}
		}
	}

	for _, t := range current {
		if t.Rule == rule && !containsTakeover(wanted, t) {
			if err := s.Node.Change(ctx, actor, takeoverChange(t, true /* remove */)); err != nil {
				return err
			}
		}
	}
	return nil
}

func containsTakeover(list []catalog.Takeover, t catalog.Takeover) bool {
	return slices.ContainsFunc(list, func(other catalog.Takeover) bool { return other.ID() == t.ID() })
}

// takeoverChange returns the catalog change that adds or removes a takeover. The catalog stores a takeover as a
// revocation, namely of the rule's right to fill the repository. So it reaches every group as a part of the access
// table.
func takeoverChange(t catalog.Takeover, remove bool) *catalogv1.Change {
	set := &catalogv1.SetRevocation{Revocation: &catalogv1.Revocation{Id: t.ID()}, Undo: remove}
	return &catalogv1.Change{Kind: &catalogv1.Change_SetRevocation{SetRevocation: set}}
}
