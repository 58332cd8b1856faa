package main

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/auth/reporter"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/view"
)

// reportFlags are the flags of "report", which tells a site which images run at a cluster. A cluster is any
// place that runs images, such as a Kubernetes cluster or a machine with Podman.
//
// The command has two modes. By default it sends one report, with the images that the flags name (reportOnce).
// With --kubernetes it finds the images itself, and reports until it is stopped (reportKubernetes).
type reportFlags struct {
	cluster, tokenFile string
	ttl                time.Duration

	// These flags describe a single report.
	healthy, starting, failing []string
	reason                     string
	empty, retire              bool

	// These flags are for reporting continuously from a pod.
	kubernetes bool
	namespaces []string
	grace      time.Duration
}

func (a *app) reportCommand() *cobra.Command {
	var flags reportFlags
	cmd := &cobra.Command{
		Use:   "report",
		Short: "Tell a site which images run at a cluster",
		Long: `Tell your own site which images run at a cluster, and whether they are healthy. A cluster is any place that
runs images, such as a machine with Compose or Podman. Waves with "await: healthy" wait for these reports.

A report replaces the last one of its cluster, so name ALL images in one command. Repeat it before --ttl is over.
If an image is named twice, the worse state counts. One that could not be pulled needs no digest.

With --kubernetes, it runs in a pod, and reports the workloads of some namespaces until it is stopped. The Helm
chart starts that pod if you set reporter.namespaces.

It needs a token from "fanoutctl token create --reporter", the role operator, or the agent's socket.`,
		Example: `  fanoutctl report --healthy shop/web@$WEB --failing shop/db@$DB --reason 'exit code 1'
  fanoutctl report --server sz-a.example.com:7400 --token-file reporter.token --empty
  fanoutctl report --cluster till-3 --retire`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			// --namespace or --grace without --kubernetes is a usage error, which reportKubernetes returns.
			if flags.kubernetes || len(flags.namespaces) > 0 || flags.grace != 0 {
				return a.reportKubernetes(cmd, &flags)
			}
			return a.reportOnce(cmd.Context(), &flags)
		},
	}

	f := cmd.Flags()
	f.StringVar(&flags.cluster, "cluster", "", "name of the cluster, unique in its group (default: the host name)")
	f.StringVar(&flags.tokenFile, "token-file", "", "file with the token of a reporter, instead of a certificate")
	durationFlag(f, &flags.ttl, "ttl", "how long the report counts, up to 1h")
	f.Lookup("ttl").DefValue = "3m" // This is only for the help. The agent applies the default.

	f.StringArrayVar(&flags.healthy, "healthy", nil, "image that runs well, as `NAME@DIGEST`; can be repeated")
	f.StringArrayVar(&flags.starting, "starting", nil, "image that is not ready yet, as `NAME@DIGEST`; can be repeated")
	f.StringArrayVar(&flags.failing, "failing", nil, "image that crashes or can't be pulled, as `NAME@DIGEST`; can be repeated")
	f.StringVar(&flags.reason, "reason", "", "why the images are starting or failing")
	f.BoolVar(&flags.empty, "empty", false, "report that nothing runs at the cluster now")
	f.BoolVar(&flags.retire, "retire", false, "report that the cluster is gone, so that no wave waits for it")

	f.BoolVar(&flags.kubernetes, "kubernetes", false, "keep reporting what runs in the Kubernetes cluster of this pod")
	f.StringSliceVar(&flags.namespaces, "namespace", nil, "with --kubernetes: namespace whose workloads count; can be repeated")
	durationFlag(f, &flags.grace, "grace", "with --kubernetes: how long failures may continue before an image fails")
	f.Lookup("grace").DefValue = "1m" // This is only for the help. reportKubernetes applies the default.
	return cmd
}

// reportOnce sends the report that the flags describe.
func (a *app) reportOnce(ctx context.Context, flags *reportFlags) error {
	req, err := flags.request()
	if err != nil {
		return err
	}
	if req.Images, err = flags.images(); err != nil {
		return err
	}

	resp, err := a.sendReport(ctx, flags.tokenFile, req)
	if err != nil {
		return err
	}

	doc := sentReport{
		SchemaVersion: view.SchemaVersion,
		Group:         resp.GetGroup(),
		Cluster:       req.Cluster,
		Retired:       flags.retire,
		Healthy:       len(flags.healthy),
		Starting:      len(flags.starting),
		Failing:       len(flags.failing),
		Dropped:       resp.GetDropped(),
	}

	// A report replaces the previous one, but the user may think that reports add up. So warn of the images that
	// only the previous report had.
	if len(doc.Dropped) > 0 && len(req.Images) > 0 {
		a.printWarnings([]string{"the last report also had " + strings.Join(doc.Dropped, ", ") +
			". This one replaces it, so name all images of the cluster in one command."})
	}

	return a.print(doc)
}

// request checks the flags that all reports share, and returns a report that has no images yet.
func (r *reportFlags) request() (*adminv1.ReportClusterRequest, error) {
	req := &adminv1.ReportClusterRequest{Cluster: r.cluster, Retire: r.retire}
	if req.Cluster == "" {
		req.Cluster, _ = os.Hostname() // After an error the name is empty, which CheckCluster rejects.
	}
	if err := running.CheckCluster(req.Cluster); err != nil {
		return nil, wrongUsage(err.Error(), "Set the name with --cluster.")
	}

	if r.ttl < 0 || r.ttl > running.MaxTTL {
		return nil, wrongUsage(fmt.Sprintf("a report can't count for %v", r.ttl),
			"Set --ttl to an hour or less, and repeat the report.")
	}
	if r.ttl != 0 {
		req.Ttl = durationpb.New(r.ttl)
	}
	return req, nil
}

// images returns the images that the flags name. A report without images requires --empty or --retire, so that
// a script that has failed to list the images does not report that nothing runs.
func (r *reportFlags) images() (images []*adminv1.ReportedImage, _ error) {
	imageFlags := []struct {
		state, reason string
		refs          []string
	}{
		{state: running.Healthy, refs: r.healthy},
		{state: running.Starting, refs: r.starting, reason: r.reason},
		{state: running.Failing, refs: r.failing, reason: r.reason},
	}

	for _, flag := range imageFlags {
		for _, ref := range flag.refs {
			image, err := parseReportedImage(ref, flag.state, flag.reason)
			if err != nil {
				// Each flag has the name of its state.
				return nil, wrongUsage("--"+flag.state+": "+err.Error(), "Write NAME@DIGEST, and repeat the flag for each image.")
			}
			images = append(images, image)
		}
	}

	nothingRuns := r.empty || r.retire
	switch {
	case len(images) == 0 && !nothingRuns:
		return nil, wrongUsage("the report names no image",
			"Name all images with --healthy, --starting and --failing. If nothing runs here, use --empty or --retire.")
	case len(images) > 0 && nothingRuns:
		return nil, wrongUsage("--empty and --retire say that nothing runs, but the report names images", "Leave out one or the other.")
	}
	return images, nil
}

// parseReportedImage returns the entry of a report for ref, which is NAME or NAME@DIGEST.
func parseReportedImage(ref, state, reason string) (*adminv1.ReportedImage, error) {
	name, digest, _ := strings.Cut(ref, "@")
	if err := checkReportedName(name, digest); err != nil {
		return nil, err
	}

	image := &adminv1.ReportedImage{Name: name, Digest: digest, State: state, Reason: running.ShortText(reason)}
	// ReadImage is called only to validate the image.
	if _, err := running.ReadImage(image); err != nil {
		return nil, err
	}
	return image, nil
}

var (
	// imageIDPattern matches a digest, or the short or long ID of an image, without a name.
	imageIDPattern = regexp.MustCompile(`^(sha\d+:.*|[0-9a-f]{12}|[0-9a-f]{64})$`)
	// imageNamePattern matches the name of an image, with an optional host and tag.
	imageNamePattern = regexp.MustCompile(`^([\w.:\[\]-]+/)?[a-z0-9][a-z0-9._/-]*(:\w[\w.-]*)?$`)
)

// checkReportedName checks that the site can match a reported image to an image that it knows. Otherwise a
// failure of the image would go unnoticed.
//
// A list of several images is always rejected. With a digest, any other name is accepted, because the site
// matches by the digest. Without a digest, name must be a valid image name, and not an image ID.
func checkReportedName(name, digest string) error {
	switch {
	case strings.ContainsAny(name+digest, ",; \t\n"):
		return fmt.Errorf("%.80q names more than one image", name)
	case digest != "":
		return nil
	case imageIDPattern.MatchString(name):
		return fmt.Errorf("%.80q is a digest or an ID without a name", name)
	case !imageNamePattern.MatchString(name):
		return fmt.Errorf("%.80q is not a valid image name", name)
	}
	return nil
}

// sendReport sends a report over a new connection. It reads the token or the certificate again on every call,
// so a reporter can run for years while those files are replaced. If tokenFile is empty, it connects like any
// other command.
func (a *app) sendReport(
	ctx context.Context, tokenFile string, req *adminv1.ReportClusterRequest,
) (*adminv1.ReportClusterResponse, error) {
	c, err := a.connectReporter(tokenFile)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	ctx, cancel := a.withTimeout(ctx)
	defer cancel()
	resp, err := client.Call(ctx, c.ReportCluster, req)
	return resp, explainError(ctx, c, err)
}

// connectReporter returns a client that authenticates with the reporter token in tokenFile. If tokenFile is
// empty, it returns the usual client.
func (a *app) connectReporter(tokenFile string) (*client.Client, error) {
	if tokenFile == "" {
		return a.connect()
	}

	token, err := reporter.ReadToken(tokenFile)
	if err != nil {
		return nil, &advice.Error{
			What: "--token-file: " + err.Error(),
			Err:  err,
			Hint: "To get a token, run: fanoutctl token create --reporter NAME --group GROUP",
		}
	}

	target, err := a.resolveTarget()
	if err != nil {
		return nil, err
	}
	if target.isSocket() {
		return nil, wrongUsage("--token-file needs the address of an agent",
			"Set --server HOST:PORT. The agent's socket needs no token.")
	}

	cfg := a.clientConfig(target)
	cfg.Reporter = token
	cfg.Note = nil // Otherwise a note about a member that is down would be printed with every report.
	return client.New(cfg)
}

// sentReport is the output of "report".
type sentReport struct {
	SchemaVersion int    `json:"schemaVersion"`
	Group         string `json:"group"`
	Cluster       string `json:"cluster"`
	Healthy       int    `json:"healthy"`
	Starting      int    `json:"starting"`
	Failing       int    `json:"failing"`
	// Dropped has the images that the cluster's previous report had, and this one does not.
	Dropped []string `json:"dropped,omitempty"`
	Retired bool     `json:"retired,omitempty"`
}

// Text returns the result in one line.
func (d sentReport) Text(view.Style) string {
	cluster := "cluster " + d.Cluster + " of " + screen.Clean(d.Group)
	if d.Retired {
		return cluster + " is retired\n"
	}
	return fmt.Sprintf("%s: %d healthy, %d starting, %d failing\n", cluster, d.Healthy, d.Starting, d.Failing)
}
