package admin

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/reconciler"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// commit prepares a change of the settings and proposes it to the catalog. It starts again after
// catalog.ErrConflict, which means that the settings have changed since the change was prepared.
//
// Calls of commit run one at a time. Until all agents support feature.ApplySettings, the catalog does not detect
// concurrent changes, and this alone keeps them from being lost. A conflict can still come from a change by
// another leader, or from a revocation.
func (s *SettingsHandlers) commit(ctx context.Context, actor string, edit settingsEdit) (*settingsChange, error) {
	if err := s.Turn.Lock(ctx); err != nil {
		return nil, status.FromContextError(err).Err()
	}
	defer s.Turn.Unlock()

	for tries := 0; ; tries++ {
		// The previous change may have removed the caller's role, so check it again.
		if err := guard.Allow(ctx, access.Action{Verb: access.Administer}); err != nil {
			return nil, err
		}

		change, err := s.prepare(ctx, actor, edit)
		if err != nil {
			return nil, err
		}

		_, err = s.Node.ChangeOrReason(ctx, actor, change.draft.Proposal()...)
		if errors.Is(err, catalog.ErrConflict) && wait.Sleep(ctx, reconciler.ChangedWait(s.Env, tries)) {
			continue
		}
		if err != nil {
			return nil, changeStatus(err)
		}

		s.recordEvents(change.draft, actor)
		return change, nil
	}
}

// confirmAfterRestore marks the documents of a request as confirmed by a person. The marks are stored in the
// access table. It changes nothing unless headquarters was restored from a backup.
//
// After a restore, groups keep their own copies of the roles and of the settings of groups. The mark makes the
// applied documents replace those copies, even if the documents have not changed at headquarters. If
// confirmAfterRestore fails, the groups keep their copies until the call is repeated.
func (s *SettingsHandlers) confirmAfterRestore(ctx context.Context, req *adminv1.ApplySettingsRequest) error {
	for tries := 0; ; tries++ {
		before := s.Node.Catalog().Access()
		next := withConfirmations(before, req)
		if proto.Equal(before, next) {
			return nil
		}

		restore := &catalogv1.RestoreAccess{Access: next, Expect: before.GetVersion()}
		change := &catalogv1.Change{Kind: &catalogv1.Change_RestoreAccess{RestoreAccess: restore}}
		// The table keeps its author, so the change is proposed in that person's name and not in the caller's.
		err := s.Node.Change(ctx, before.GetChangedBy(), change)
		if errors.Is(err, catalog.ErrConflict) && wait.Sleep(ctx, reconciler.ChangedWait(s.Env, tries)) {
			continue
		}
		return err
	}
}

// withConfirmations returns a copy of an access table in which the documents of a request are marked as confirmed.
// recovery.Confirm sets no mark unless headquarters was restored.
func withConfirmations(table *catalogv1.Access, req *adminv1.ApplySettingsRequest) *catalogv1.Access {
	const wholeKind = "" // As the name of a setting, this confirms all settings of the kind.
	marked := proto.CloneOf(table)
	if req.GetAccess() != nil {
		recovery.Confirm(marked, recovery.Roles, wholeKind)
	}

	// To prune is to delete the documents that the request omits. So the request decides about those, too.
	prunesGroups := req.GetPruneAll() || (req.GetPrune() && len(req.GetGroups()) > 0)
	if prunesGroups {
		recovery.Confirm(marked, recovery.Groups, wholeKind)
	}
	for _, doc := range req.GetGroups() {
		recovery.Confirm(marked, recovery.Groups, doc.GetName())
	}
	return marked
}

// recordEvents records an event for each change of a draft that was committed.
func (s *SettingsHandlers) recordEvents(draft *catalog.SettingsDraft, actor string) {
	after := draft.Result()
	for _, change := range draft.Changes() {
		switch k := change.GetKind().(type) {
		case *catalogv1.Change_SetBudgets:
			s.Events.Normal("BudgetsSet", noRef, phrase.Count(len(after.Budgets()), "budget")+", by "+actor)
		case *catalogv1.Change_SetPolicies:
			s.Events.Normal("PoliciesSet", noRef, phrase.Count(len(after.Policies()), "policy", "policies")+", by "+actor)
		case *catalogv1.Change_SetPlan:
			what := k.SetPlan.GetName() + " stored"
			if len(k.SetPlan.GetFile()) == 0 {
				what = k.SetPlan.GetName() + " deleted"
			}
			s.Events.Normal("PlanSet", noRef, what+", by "+actor)
		case *catalogv1.Change_SetGroupConfigs:
			s.Events.Normal("GroupConfigsSet", noRef, fmt.Sprintf("%d, by %s", len(after.GroupConfigs().GetConfigs()), actor))
		case *catalogv1.Change_SetAccess:
			s.Events.Normal("AccessSet", noRef, phrase.Count(len(after.Access().GetBindings()), "binding")+" and "+
				phrase.Count(len(after.Access().GetGrants()), "grant")+", by "+actor)
			return // The roles come last, and get only one event even if they take two changes.
		}
	}
}
