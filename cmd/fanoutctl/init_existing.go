package main

import (
	"context"
	"os"
	"path/filepath"
	"slices"

	"github.com/fanout-io/fanout/internal/app/install/existing"
	"github.com/fanout-io/fanout/internal/app/install/service"
	"github.com/fanout-io/fanout/internal/domain/serving"
	"github.com/fanout-io/fanout/pkg/view"
)

// resumeFirstSite implements "init --if-missing" for a site that exists already. It returns an error if the
// site does not match the flags. The first run may have ended early, so resumeFirstSite makes up for two steps:
// it creates a missing account at Harbor, and starts a service that is not running. Only the step at Harbor
// writes files.
func (a *app) resumeFirstSite(ctx context.Context, s *firstSite, site *existing.Site, isFlagSet func(flag string) bool) error {
	if err := s.harbor.Check(s.Registry, isFlagSet); err != nil {
		return err
	}

	// want is the site that the flags describe. Clear the defaults that the user has not chosen: an empty
	// field matches any value, so those defaults then cause no conflict.
	want := s.Site
	if !isFlagSet("trust-domain") {
		want.TrustDomain = ""
	}
	if !isFlagSet("data-dir") && want.DataDir == service.DataDir {
		want.DataDir = ""
	}
	differences := site.Differences(want)
	if isFlagSet("user") && s.wasCreatedForOtherUser() {
		differences = append(differences, "--user is "+s.user+", but the site was created for another administrator")
	}
	if err := site.Conflict(differences, want.Registry); err != nil {
		return err
	}

	setup, err := a.resumeHarbor(ctx, s, site)
	if err != nil {
		return err
	}

	cfg := site.Config
	s.Host = site.Host()
	s.Registry = cfg.Registry
	doc := view.FirstSite{
		SchemaVersion: view.SchemaVersion,
		Site:          cfg.Site,
		Group:         cfg.Group,
		Config:        site.File,
		User:          s.user,
		Address:       s.Host,
		Registry:      s.RegistryAddress(),
		RegistryType:  cfg.Registry.Type,
		Clients:       serving.DescribeClients(cfg),
		Existed:       true,
	}
	doc.Harbor = setup
	doc.Changed = setup != nil

	if s.systemd != nil && s.systemd.IsStarted(ctx) {
		doc.Service = s.systemd.State(ctx)
		return a.print(doc)
	}

	// Use the socket and not a context, because the administrator's certificate may have expired.
	a.flags.server = "unix:" + cfg.Fabric.Socket
	a.flags.context = ""
	if err := a.startFirstSite(ctx, s, &doc); err != nil {
		return err
	}
	// startFirstSite clears doc.Start if it has started the agent.
	wasStarted := doc.Start == ""
	doc.Changed = doc.Changed || wasStarted
	return a.print(doc)
}

// wasCreatedForOtherUser reports whether the site's directory has certificates of users, but no certificate of
// s.user.
func (s *firstSite) wasCreatedForOtherUser() bool {
	// Ignore the error, because the administrator may have moved the certificates away.
	users, _ := os.ReadDir(filepath.Join(s.Dir, "users"))
	return len(users) > 0 && !slices.ContainsFunc(users, func(e os.DirEntry) bool { return e.Name() == s.user })
}
