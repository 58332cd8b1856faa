// Package stopgap stands in for an agent that can't start because it can't use its disk or its data. Server
// explains the reason to people on the agent's machine, and Reporter reports it to other agents.
package stopgap

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/files/boltfile"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Explain converts the error that keeps the agent from starting into a condition: a message with a summary of
// what is wrong, the text of the error, and the fix that a person should apply (in the field Mend).
func Explain(cfg *config.Config, err error) *treev1.Trouble {
	var condition *treev1.Trouble
	blocked, isBlocked := errors.AsType[*upgrade.BlockedError](err)
	switch {
	case isBlocked:
		condition = causes.FinalVersionBlocked(cfg.Site, blocked)
	case errors.Is(err, boltfile.ErrNewer):
		condition = causes.NewerData(cfg.Site)
	case errors.Is(err, tree.ErrDiverged):
		condition = causes.StateDiffers(cfg.Site)
	case errors.Is(err, tree.ErrLogNeeded), errors.Is(err, tree.ErrBroken):
		condition = causes.RaftLogDamaged(cfg.Site)
	default:
		// The general table of causes covers all other errors. It needs no state of the agent.
		explainer := &causes.Explainer{Config: cfg, Names: &naming.Names{}, Missing: causes.NewMissing()}
		return explainer.ExplainWithError(err)
	}

	condition.Error = wording.Error(err)
	return condition
}

// readTimeout bounds the time for reading an HTTP request.
const readTimeout = 10 * time.Second

// Server answers HTTP requests and gRPC calls in place of the agent. It refuses every gRPC call except Doctor.
type Server struct {
	adminv1.UnimplementedAdminServiceServer
	Config *config.Config
	// Condition returns the condition that keeps the agent from starting.
	Condition func() *treev1.Trouble
}

// reason returns the summary, the error and the fix of the condition as one text.
func (s *Server) reason() string {
	condition := s.Condition()
	return fmt.Sprintf("%s (%s); %s", condition.GetSummary(), condition.GetError(), condition.GetMend())
}

// Start serves HTTP on the listener web and gRPC on the listener socket, until stop is called. handler answers
// the HTTP requests, and should pass those that it does not handle to s. socket may be nil, because no socket
// can be created on a disk that can't be written.
func (s *Server) Start(web, socket net.Listener, handler http.Handler) (stop func()) {
	var serving sync.WaitGroup

	httpServer := &http.Server{
		Handler:     guard.OnlyHosts(s.Config.HTTP, guard.OnlyLocalPage(s.Config, handler)),
		ReadTimeout: readTimeout,
		ErrorLog:    slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug),
	}
	serving.Go(func() { _ = httpServer.Serve(web) })

	grpcServer := s.newGRPCServer()
	if socket != nil {
		serving.Go(func() { _ = grpcServer.Serve(socket) })
	}

	return func() {
		_ = httpServer.Close()
		grpcServer.Stop()
		serving.Wait()
	}
}

// newGRPCServer returns a server that answers Doctor, which is a streaming call, and refuses all other calls.
func (s *Server) newGRPCServer() *grpc.Server {
	refuseUnknown := func(any, grpc.ServerStream) error { return s.refusal() }
	refuseUnary := func(context.Context, any, *grpc.UnaryServerInfo, grpc.UnaryHandler) (any, error) {
		return nil, s.refusal()
	}
	allowOnlyDoctor := func(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
		if info.FullMethod != adminv1.AdminService_Doctor_FullMethodName {
			return s.refusal()
		}
		return next(srv, ss)
	}

	server := grpc.NewServer(
		grpc.UnknownServiceHandler(refuseUnknown),
		grpc.UnaryInterceptor(refuseUnary),
		grpc.StreamInterceptor(allowOnlyDoctor))
	adminv1.RegisterAdminServiceServer(server, s)
	return server
}

// refusal returns the error with which gRPC calls are refused.
func (s *Server) refusal() error {
	code := codes.Unavailable
	switch causes.Exact(s.Condition()) {
	case cause.LogDamaged, cause.NewerData, cause.StateDiffers: // A retry can't fix these.
		code = codes.FailedPrecondition
	}
	return status.Errorf(code, "the agent of %s can't start: %s", s.Config.Site, s.reason())
}

// ServeHTTP implements http.Handler. /healthz succeeds, because a restart would not help. All other requests,
// including /readyz, fail with the reason why the agent can't start.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch {
	case r.URL.Path == "/healthz":
		_, _ = io.WriteString(w, "ok\n")
	case r.URL.Path == "/readyz" && r.URL.Query().Has("verbose"):
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusServiceUnavailable)
		_ = json.NewEncoder(w).Encode(map[string]string{"disk": s.reason()})
	default:
		http.Error(w, "the agent can't start: "+s.Condition().GetSummary(), http.StatusServiceUnavailable)
	}
}

// Doctor implements adminv1.AdminServiceServer. It sends one failed check that describes the condition.
func (s *Server) Doctor(_ *adminv1.DoctorRequest, stream grpc.ServerStreamingServer[adminv1.DoctorResponse]) error {
	condition := s.Condition()
	detail := fmt.Sprintf("the agent can't start: %s (%s)", condition.GetSummary(), condition.GetError())
	check := diagnose.Fail("disk", detail, condition.GetMend())
	return stream.Send(&adminv1.DoctorResponse{
		Site:   s.Config.Site,
		Group:  s.Config.Group,
		Checks: []*adminv1.Check{check.Message()},
	})
}
