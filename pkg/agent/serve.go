package agent

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	joinv1 "github.com/fanout-io/fanout/proto/fanout/join/v1"
	seedv1 "github.com/fanout-io/fanout/proto/fanout/seed/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/transport/alpn"
	"github.com/fanout-io/fanout/internal/transport/halfopen"
	"github.com/fanout-io/fanout/internal/transport/liveness"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/reporters"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/issuer"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/setup"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/transfer"
	"github.com/fanout-io/fanout/pkg/tree"
)

const (
	// stopTimeout is how long clients may take to finish when the agent stops.
	stopTimeout = 3 * time.Second
	// handshakeTimeout is the default for how long a client other than an agent may take to identify itself.
	handshakeTimeout = 10 * time.Second
	// maxHandshakes is the maximum number of connected clients that have not identified themselves yet.
	maxHandshakes = 256
)

// handshakeTimeout returns how long a client other than an agent may take to identify itself.
func (a *Agent) handshakeTimeout() time.Duration {
	return cmp.Or(a.opts.Timeouts.Call, handshakeTimeout)
}

// listeners are the open listeners of an agent.
type listeners struct {
	fabric net.Listener // gRPC for other agents and for remote users
	socket net.Listener // gRPC for users on this machine
	http   net.Listener // the web page, health checks, metrics and webhooks
}

// listen opens all listeners before anything is served, so that a wrong address stops the start.
func (a *Agent) listen() (listeners, error) {
	var opened listeners
	var err error
	if opened.fabric, err = a.env.Listen("tcp", a.Config.Fabric.Listen); err != nil {
		return opened, fmt.Errorf("fabric.listen: %w", err)
	}
	if opened.http, err = a.env.Listen("tcp", a.Config.HTTP.Listen); err != nil {
		return opened, errors.Join(fmt.Errorf("http.listen: %w", err), opened.fabric.Close())
	}
	if opened.socket, err = listenSocket(a.env, a.Config.Fabric); err != nil {
		return opened, errors.Join(fmt.Errorf("fabric.socket: %w", err), opened.fabric.Close(), opened.http.Close())
	}
	return opened, nil
}

// listenSocket opens the Unix socket, which only the agent's user and the members of fabric.socketGroup can
// use. It replaces a socket that a killed agent has left behind. That is safe, because this agent has locked
// the data directory, so no other agent can be serving the socket.
func listenSocket(e *env.Env, fabric config.Fabric) (net.Listener, error) {
	path := fabric.Socket
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return nil, err
	}
	if fi, err := os.Lstat(path); err == nil && fi.Mode()&os.ModeSocket != 0 {
		if err := os.Remove(path); err != nil {
			return nil, err
		}
	}

	listener, err := e.Listen("unix", path)
	if err != nil {
		return nil, err
	}

	// A listener of a simulated network has no file to protect.
	if _, isFile := listener.(*net.UnixListener); !isFile {
		return listener, nil
	}
	if err := setup.ProtectSocket(fabric); err != nil {
		return nil, errors.Join(err, listener.Close())
	}
	return listener, nil
}

// routes returns the handlers of the HTTP server, keyed by their http.ServeMux patterns.
func (a *Agent) routes() map[string]http.Handler {
	routes := map[string]http.Handler{
		"GET /healthz": http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, "ok\n")
		}),
		"GET /readyz":              a.embedded.withReadiness(http.HandlerFunc(a.handleReadyz)),
		"GET /metrics":             promhttp.HandlerFor(a.Metrics, promhttp.HandlerOpts{}),
		"POST /hooks/harbor":       a.webhookHandler(registry.ParseHarbor),
		"POST /hooks/distribution": a.webhookHandler(registry.ParseDistribution),
		"GET /":                    a.page,
	}

	// a.readers handles the login of people who read the web page. It is nil if the page has no login.
	if a.readers != nil {
		routes["POST /api/"] = a.page
		maps.Copy(routes, a.readers.Routes())
	}
	return routes
}

// serve starts all servers as goroutines of group. They stop when ctx ends.
func (a *Agent) serve(ctx context.Context, group *errgroup.Group, opened listeners) {
	fabricOpts := append(transfer.ServerOptions(), grpc.MaxRecvMsgSize(tree.MaxMessage))
	if hasTLS := a.Identity != nil; hasTLS {
		// The credentials pass each connection that asks for another protocol on to that protocol's server.
		otherPorts := a.serveOtherProtocols(ctx, group)
		creds := alpn.Credentials(a.Identity.ServerTLS(), otherPorts...)
		creds = a.Identity.Watched(creds, nil /* allow */)
		fabricOpts = append(fabricOpts, grpc.Creds(halfopen.Credentials(creds, maxHandshakes)))
	}

	a.serveGRPC(ctx, group, liveness.Listener(opened.fabric), fabricOpts, guard.Fabric)
	a.serveGRPC(ctx, group, setup.SocketUsers{Listener: opened.socket}, transfer.ServerOptions(), guard.Socket)
	a.serveHTTP(ctx, group, opened.http)
}

// serveOtherProtocols starts the further servers that share the fabric address if it uses TLS. They are for
// sites that join, for the reporters of clusters, and for people who log in.
//
// A client chooses its server by the protocol that it offers in the TLS handshake (ALPN). Each returned
// alpn.Port is the listener for one protocol, and not a TCP port.
func (a *Agent) serveOtherProtocols(ctx context.Context, group *errgroup.Group) []*alpn.Port {
	joinServer := issuer.NewOpen(a.Identity, a.issuer, a.handshakeTimeout())
	group.Go(func() error { return joinServer.Run(ctx) })

	tokenFile := a.Config.Reporter.TokenFile
	reporterServer := reporters.New(a.listenerAdmin, a.member.Catalog, tokenFile, a.handshakeTimeout())
	group.Go(func() error { return reporterServer.Run(ctx) })

	ports := []*alpn.Port{joinServer.Port, reporterServer.Port}
	if a.Login != nil {
		loginPort := alpn.NewPort(login.Protocol, a.Identity.LoginServerTLS())
		loginOpts := append(transfer.ServerOptions(), a.loginOptions()...)
		a.serveGRPC(ctx, group, loginPort, loginOpts, guard.Login)
		ports = append(ports, loginPort)
	}
	return ports
}

// serveHTTP starts the HTTP server and the web page as goroutines of group. They stop when ctx ends.
func (a *Agent) serveHTTP(ctx context.Context, group *errgroup.Group, listener net.Listener) {
	mux := http.NewServeMux()
	for pattern, handler := range a.routes() {
		mux.Handle(pattern, handler)
	}
	group.Go(func() error { return a.page.Run(ctx) })

	server := &http.Server{
		Handler:           guard.OnlyHosts(a.Config.HTTP, guard.OnlyLocalPage(a.Config, mux)),
		ReadHeaderTimeout: a.handshakeTimeout(),
		ReadTimeout:       time.Minute,
		IdleTimeout:       2 * time.Minute,
		MaxHeaderBytes:    64 << 10,
		ErrorLog:          slog.NewLogLogger(a.Logger.Handler(), slog.LevelDebug),
	}
	halfopen.CloseUnused(server)

	group.Go(func() error {
		var err error
		if a.httpCert.Load() != nil {
			server.TLSConfig = &tls.Config{
				MinVersion:     tls.VersionTLS12,
				GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return a.httpCert.Load(), nil },
			}
			err = server.ServeTLS(listener, "", "") // no files, since TLSConfig has the certificate
		} else {
			err = server.Serve(listener)
		}
		if errors.Is(err, http.ErrServerClosed) {
			return nil
		}
		return err
	})

	group.Go(func() error {
		<-ctx.Done()
		stopCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
		defer cancel()
		if err := server.Shutdown(stopCtx); err != nil {
			return server.Close()
		}
		return nil
	})
}

// serveGRPC starts a gRPC server on listener, and stops it when ctx ends. entryPoint tells the access checks
// how its calls arrive. The server on the fabric address offers all services. The other servers offer only the
// services for people.
func (a *Agent) serveGRPC(
	ctx context.Context, group *errgroup.Group, listener net.Listener, opts []grpc.ServerOption, entryPoint guard.EntryPoint,
) {
	isFabric := entryPoint == guard.Fabric
	opts = append(opts, a.newGuard(entryPoint).Options()...)
	if isFabric {
		opts = append(opts, grpc.StatsHandler(a.Counts.Links.Through(a.Config.Group, nil /* linkKind */)))
		// Agents get their own timeout for the handshake, because their links may have long queues.
		opts = append(opts, grpc.ConnectionTimeout(cmp.Or(a.opts.Timeouts.Call, liveness.Timeout)))
	} else {
		opts = append(opts, grpc.ConnectionTimeout(a.handshakeTimeout()))
	}

	server := grpc.NewServer(opts...)
	adminv1.RegisterAdminServiceServer(server, a.listenerAdmin)
	seedv1.RegisterSeedServiceServer(server, a.seed)
	healthv1.RegisterHealthServer(server, newHealthService(ctx, func() bool { return isReady(a.readinessChecks()) }))
	if isFabric {
		transferv1.RegisterTransferServiceServer(server, a.transfer)
		joinv1.RegisterJoinServiceServer(server, a.issuer)
		a.Node.Register(server)
	}

	group.Go(func() error { return server.Serve(listener) })
	group.Go(func() error {
		<-ctx.Done()
		stopGRPC(server)
		return nil
	})
}

// stopGRPC stops a server gracefully. It cancels the calls that have not finished within stopTimeout.
func stopGRPC(server *grpc.Server) {
	stopped := make(chan struct{})
	go func() {
		server.GracefulStop()
		close(stopped)
	}()

	timer := time.NewTimer(stopTimeout)
	defer timer.Stop()
	select {
	case <-stopped:
	case <-timer.C:
		server.Stop()
		<-stopped
	}
}
