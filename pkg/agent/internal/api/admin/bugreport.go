package admin

import (
	"context"
	"encoding/json"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/observe/bugreport"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/view"
)

// reportChunkSize is the number of bytes of a bug report in one message. It is small, so that the caller sees
// progress on a slow link.
const reportChunkSize = 16 << 10

// BugReportHandlers collect the diagnostic data of a site for a bug report.
type BugReportHandlers struct {
	*Base
	Sites   *SiteHandlers
	Log     *bugreport.Log
	Metrics prometheus.Gatherer

	// ActiveConfig returns the configuration, including the changes that were reloaded since the start.
	ActiveConfig func() *config.Config
	// ProfileCPU adds a CPU profile to each report.
	ProfileCPU bool
}

// BugReport streams an archive with the diagnostic data of a site. A request for a site of this group works
// even while the group has no leader. A request for a site below is routed through the leader.
func (s *BugReportHandlers) BugReport(
	req *adminv1.BugReportRequest, stream grpc.ServerStreamingServer[adminv1.BugReportResponse],
) error {
	ctx := stream.Context()
	site := req.GetSite()
	actor, err := s.actor(ctx)
	if err != nil {
		return err
	}
	if s.isOwnSite(site) {
		return s.sendOwnReport(ctx, req, actor, stream.Send)
	}

	if s.inOwnGroup(site) {
		err = s.relayReport(ctx, req, actor, stream.Send)
	} else {
		// The leader runs the function. Any other member forwards the call to the leader.
		err = route.StreamAtLeader(s.Router, actor, route.Ask, req, stream, adminv1.AdminServiceClient.BugReport,
			func() error { return s.relayReport(ctx, req, actor, stream.Send) })
	}

	// If the call did not get through to the site, say where it got stuck. The error for a group without a leader
	// already says that.
	if isUnanswered(err) && !route.IsNoLeader(err) {
		why, fix := s.whyUnanswered(site, err)
		return status.Errorf(codes.FailedPrecondition, "%s can't be asked: %s; %s", site, why, fix)
	}
	return err
}

// relayReport asks the site that the request names for its archive, and passes each chunk to send.
func (s *BugReportHandlers) relayReport(
	ctx context.Context, req *adminv1.BugReportRequest, actor string, send func(*adminv1.BugReportResponse) error,
) error {
	site := req.GetSite()
	if !s.Router.KnowsSite(site) {
		return s.Overview.UnknownSite(s.Node.Health(), site, "bug-report")
	}
	chunks, err := s.Router.Site(ctx, site).BugReport(peers.OnBehalf(ctx, actor), req)
	return route.Relay(chunks, err, send)
}

// sendOwnReport builds the archive for this site, and sends it in chunks.
func (s *BugReportHandlers) sendOwnReport(
	ctx context.Context, req *adminv1.BugReportRequest, actor string, send func(*adminv1.BugReportResponse) error,
) error {
	s.Logger.Info("making a bug report", "actor", actor)
	site := s.Config.Site
	redactor := bugreport.NewRedactor(s.Config, s.Env)
	archive, err := bugreport.Archive(ctx, "fanout-"+site, s.Env.Now(), redactor, s.reportSources(req, actor))
	if err != nil {
		return err
	}

	for part := range slices.Chunk(archive, reportChunkSize) {
		if err := send(&adminv1.BugReportResponse{Site: site, Data: part}); err != nil {
			return err
		}
	}
	return nil
}

// reportSources lists the files of a report, the most important ones first.
func (s *BugReportHandlers) reportSources(req *adminv1.BugReportRequest, actor string) []bugreport.Source {
	sources := []bugreport.Source{
		bugreport.Text("versions.txt", func() string { return s.versionsText(req.GetClientVersion()) }),
		bugreport.Config(s.ActiveConfig()),
		bugreport.Message("checks.json", func(ctx context.Context) proto.Message { return s.doctorChecks(ctx, actor) }),
		bugreport.Message("health.json", func(context.Context) proto.Message { return s.healthWithoutChecksums() }),
		bugreport.JSON("problems.json", func(context.Context) ([]byte, error) { return json.Marshal(s.problems()) }),
		s.Log.Warnings(),
		s.Log.All(),
		bugreport.Goroutines(),
		bugreport.Message("tree.json", func(context.Context) proto.Message { return s.Overview.Tree(s.Config.Group) }),
		bugreport.Metrics(s.Metrics),
		bugreport.HeapProfile(),
	}

	if s.ProfileCPU {
		sources = append(sources, bugreport.CPUProfile())
	}
	return sources
}

// doctorChecks runs the checks of "fanoutctl doctor" for this site. It omits the rest of the doctor's response,
// which contains checksums against which somebody could test guessed secrets.
func (s *BugReportHandlers) doctorChecks(ctx context.Context, actor string) proto.Message {
	ctx, cancel := context.WithTimeout(ctx, diagnose.MemberTimeout)
	defer cancel()
	resp := s.Sites.examineMember(ctx, s.Config.Site, examination{actor: actor})
	return &adminv1.DoctorResponse{Checks: resp.GetChecks()}
}

// healthWithoutChecksums returns what this site reports about itself. It omits the checksums, against which
// somebody could test guessed secrets.
func (s *BugReportHandlers) healthWithoutChecksums() proto.Message {
	health := proto.CloneOf(s.Node.SiteHealth(s.Config.Site))
	clear(health.GetSafekeeping().GetChecksums())
	return health
}

// versionsText returns the content of versions.txt. client is the version of the caller's fanoutctl.
func (s *BugReportHandlers) versionsText(client string) string {
	var out strings.Builder
	fmt.Fprintf(&out, "site: %s\ngroup: %s\n", s.Config.Site, s.Config.Group)
	fmt.Fprintf(&out, "fanoutd: %s\nfanoutctl: %.100s\n", s.Sites.AgentVersion, client)
	fmt.Fprintf(&out, "go: %s %s/%s\nprocessors: %d\n", runtime.Version(), runtime.GOOS, runtime.GOARCH, runtime.NumCPU())
	fmt.Fprintf(&out, "time of the agent: %s\n", s.Env.Now().UTC().Format(time.RFC3339))
	fmt.Fprintf(&out, "time of the machine: %s\n", s.Env.Machine().Format(time.RFC3339))
	return out.String()
}

// problems returns the list of problems that "fanoutctl status" would print.
func (s *BugReportHandlers) problems() []view.Problem {
	facts := s.Overview.Facts(s.Overview.Tree(""))

	var conflicts view.Conflicts
	var deletions view.Deletions
	for _, ref := range facts.Conflicts {
		conflicts.Conflicts = append(conflicts.Conflicts, view.Conflict{Ref: ref.Name, NotedAt: ref.Since})
	}
	for _, ref := range facts.HeldDeletions {
		deletions.Deletions = append(deletions.Deletions, view.Deletion{Ref: ref.Name, NotedAt: ref.Since, State: "held"})
	}

	rollouts := view.RolloutsOf(&adminv1.RolloutsResponse{Rollouts: s.Node.Catalog().Rollouts()})
	return view.ProblemsOf(view.TreeOf(facts.Tree), rollouts, conflicts, deletions)
}
