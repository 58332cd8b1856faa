package main

import (
	"context"
	"errors"
	"strings"

	"github.com/fanout-io/fanout/internal/app/install/discover"
	"github.com/fanout-io/fanout/internal/app/install/existing"
	"github.com/fanout-io/fanout/pkg/view"
)

// This file has the steps of "init" that create the agent's account and webhooks in Harbor. For a new site,
// offerHarborSetup asks the user, connectHarbor logs in, and setUpHarbor makes the changes. For an existing
// site, resumeHarbor does what an earlier run has left undone.

// offerHarborSetup asks whether the command should create the agent's account in the Harbor that it has
// detected, and if so for the name of an administrator. It stores the answers in s.harbor.
func (a *app) offerHarborSetup(ctx context.Context, s *firstSite) error {
	answer, err := a.askQuestion(ctx, "Create the agent's account and webhooks there now, as an administrator of Harbor? (yes or no)", "yes", validateYesOrNo)
	if err != nil {
		return err
	}
	s.harbor.Wanted = strings.HasPrefix(strings.ToLower(answer), "y")
	if !s.harbor.Wanted {
		return nil
	}

	s.harbor.Username, err = a.askQuestion(ctx, "Name of the administrator", s.harbor.Username, acceptAnyAnswer)
	return err
}

func validateYesOrNo(answer string) error {
	switch strings.ToLower(answer) {
	case "y", "yes", "n", "no":
		return nil
	}
	return errors.New("answer yes or no")
}

// connectHarbor checks that the registry is a Harbor that accepts the administrator's login, and sets
// s.installer. It changes nothing in Harbor.
func (s *firstSite) connectHarbor(ctx context.Context, found discover.Finding) (err error) {
	s.installer, err = s.harbor.Connect(ctx, s.Registry, found)
	return err
}

// resumeHarbor creates the Harbor account of an existing site, if the user has asked for the setup and the
// site has no account yet. It returns nil if there was nothing to do.
func (a *app) resumeHarbor(ctx context.Context, s *firstSite, site *existing.Site) (*view.HarborSetup, error) {
	installer, err := s.harbor.Resume(ctx, site.File, site.Config)
	if err != nil {
		return nil, err
	}
	if installer == nil {
		return nil, nil // The setup is not wanted, or was done before.
	}

	ctx, cancel := a.withTimeout(ctx)
	defer cancel()
	return installer.Update(ctx, site.File, s.systemd)
}

// setUpHarbor creates the agent's account and webhooks in Harbor, and returns the configuration text with the
// settings for them added. It stores a description of the changes in s.harborResult. With --print it changes
// nothing in Harbor.
func (a *app) setUpHarbor(ctx context.Context, s *firstSite, text []byte) (_ []byte, err error) {
	if s.installer == nil {
		return text, nil // The user has not asked for the setup, so connectHarbor was not called.
	}

	ctx, cancel := a.withTimeout(ctx)
	defer cancel()
	text, s.harborResult, err = s.installer.Complete(ctx, s.configFile(), text, s.systemd, s.printOnly)
	return text, err
}
