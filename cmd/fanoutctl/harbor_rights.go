package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/harborversion"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/view"
)

// readVersion reads the version of Harbor, and notes which rights the account can't have in it.
func (s *harborSetup) readVersion(ctx context.Context) (err error) {
	if s.version, err = s.harbor.Version(ctx); err != nil {
		return err
	}
	if !harborversion.Known(string(s.version)) {
		s.note("Harbor reports the version %q, so it is taken to be the newest.", view.Clean(string(s.version)))
	}
	given := s.rights()
	var lacking []string
	for _, r := range harbor.AgentRights(s.doc.Webhook != nil) {
		if !slices.Contains(given, r) {
			lacking = append(lacking, fmt.Sprintf("  %s: %s", r, r.For))
		}
	}
	if len(lacking) > 0 {
		s.note("In Harbor %s the account can't have these rights. Run this command again after an upgrade of Harbor.\n%s",
			view.Clean(string(s.version)), strings.Join(lacking, "\n"))
	}
	if !slices.ContainsFunc(given, func(r harbor.Right) bool { return r.System }) {
		s.note("The agent still lists the repositories, with more requests. It creates projects if Harbor's setting " +
			"Project Creation is Everyone.\nOtherwise create them yourself, and also the project fanout.")
	}
	return s.version.Check()
}

// rights returns those that the account gets.
func (s *harborSetup) rights() []harbor.Right { return s.version.AgentRights(s.doc.Webhook != nil) }

func (s *harborSetup) note(format string, args ...any) {
	s.doc.Notes = append(s.doc.Notes, fmt.Sprintf(format, args...))
}

// correctAccount gives an account the rights that it needs, and lets it log in again.
func (s *harborSetup) correctAccount(ctx context.Context, x *robotAccount, missing []harbor.Right) (change string, err error) {
	r, usable, now := x.robot, x.robot.Usable(), "is now"
	if s.dryRun {
		now = "would be"
	}
	revoked := r.RevokeHarmful(s.version)
	for _, right := range revoked {
		s.note("The right %s %s removed, since the account does not work with it in this version of Harbor.", right, now)
	}
	if r.Disable {
		s.note("The account was disabled, and %s enabled.", now)
	}
	switch expiry := r.Expiry().Format(time.DateOnly); {
	case r.ExpiresSoon():
		s.note("The account's expiry was %s, and %s set to never.", expiry, now)
	case !r.Expiry().IsZero():
		s.note("The account expires on %s. Before that day, extend it in Harbor.", expiry)
	}
	if len(missing)+len(revoked) == 0 && !r.Disable && !r.ExpiresSoon() {
		return string(harbor.Unchanged), nil
	}
	if s.dryRun {
		return string(harbor.Updated), nil
	}
	r.Grant(missing)
	if err = s.harbor.UpdateRobot(ctx, r); err == nil && !usable {
		x.secret, err = s.findSecret(ctx, x)
	}
	return string(harbor.Updated), err
}

// wakeAgent makes an agent whose password was refused try it again at once. The agent watches the time of its file.
func (s *harborSetup) wakeAgent(x *robotAccount) {
	if s.dryRun || x.robot == nil {
		return
	}
	files := []string{s.secretFile}
	if s.login.is(x) {
		files = append(files, s.login.file)
	}
	for _, file := range files {
		_ = os.Chtimes(file, time.Time{}, time.Now()) // otherwise the agent tries again after some minutes
	}
}
