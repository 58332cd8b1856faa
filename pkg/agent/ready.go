package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/identity"
)

// healthService implements gRPC's health service. It has two service names:
//
//   - "" is the overall status, which is the same as the result of /readyz. It is computed only while a client
//     asks for it or watches it.
//   - "live" is serving until the agent stops.
type healthService struct {
	*health.Server
	ready func() bool
}

// newHealthService returns a health service that gets its overall status from ready. Once ctx has ended, it
// reports that it is not serving.
func newHealthService(ctx context.Context, ready func() bool) healthService {
	s := healthService{health.NewServer(), ready}
	s.SetServingStatus("live", healthv1.HealthCheckResponse_SERVING)
	context.AfterFunc(ctx, s.Shutdown)
	return s
}

// update computes the overall status again.
func (s healthService) update() {
	status := healthv1.HealthCheckResponse_SERVING
	if !s.ready() {
		status = healthv1.HealthCheckResponse_NOT_SERVING
	}
	s.SetServingStatus("", status)
}

// Check implements healthv1.HealthServer.
func (s healthService) Check(ctx context.Context, req *healthv1.HealthCheckRequest) (*healthv1.HealthCheckResponse, error) {
	if req.GetService() == "" {
		s.update()
	}
	return s.Server.Check(ctx, req)
}

// List implements healthv1.HealthServer.
func (s healthService) List(ctx context.Context, req *healthv1.HealthListRequest) (*healthv1.HealthListResponse, error) {
	s.update()
	return s.Server.List(ctx, req)
}

// Watch implements healthv1.HealthServer.
func (s healthService) Watch(req *healthv1.HealthCheckRequest, stream healthv1.Health_WatchServer) error {
	if req.GetService() == "" {
		s.update()
		go func() {
			for wait.Sleep(stream.Context(), time.Second) {
				s.update()
			}
		}()
	}
	return s.Server.Watch(req, stream)
}

// Alive checks that the running agent works, by calling it through its socket. If a part of the agent hangs,
// Alive returns an error or does not return. An agent that only waits for something counts as alive, because a
// restart would not help.
func (a *Agent) Alive(ctx context.Context) error {
	// The result is ignored. The call takes the locks of all parts, so it blocks if one of them hangs.
	a.readinessChecks()

	dialSocket := func(ctx context.Context, _ string) (net.Conn, error) {
		return a.env.Dial(ctx, "unix", a.Config.Fabric.Socket)
	}
	conn, err := grpc.NewClient("passthrough:///socket",
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(dialSocket),
	)
	if err != nil {
		return err
	}
	defer conn.Close()

	_, err = healthv1.NewHealthClient(conn).Check(ctx, &healthv1.HealthCheckRequest{Service: "live"})
	return err
}

// isReady reports whether all results of readinessChecks are "ok".
func isReady(checks map[string]string) bool {
	for _, why := range checks {
		if why != "ok" {
			return false
		}
	}
	return true
}

// readinessChecks checks everything that the agent needs in order to work. The result maps the name of each
// check to "ok", or to the reason why the check has failed.
func (a *Agent) readinessChecks() map[string]string {
	registryState := a.Checks.State()
	hasLeader := a.Node.Roster().Root != "" // Root is the leader of the group
	whyNoLeader := a.Node.Waiting()

	checks := map[string]string{}
	if a.Identity != nil {
		checks["certificate"] = cmp.Or(certificateProblem(a.env, a.Identity), "ok")
	}
	checks["raft"] = a.raftReadiness(hasLeader, whyNoLeader)

	// A suspended headquarters must be reachable for its restore, so it needs neither a catalog nor a sweep.
	suspended := a.member.Suspended()
	checks["catalog"] = a.catalogReadiness(suspended)
	if a.Registry == nil {
		return checks
	}

	checks["registry"] = "ok"
	if registryState.Err != nil {
		checks["registry"] = a.explainer.Summarize(registryState.Err)
	}

	checks["sweep"] = "ok"
	if !registryState.Swept() && !suspended {
		checks["sweep"] = a.whyNotSwept(registryState.SweepErr)
	}
	return checks
}

// whyNotSwept explains that the registry has not been swept yet, which means compared with the catalog as a
// whole. sweepErr may be nil.
func (a *Agent) whyNotSwept(sweepErr error) string {
	reason := "the first sweep of the registry is not complete"
	if sweepErr != nil {
		reason += ": " + a.explainer.Summarize(sweepErr)
	}
	return reason
}

// raftReadiness returns "ok", or why this member can't take part in its group. whyNoLeader may be empty.
func (a *Agent) raftReadiness(hasLeader bool, whyNoLeader string) string {
	isRemoved := a.Node.Removed()
	if err := a.Node.DiskTrouble(); err != nil {
		return "the raft log can't be written: " + a.explainer.Summarize(err)
	}
	if isRemoved {
		return a.member.RemovedReason()
	}
	if hasLeader {
		return "ok"
	}

	// In this text, "root" means the leader of the group.
	reason := "the group has no root now"
	if whyNoLeader != "" {
		reason += ": " + wording.OneLine(whyNoLeader)
	}
	return reason
}

// catalogReadiness returns "ok", or why the catalog can't be used.
func (a *Agent) catalogReadiness(suspended bool) string {
	// A catalog has no epoch until it was founded or received.
	hasCatalog := a.Node.Catalog().Position().GetEpoch() != ""
	awaitsCatalog := !hasCatalog && !suspended
	// The replay of the raft log counts as done only once the site has also reported its health.
	awaitsReplay := !awaitsCatalog && !a.hasReported()

	switch {
	case recovery.IsReplaced(a.Node.Catalog().Recovery()):
		return "another headquarters has replaced this one"
	case awaitsCatalog:
		return "no catalog was received yet"
	case awaitsReplay:
		return "the log of the group is not replayed yet"
	}
	return "ok"
}

// certificateProblem returns why this site's certificate is not valid now. It returns "" if the certificate is
// valid or the site has none.
func certificateProblem(e *env.Env, id *identity.Source) string {
	if id == nil {
		return ""
	}
	if end := id.NotAfter(); !e.Now().Before(end) {
		return wording.CertificateEnded(end)
	}
	return diagnose.ClockBehind(e, id)
}

// hasReported reports whether this site has sent a health report since it replayed its catalog. Until then,
// commands have no information about the site. Once the answer is true, it is cached in a.firstReportDone.
func (a *Agent) hasReported() bool {
	if a.firstReportDone.Load() {
		return true
	}

	if a.health.Started() {
		report := a.Node.SiteHealth(a.Config.Site)
		isKnown := states.OfSite(report) != states.SiteUnknown
		a.firstReportDone.Store(isKnown && !report.GetStarting())
	}
	return a.firstReportDone.Load()
}

// handleReadyz answers /readyz, which reports whether the agent can work. With ?verbose, the response contains
// the result of each check. With ?for=balancer, handleBalancerCheck answers instead.
func (a *Agent) handleReadyz(w http.ResponseWriter, r *http.Request) {
	if r.URL.Query().Get("for") == "balancer" {
		a.handleBalancerCheck(w, r)
		return
	}

	checks := a.readinessChecks()
	status := http.StatusOK
	if !isReady(checks) {
		status = http.StatusServiceUnavailable
	}

	if _, verbose := r.URL.Query()["verbose"]; verbose {
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(status)
		_ = json.NewEncoder(w).Encode(checks)
		return
	}

	w.WriteHeader(status)
	_, _ = io.WriteString(w, http.StatusText(status)+"\n")
}
