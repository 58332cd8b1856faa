package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/advice"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/kubereport"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// reportKubernetes reports what runs in the pod's cluster until the command is stopped.
func (a *app) reportKubernetes(cmd *cobra.Command, r *reportFlags) error {
	if err := r.checkKubernetes(cmd); err != nil {
		return err
	}
	req, err := r.request()
	if err != nil {
		return err
	}
	cluster, err := kubereport.InPod(r.namespaces, a.env)
	if err != nil {
		return err
	}
	send := func(ctx context.Context, images []*adminv1.ReportedImage, ttl time.Duration) error {
		report := &adminv1.ReportClusterRequest{Cluster: req.Cluster, Images: images, Ttl: durationpb.New(ttl)}
		_, err := a.sendReport(ctx, r.tokenFile, report)
		if p, ok := errors.AsType[*advice.Problem](err); ok && p.Hint != "" {
			return fmt.Errorf("%w. %s", err, p.Hint)
		}
		return err
	}
	cluster.Report(cmd.Context(), send, slog.New(slog.NewTextHandler(a.stderr, nil)))
	return nil
}

func (r *reportFlags) checkKubernetes(cmd *cobra.Command) error {
	switch {
	case !r.kubernetes:
		return wrongUsage("--namespace is only for --kubernetes", "Add that flag, or leave out --namespace.")
	case len(r.namespaces) == 0:
		return wrongUsage("--kubernetes needs the namespaces whose workloads count", "Name them with --namespace.")
	case r.cluster == "":
		return wrongUsage("--kubernetes needs a name for the cluster, since that of a pod changes", "Set it with --cluster.")
	}
	for _, flag := range []string{"healthy", "starting", "failing", "reason", "empty", "retire", "ttl"} {
		if cmd.Flags().Changed(flag) {
			return wrongUsage("--kubernetes writes its reports itself", "Leave out --"+flag+".")
		}
	}
	return nil
}
