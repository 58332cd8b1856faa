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
// values describe the site.
func (a *app) createFirstPod(ctx context.Context, s *firstSite, ownPod *pod.Pod, flags *pflag.FlagSet) error {
	if err := checkPodFlags(flags); err != nil {
		return err
	}
	if err := s.readFromPod(ownPod); err != nil {
		return err
	}
	if err := s.preparePaths(); err != nil {
		return err
	}

	// The keys for signed records come from a Kubernetes secret, so that the root key is never in the cluster.
	// Without their paths, writeFirstSite does not create them.
	s.Trust = ""
	s.TrustKey = ""

	if err := a.checkInitFlags(s); err != nil {
		return err
	}
	if err := a.adoptTrustDomain(s, flags.Changed("trust-domain")); err != nil {
		return err
	}

	s.planPushLogin()
	configText, err := s.Config()
	if err != nil {
		return err
	}
	if err := a.writeFirstSite(ctx, s, configText); err != nil {
		return err
	}
	if err := a.printFirstPod(s); err != nil {
		return err
	}

	// Remove the user's certificate, because nothing could copy its files out of the pod. The user gets a
	// certificate with a join token instead.
	if err := os.RemoveAll(filepath.Join(s.Dir, "users")); err != nil {
		return err
	}
	return a.awaitPod(ctx)
}

// checkPodFlags returns a usage error if the user has set a flag that has no use in a pod.
func checkPodFlags(flags *pflag.FlagSet) error {
	if flags.Changed("upgrade-key") {
		return wrongUsage("--upgrade-key has no use in a pod, which never replaces its program",
			`Leave it out, and upgrade the pod with "helm upgrade".`)
	}

	var unsupported []string
	flags.Visit(func(f *pflag.Flag) {
		isSupported := f.Name == "user" || f.Name == "trust-domain" || f.Name == "output"
		if !isSupported {
			unsupported = append(unsupported, "--"+f.Name)
		}
	})
	if len(unsupported) > 0 {
		return wrongUsage("in a pod, the chart's values replace "+strings.Join(unsupported, ", "),
			"Give only --user and --trust-domain.")
	}
	return nil
}

// readFromPod takes the settings of the site from the pod and its Helm release. It returns an error if the pod
// must not create a fabric.
func (s *firstSite) readFromPod(ownPod *pod.Pod) error {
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
	return nil
}

// printFirstPod describes the new site, including the password for pushes if one was created.
func (a *app) printFirstPod(s *firstSite) error {
	doc := view.FirstPod{SchemaVersion: view.SchemaVersion, Site: s.Name, Group: s.Group, User: s.user}
	if s.pushPasswordFile != "" {
		password, err := os.ReadFile(s.pushPasswordFile)
		if err != nil {
			return fmt.Errorf("the site was created, but its password for pushes can't be read: %w", err)
		}
		doc.Password = strings.TrimSpace(string(password))
	}
	return a.print(doc)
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
