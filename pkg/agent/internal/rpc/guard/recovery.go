package guard

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	joinv1 "github.com/fanout-io/fanout/proto/fanout/join/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Headquarters reports the state of a recovery of headquarters. *member.Member implements it.
type Headquarters interface {
	// Suspended reports whether this site belongs to a headquarters that must change nothing but its own
	// catalog, for example because it has lost its data or was replaced.
	Suspended() bool
	// AccessInDoubt reports whether headquarters may lack revocations and access rules that its groups have.
	AccessInDoubt() bool
	Catalog() *catalog.Snapshot
}

// recoveryMethods are the methods that a recovery needs, and that stay available during it. They give a site
// neither records nor content.
var recoveryMethods = map[string]bool{
	treev1.TreeService_Attach_FullMethodName:           true,
	treev1.TreeService_Identify_FullMethodName:         true,
	treev1.TreeService_Remind_FullMethodName:           true,
	treev1.TreeService_ReportDown_FullMethodName:       true,
	treev1.TreeService_Tunnel_FullMethodName:           true,
	joinv1.JoinService_Join_FullMethodName:             true,
	joinv1.JoinService_Renew_FullMethodName:            true,
	adminv1.AdminService_RestoreCatalog_FullMethodName: true,
	adminv1.AdminService_FinishRestore_FullMethodName:  true,
}

// checkRecovery limits the calls while headquarters is suspended, for example because it waits for its restore. Such
// a headquarters may lack revocations. It allows recoveryMethods and the methods for anybody. Otherwise it refuses:
//
//   - the agents of other groups;
//   - publishing, while it has no catalog;
//   - users who may have been revoked, unless they only view a headquarters that has no records yet.
func (g *Guard) checkRecovery(method string, rules access.Method, caller Caller) error {
	hq := g.Headquarters
	if rules.Anybody || recoveryMethods[method] {
		return nil
	}
	if hq == nil || !hq.Suspended() {
		return nil
	}

	if caller.isAgent() && caller.Agent.Group != g.Group {
		return status.Error(codes.Unavailable, "headquarters waits for its restore, or was replaced: run 'fanoutctl status' there")
	}

	snap := hq.Catalog()
	hasCatalog := snap.Founded()
	if rules.Verb == access.Publish && !hasCatalog {
		return status.Error(codes.FailedPrecondition, "headquarters has no catalog, and waits for its restore: see 'fanoutctl status'")
	}

	// The last rule is only for the users whose permissions this agent must check. It spares agents, the user
	// of this machine, and callers who were checked earlier.
	if caller.isAgent() || caller.Name == access.Local || caller.isTrusted {
		return nil
	}

	hasRecords := hasCatalog || snap.Restoring()
	if rules.Verb == access.View && !hasRecords {
		return nil
	}

	if !hq.AccessInDoubt() {
		return nil
	}
	return status.Error(codes.FailedPrecondition, "headquarters does not know yet which users were revoked: run this command on its "+
		"machine, or first restore it and run 'fanoutctl restore --finish'")
}
