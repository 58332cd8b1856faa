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
// it creates a missing account at Harbor, and starts a service that is not running. It also installs the keys
// of --upgrade-key.
func (a *app) resumeFirstSite(ctx context.Context, s *firstSite, site *existing.Site, isFlagSet func(flag string) bool) error {
	if err := s.harbor.Check(s.Registry, isFlagSet); err != nil {
		return err
	}
	if err := s.checkMatches(site, isFlagSet); err != nil {
		return err
	}

	keyWasAdded, err := a.installUpgradeKey(s)
	if err != nil {
		return err
	}
	harborChanges, err := a.resumeHarbor(ctx, s, site)
	if err != nil {
		return err
	}

	// From here on, s must describe the existing site, and not the flags.
	s.Host = site.Host()
	s.Registry = site.Config.Registry
	doc := view.FirstSite{
		SchemaVersion: view.SchemaVersion,
		Site:          site.Config.Site,
		Group:         site.Config.Group,
		Config:        site.File,
		User:          s.user,
		Address:       s.Host,
		Registry:      s.RegistryAddress(),
		RegistryType:  site.Config.Registry.Type,
		Clients:       serving.DescribeClients(site.Config),
		Harbor:        harborChanges,
		Existed:       true,
		Changed:       harborChanges != nil || keyWasAdded,
	}
	doc.UpgradeKeyAdded = keyWasAdded

	if err := a.resumeService(ctx, s, site.Config.Fabric.Socket, &doc); err != nil {
		return err
	}
	return a.print(doc)
}

// checkMatches returns an error if the existing site differs from the one that the flags in s describe.
func (s *firstSite) checkMatches(site *existing.Site, isFlagSet func(flag string) bool) error {
	// A default that the user has not chosen must cause no conflict. Clear it, because an empty field matches
	// any value.
	want := s.Site
	if !isFlagSet("trust-domain") {
		want.TrustDomain = ""
	}
	// The file of --settings can choose the data directory, too.
	if !isFlagSet("data-dir") && want.DataDir == service.DataDir {
		want.DataDir = ""
	}

	differences := site.Differences(want)
	if isFlagSet("user") && s.wasCreatedForOtherUser() {
		differences = append(differences, "--user is "+s.user+", but the site was created for another administrator")
	}
	return site.Conflict(differences, want.Registry)
}

// resumeService starts the agent's service if it can, unless it is running already, and records the result in
// doc. socket is the path of the agent's socket.
func (a *app) resumeService(ctx context.Context, s *firstSite, socket string, doc *view.FirstSite) error {
	if s.systemd != nil && s.systemd.IsStarted(ctx) {
		doc.Service = s.systemd.State(ctx)
		return nil
	}

	// startFirstSite waits for the agent that the flags select. Use the socket and not a context, because the
	// administrator's certificate may have expired.
	a.flags.server = "unix:" + socket
	a.flags.context = ""
	if err := a.startFirstSite(ctx, s, doc); err != nil {
		return err
	}

	// doc.Start is the command with which the user must start the agent. It is empty if that has been done.
	if wasStarted := doc.Start == ""; wasStarted {
		doc.Changed = true
	}
	return nil
}

// wasCreatedForOtherUser reports whether the site's directory has certificates of users, but no certificate of
// s.user.
func (s *firstSite) wasCreatedForOtherUser() bool {
	// Ignore the error, because the administrator may have moved the certificates away.
	users, _ := os.ReadDir(filepath.Join(s.Dir, "users"))
	return len(users) > 0 && !slices.ContainsFunc(users, func(e os.DirEntry) bool { return e.Name() == s.user })
}
