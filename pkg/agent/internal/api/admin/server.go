// Package admin implements the service that fanoutctl, the web page and other agents call. There is one file for each
// command or group of commands. Calls that only the root of the group can answer are forwarded by forward.go.
package admin

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/calls"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/issuer"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/link/budgets"
	"github.com/fanout-io/fanout/pkg/agent/internal/link/traffic"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/audit"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/retention/expiry"
	"github.com/fanout-io/fanout/pkg/agent/internal/retention/pins"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout/promotion"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Parts are the parts of the agent that commands work with.
type Parts struct {
	Version  string // of the software
	Config   *config.Config
	Env      *env.Env
	Identity *identity.Source // nil without TLS
	Node     *member.Member

	Registry *local.Registry // nil at a witness
	Desired  *desired.View
	Content  *source.Local
	Sites    *source.Sites

	Router *route.Router
	// Calls reads the log of calls.
	Calls func(since time.Time, keep func(calls.Call) bool) ([]calls.Call, error)
	// Policies returns the policies with their faults.
	Policies func() *faults.Policies
	// CatalogName translates the name of a repository in the registry.
	CatalogName func(name string) (repo string, known bool)
	// Stored returns what this site has stored about a ref.
	Stored func(catalog.Ref) (refs.Stored, error)
	// Reserve keeps the workers away from a ref until release is called.
	Reserve func(context.Context, catalog.Ref) (release func(), err error)

	Auditor   *audit.Auditor
	Budgets   *budgets.Commands
	Doctor    *diagnose.Doctor
	Why       *diagnose.Why
	Expiry    *expiry.Collector
	History   *history.History
	Issuer    *issuer.Issuer
	Links     *traffic.Site
	Overview  *overview.Overview
	Pins      *pins.Pinner
	Publisher *publish.Publisher

	Explainer *causes.Explainer
	Events    *telemetry.Events
	Tracer    telemetry.Tracer
	Logger    *slog.Logger

	Releases promotion.Turns
}

// Server implements adminv1.AdminServiceServer.
type Server struct {
	adminv1.UnimplementedAdminServiceServer
	Parts  *Parts
	Local  bool // it serves this agent itself, without a guard
	Tunnel bool // it serves the groups above
}

// actor returns the name of the caller, whom the guard has admitted.
func (s *Server) actor(ctx context.Context) (string, error) {
	if c, ok := guard.From(ctx); ok {
		return c.Name, nil
	}
	if s.Local || s.Parts.Identity == nil {
		return access.Local, nil
	}
	return "", status.Error(codes.Unauthenticated, "the client showed no certificate with an identity")
}

// headquarters refuses what can be done at headquarters only.
func (s *Server) headquarters(what string) error {
	if s.Parts.Config.Headquarters() {
		return nil
	}
	return status.Errorf(codes.FailedPrecondition, "group %s is not headquarters; %s at an agent of %s",
		s.Parts.Config.Group, what, grouppath.Headquarters(s.Parts.Config.Group))
}

// isOwn reports whether a request is about this site: by name, or because it names none.
func (s *Server) isOwn(site string) bool { return site == "" || site == s.Parts.Config.Site }

// keepsChanging is the answer if a ref changed during each of many attempts.
func keepsChanging(ref catalog.Ref) error {
	return status.Errorf(codes.Aborted, "%s keeps changing; try again", ref)
}

// Version implements adminv1.AdminServiceServer.
func (s *Server) Version(context.Context, *adminv1.VersionRequest) (*adminv1.VersionResponse, error) {
	return &adminv1.VersionResponse{Version: s.Parts.Version, Site: s.Parts.Config.Site,
		Group: s.Parts.Config.Group, Now: timestamppb.Now(), FabricAddress: s.Parts.Config.Fabric.Advertise}, nil
}

// isAgent reports whether an actor is an agent, which may not ask for everything that a user may.
func isAgent(actor string) bool { return strings.HasPrefix(actor, "site ") }

// otherMembers returns the members of the group that are connected, without this one.
func (s *Server) otherMembers() []tree.Peer {
	return slices.DeleteFunc(slices.Clone(s.Parts.Node.Roster().Members),
		func(m tree.Peer) bool { return m.Site == s.Parts.Config.Site })
}
