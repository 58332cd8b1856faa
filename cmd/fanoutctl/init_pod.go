package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/app/install/pod"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// createFirstPod implements "init" in a pod of the Helm chart that is waiting to become a site. The chart's
// values describe the site. The keys for signed records come from a Kubernetes secret, so the command does not
// create them, and the root key is never in the cluster.
func (a *app) createFirstPod(ctx context.Context, s *firstSite, ownPod *pod.Pod, flags *pflag.FlagSet) error {
	var unsupported []string
	flags.Visit(func(f *pflag.Flag) {
		if f.Name != "user" && f.Name != "trust-domain" && f.Name != "output" {
			unsupported = append(unsupported, "--"+f.Name)
		}
	})
	if len(unsupported) > 0 {
		return wrongUsage("in a pod, the chart's values replace "+strings.Join(unsupported, ", "),
			"Give only --user and --trust-domain.")
	}

	helmRelease, err := ownPod.Release()
	if err != nil {
		return err
	}
	if ownPod.IsSite() {
		return &advice.Error{What: ownPod.Name + " is a site already", Hint: "To check it, run: fanoutctl doctor"}
	}
	if !helmRelease.MayCreateFabric() {
		return &advice.Error{
			What: "the release of " + ownPod.Name + " belongs to a fabric already",
			Hint: "To let this pod join it, run at headquarters: " + helmRelease.TokenCommand(ownPod.Name),
		}
	}

	s.Name = ownPod.Name
	s.Group = helmRelease.Group
	s.Dir = ownPod.Dir
	s.Host = ownPod.Host(helmRelease)
	s.RegistryHosts = helmRelease.RegistryHosts
	s.noService = true
	if err := s.preparePaths(); err != nil {
		return err
	}

	// Empty paths make writeFirstSite skip the keys for signed records, which the chart takes from its secret.
	s.Trust = ""
	s.TrustKey = ""
	if err := a.checkInitFlags(s); err != nil {
		return err
	}
	if err := a.adoptTrustDomain(s, flags.Changed("trust-domain")); err != nil {
		return err
	}

	s.planPushLogin()
	text, err := s.Config()
	if err != nil {
		return err
	}
	if err := a.writeFirstSite(ctx, s, text); err != nil {
		return err
	}

	doc := view.FirstPod{SchemaVersion: view.SchemaVersion, Site: s.Name, Group: s.Group, User: s.user}
	if s.pushPasswordFile != "" {
		password, err := os.ReadFile(s.pushPasswordFile)
		if err != nil {
			return fmt.Errorf("the site was created, but its password for pushes can't be read: %w", err)
		}
		doc.Password = strings.TrimSpace(string(password))
	}
	if err := a.print(doc); err != nil {
		return err
	}

	// Remove the user's certificate, because nothing could copy its files out of the pod. The user gets a
	// certificate with a join token instead.
	if err := os.RemoveAll(filepath.Join(s.Dir, "users")); err != nil {
		return err
	}
	return a.awaitPod(ctx)
}

// awaitPod waits until the pod has noticed its new files and its agent has become the leader. The user's next
// command depends on that. It returns an error after agentStartTimeout.
func (a *app) awaitPod(ctx context.Context) error {
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		for began := time.Now(); time.Since(began) < agentStartTimeout; {
			// With these options, Unavailable is empty only if the agent has confirmed that its group has a
			// leader.
			r, err := client.Call(ctx, c.Version, &adminv1.VersionRequest{Members: true, Confirm: true})
			if err == nil && r.GetUnavailable() == "" {
				return nil
			}

			if err := wait.For(ctx, agentPollInterval); err != nil {
				return err
			}
		}

		return &advice.Error{
			What: "the files were written, but the agent has not started",
			Hint: "To see why, run kubectl logs for this pod.",
		}
	})
}
