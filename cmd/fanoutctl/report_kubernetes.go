package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/spf13/cobra"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/kubereport"
	"github.com/fanout-io/fanout/internal/text/advice"
)

// minGrace and maxGrace are the limits of --grace.
const (
	minGrace = 10 * time.Second
	maxGrace = time.Hour
)

// reportKubernetes reports what runs in the pod's cluster until the command is stopped.
func (a *app) reportKubernetes(cmd *cobra.Command, flags *reportFlags) error {
	if err := flags.checkKubernetes(cmd); err != nil {
		return err
	}
	// request validates the cluster's name. Only that name is used, since kubereport writes the reports.
	validated, err := flags.request()
	if err != nil {
		return err
	}
	cluster, err := kubereport.InPod(flags.namespaces, a.env)
	if err != nil {
		return err
	}

	send := func(ctx context.Context, report *adminv1.ReportClusterRequest) error {
		report.Cluster = validated.Cluster
		_, err := a.sendReport(ctx, flags.tokenFile, report)

		// The error is only logged, so add the hint to its text.
		if adviceErr, ok := errors.AsType[*advice.Error](err); ok && adviceErr.Hint != "" {
			return fmt.Errorf("%w. %s", err, adviceErr.Hint)
		}
		return err
	}

	log := slog.New(slog.NewTextHandler(a.stderr, nil))
	cluster.Report(cmd.Context(), cmp.Or(flags.grace, kubereport.DefaultGrace), send, log)
	return nil
}

// checkKubernetes returns a usage error unless the flags are valid for "report --kubernetes". It is called
// only if --kubernetes, --namespace or --grace is set.
func (r *reportFlags) checkKubernetes(cmd *cobra.Command) error {
	if !r.kubernetes {
		if r.grace != 0 {
			return wrongUsage("--grace is only for --kubernetes", "Leave it out: an image that you report as failing fails at once.")
		}
		return wrongUsage("--namespace is only for --kubernetes", "Add that flag, or leave out --namespace.")
	}

	graceOutOfRange := r.grace < minGrace || r.grace > maxGrace
	switch {
	case len(r.namespaces) == 0:
		return wrongUsage("--kubernetes needs the namespaces whose workloads count", "Name them with --namespace.")
	case cmd.Flags().Changed("grace") && graceOutOfRange:
		return wrongUsage(fmt.Sprintf("--grace can't be %v", r.grace), "Choose between 10s and 1h.")
	case r.cluster == "":
		return wrongUsage("--kubernetes needs a name for the cluster, since that of a pod changes", "Set it with --cluster.")
	}

	// Reject the flags that describe a single report.
	for _, flag := range []string{"healthy", "starting", "failing", "reason", "empty", "retire", "ttl"} {
		if cmd.Flags().Changed(flag) {
			return wrongUsage("--kubernetes writes its reports itself", "Leave out --"+flag+".")
		}
	}
	return nil
}
