// Package reporters serves the clients that authenticate with the token of a reporter. A reporter is a program
// that reports which images run at a cluster. Reporters connect to the same fabric address as agents do, but
// reach a separate gRPC server there, which only accepts reports.
package reporters

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/auth/reporter"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/transport/alpn"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// These limits bound the resources that reporters can use.
const (
	maxConns = 2 * running.MaxClusters
	// maxCallsPerConn allows one report, and one call that checks whether the member is ready.
	maxCallsPerConn = 2
	maxRequestBytes = running.MaxWorkloads << 10
	maxHeaderBytes  = 8 << 10
	maxConnAge      = time.Minute
)

// Server is the gRPC server for reporters. It receives its connections through the embedded Port, a listener
// for those connections to the fabric address that ask for the reporters' protocol in their TLS handshake
// (ALPN).
type Server struct {
	*alpn.Port
	catalog   func() *catalog.Snapshot
	tokenFile string
	server    *grpc.Server
}

// New returns a server that passes reports on to admin. It accepts the tokens that the catalog stores and, if
// tokenFile is not empty, the token in that file.
func New(
	admin adminv1.AdminServiceServer, catalog func() *catalog.Snapshot, tokenFile string, handshakeTimeout time.Duration,
) *Server {
	s := &Server{catalog: catalog, tokenFile: tokenFile}
	s.Port = alpn.NewPort(reporter.Protocol, reporter.ServerTLS(s.validTokens))

	s.server = grpc.NewServer(
		grpc.Creds(newSessionCredentials()),
		grpc.InTapHandle(s.admit),
		grpc.ConnectionTimeout(handshakeTimeout),
		grpc.MaxRecvMsgSize(maxRequestBytes),
		grpc.MaxConcurrentStreams(maxCallsPerConn),
		grpc.MaxHeaderListSize(maxHeaderBytes),
		grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionAge: maxConnAge, MaxConnectionAgeGrace: maxConnAge}),
		grpc.WaitForHandlers(true),
	)
	adminv1.RegisterAdminServiceServer(s.server, service{admin: admin})
	return s
}

// Run serves until ctx ends.
func (s *Server) Run(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() { _ = s.Close() })
	defer stop()
	defer s.server.Stop()

	err := s.server.Serve(s.Port)
	if ctx.Err() == nil {
		return err
	}
	return nil
}

// validTokens returns the tokens that are valid now. It reads the token file each time, so a file that was
// emptied or removed no longer contributes a token.
func (s *Server) validTokens() []*catalogv1.ReporterToken {
	stored := s.catalog().ReporterTokens()
	if s.tokenFile == "" {
		return stored
	}

	fileToken, err := reporter.ReadToken(s.tokenFile)
	if err != nil {
		return stored
	}
	// Stored converts the token to the form that the catalog stores. Its argument is the token's name.
	return append(slices.Clone(stored), fileToken.Stored("with reporter.tokenFile"))
}

// admit accepts or refuses a call before its request is read. It checks the token again, because the token may
// have been deleted since the handshake.
func (s *Server) admit(ctx context.Context, call *tap.Info) (context.Context, error) {
	token := reporter.Find(s.validTokens(), tlsStateOf(ctx))
	if token == nil {
		return ctx, status.Error(codes.Unauthenticated, reporter.ErrUnknownToken.Error())
	}

	switch call.FullMethodName {
	case adminv1.AdminService_ReportCluster_FullMethodName, adminv1.AdminService_Version_FullMethodName:
		// Drop the metadata, so that a reporter can't use the headers with which agents forward calls.
		ctx = metadata.NewIncomingContext(ctx, nil)
		return guard.WithPriorPermission(ctx, "reporter "+token.GetName()), nil
	}
	return ctx, status.Error(codes.PermissionDenied, "the token of a reporter can only report")
}

// service exposes the only two methods of the admin service that a reporter may call.
type service struct {
	adminv1.UnimplementedAdminServiceServer
	admin adminv1.AdminServiceServer
}

// ReportCluster implements adminv1.AdminServiceServer.
func (s service) ReportCluster(ctx context.Context, req *adminv1.ReportClusterRequest) (*adminv1.ReportClusterResponse, error) {
	return s.admin.ReportCluster(ctx, req)
}

// Version implements adminv1.AdminServiceServer. It returns only the fields that a reporter needs to choose a
// member.
func (s service) Version(ctx context.Context, req *adminv1.VersionRequest) (*adminv1.VersionResponse, error) {
	v, err := s.admin.Version(ctx, req)
	if err != nil {
		return nil, err
	}
	return &adminv1.VersionResponse{Site: v.GetSite(), Group: v.GetGroup(), Unavailable: v.GetUnavailable()}, nil
}
