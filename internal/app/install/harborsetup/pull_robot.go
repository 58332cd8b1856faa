package harborsetup

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/app/install/pullrobot"
	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/harbor"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// PullAccount is an account that the user has named, with its secret.
type PullAccount struct{ Name, Secret string }

// wantedRobot is the robot that a pull account should have.
type wantedRobot struct {
	PullAccount
	account     *catalogv1.PullAccount
	robot       *harbor.Robot // nil: it does not exist
	hasSecret   bool          // it logs in with the secret already
	keepsRights bool          // it was made by hand, and the setup does not take it over
	created     time.Time     // when headquarters got the secret; zero: the agent can't check secrets

	short     string // the name without Harbor's prefix and the project
	ofProject bool
	projects  []string
}

// HarborAccepts reports whether Harbor takes a secret whose length is right. It needs a capital letter, a small
// one and a digit.
func HarborAccepts(secret string) bool {
	return strings.ContainsAny(secret, "ABCDEFGHIJKLMNOPQRSTUVWXYZ") &&
		strings.ContainsAny(secret, "abcdefghijklmnopqrstuvwxyz") && strings.ContainsAny(secret, "0123456789")
}

// planRobot returns the robot for an account, or says why it can't have one. It changes nothing.
func (s *Setup) planRobot(ctx context.Context, fabric Fabric, a PullAccount) (w wantedRobot, err error) {
	site := s.pulls.site
	w = wantedRobot{PullAccount: a, account: site.Account(a.Name), robot: s.pulls.harbor.Robot(a.Name)}
	owner, short, validName := s.pulls.harbor.SplitName(a.Name)
	switch {
	case w.account == nil:
		return w, &advice.Problem{
			What: "there is no pull account " + a.Name,
			Hint: "To list the accounts, run: fanoutctl pull-account list\nPut a name with a dollar sign in single quotes.",
		}
	case !pull.ValidAt(w.account, site.Group) && !site.IsOriginal(w.robot):
		return w, &advice.Problem{
			What: fmt.Sprintf("the pull account %s is not valid at %s", a.Name, site.Group),
			Hint: "At headquarters, add the group with 'fanoutctl pull-account update'.",
		}
	case !validName:
		return w, &advice.Problem{
			What: a.Name + " can't be the name of a robot in this Harbor",
			Hint: fmt.Sprintf("The name must begin with %s, and continue with small letters and digits, as in '%sclusters'.\n"+
				"Create a pull account with such a name, or change \"Robot Name Prefix\" in Harbor's configuration, which "+
				"renames all its robots.", s.prefix, s.prefix),
		}
	case !HarborAccepts(a.Secret):
		return w, &advice.Problem{
			What: "Harbor does not accept the secret of " + a.Name,
			Hint: "It needs a capital letter, a small letter and a digit. 'fanoutctl pull-account rotate' makes such a secret.",
		}
	}
	if w.created, err = s.checkSecret(ctx, fabric, a); err != nil {
		return w, err
	}
	if err := s.checkRobot(ctx, &w); err != nil || w.keepsRights {
		return w, err
	}
	w.short = short
	w.ofProject = owner != ""
	w.projects, err = s.projectsFor(w.account, owner)
	return w, err
}

// checkSecret returns when headquarters got a secret of an account. It refuses one that the account does not have.
func (s *Setup) checkSecret(ctx context.Context, fabric Fabric, a PullAccount) (created time.Time, _ error) {
	answer, err := fabric.PullAccounts(ctx, &adminv1.PullAccountsRequest{Account: a.Name, Secret: a.Secret})
	switch {
	case err != nil:
		return created, fmt.Errorf("checking the secret of %s: %w", a.Name, err)
	case !answer.GetSecretChecked():
		s.note("Warning: the secret of %s is not verified, because the agent is too old or is of another group.", a.Name)
		return created, nil
	case answer.GetSecret() == nil:
		return created, &advice.Problem{
			What: "the file has no valid secret of " + a.Name + ", so nothing was changed",
			Hint: "Use the secret from the last 'fanoutctl pull-account create' or 'rotate'. This site learns of it only while " +
				"its link is up.",
		}
	}
	return answer.GetSecret().GetCreatedAt().AsTime(), nil
}

// checkRobot decides what the setup may change of the robot that has the name of an account.
func (s *Setup) checkRobot(ctx context.Context, w *wantedRobot) (err error) {
	mayBeOwn := slices.Contains(s.agent.accountNames(s.opts.Robot, s.prefix), strings.TrimPrefix(w.Name, s.prefix))
	if mayBeOwn || w.robot != nil && s.isAgent(w.robot) {
		return &advice.Problem{What: w.Name + " is the name of an agent's account", Hint: "Create a pull account with another name."}
	}
	if w.robot == nil {
		return nil
	}
	if w.robot.Usable() {
		if w.hasSecret, err = logsIn(ctx, s.want.url, s.want.caFile, w.Name, w.Secret); err != nil {
			return err
		}
	} else if s.pulls.site.IsOriginal(w.robot) { // it stays disabled, so only its record can tell
		w.hasSecret = !w.created.IsZero() && pullrobot.RecordedSecret(w.robot).Equal(w.created)
	}
	_, marked := pullrobot.MarkOf(w.robot)
	knownBelowHeadquarters := s.agent.here && !s.agent.config.Headquarters()
	w.keepsRights = !marked && !knownBelowHeadquarters
	if w.keepsRights && !w.hasSecret && !s.mayReplaceSecret(w) {
		return &advice.Problem{
			What: w.Name + " exists in Harbor, and does not log in with this secret",
			Hint: "The command has not created this robot, and can't tell that it belongs to the account.\n" +
				"Change the robot in Harbor, or delete it there and run the command again.",
		}
	}
	return nil
}

// mayReplaceSecret reports whether a robot that was made by hand may get the secret of its account. That needs a sign that
// they belong together, since a robot with the same name may serve something else.
func (s *Setup) mayReplaceSecret(w *wantedRobot) bool {
	if w.created.IsZero() {
		return false
	}
	wasNamed := !pullrobot.RecordedSecret(w.robot).IsZero()
	wasRotated := len(w.account.GetSecrets()) > 1 || s.pulls.site.RevokedUntil[w.Name] != nil
	return wasNamed || wasRotated && s.agent.here
}

// projectsFor returns the projects from which the robot of an account may pull. owner is its project, if it has one.
func (s *Setup) projectsFor(a *catalogv1.PullAccount, owner string) ([]string, error) {
	const again = "A project is created with its first image. Run the command again then."
	layout, existing := s.pulls.site.Layout, s.pulls.harbor.ProjectNames()
	projects, missing, err := layout.Projects(a, existing)
	switch {
	case err != nil:
		return nil, &advice.Problem{
			What: err.Error(),
			Err:  err,
			Hint: "The robot would get more than that. Give the account " +
				"whole projects, as in 'shop/**', or create another account for this site.",
		}
	case owner != "" && !slices.Contains(existing, owner):
		return nil, &advice.Problem{What: a.GetName() + " belongs to the project " + owner + ", which this Harbor lacks", Hint: again}
	case owner != "" && !layout.Allows(a, owner):
		return nil, &advice.Problem{
			What: a.GetName() + " belongs to the project " + owner + ", which the account may not pull",
			Hint: "Add it with 'fanoutctl pull-account update', or create an account whose name has no plus sign.",
		}
	case owner != "":
		if !slices.Equal(projects, []string{owner}) || len(missing) > 0 {
			s.note("%s belongs to the project %s, so Harbor lets it pull from no other one.", a.GetName(), owner)
		}
		return []string{owner}, nil
	case len(projects) == 0:
		return nil, &advice.Problem{What: "this Harbor has no project from which " + a.GetName() + " may pull", Hint: again}
	case len(missing) > 0:
		s.note("%s can't pull from %s yet, which this Harbor lacks. %s", a.GetName(), strings.Join(missing, ", "), again)
	}
	return projects, nil
}

// setUpRobot creates or corrects the robot of a pull account.
func (s *Setup) setUpRobot(ctx context.Context, w wantedRobot) error {
	if w.keepsRights {
		return s.setUpOriginal(ctx, w)
	}
	mark := pullrobot.Mark{Group: s.pulls.site.Group, Secret: w.secretToRecord()}
	change := harbor.Created
	why := ""
	if r := w.robot; r != nil {
		_, marked := pullrobot.MarkOf(r)
		switch {
		case !marked:
			why = "it was made by hand, and now has only the rights and the secret of the pull account"
		case !w.hasSecret:
			why = "it has only the secret from the file now"
		}
		projects, only := r.Pulls()
		sameRights := only && slices.Equal(projects, w.projects)
		sameSettings := r.Expiry().IsZero() && r.Description == mark.String()
		change = harbor.Updated
		if w.hasSecret && sameRights && sameSettings {
			change = harbor.Unchanged
		}
	}
	if change != harbor.Unchanged && !s.opts.DryRun {
		if err := s.writeRobot(ctx, w, mark); err != nil {
			return &advice.Problem{
				What: w.Name + " is not set up: " + err.Error(),
				Err:  err,
				Hint: "Run the command again.",
			}
		}
	}
	s.listRobot(w.Name, change, w.projects, why)
	return nil
}

// secretToRecord returns when headquarters got the secret. If the agent can't tell, a secret that is new to the robot
// counts as the account's newest.
func (w wantedRobot) secretToRecord() time.Time {
	if !w.created.IsZero() {
		return w.created
	}
	if w.hasSecret && !pullrobot.RecordedSecret(w.robot).IsZero() {
		return pullrobot.RecordedSecret(w.robot)
	}
	secrets := w.account.GetSecrets()
	return secrets[len(secrets)-1].GetCreatedAt().AsTime()
}

// setUpOriginal gives the account's secret to a robot that was made by hand, and records that. The record comes last, so
// an interrupted run leaves the older one.
func (s *Setup) setUpOriginal(ctx context.Context, w wantedRobot) error {
	r := w.robot
	projects, _ := r.Pulls()
	nothingToRecord := w.created.IsZero() || pullrobot.RecordedSecret(r).Equal(w.created)
	if w.hasSecret && nothingToRecord {
		s.listRobot(w.Name, harbor.Unchanged, projects, "it has this secret, and this command has not created it")
		return nil
	}
	if !s.opts.DryRun {
		if !w.hasSecret {
			if err := s.harbor.SetSecret(ctx, r, w.Secret); err != nil {
				return fmt.Errorf("setting the secret of %s: %w", w.Name, err)
			}
		}
		r.Description = pullrobot.WithRecord(r.Description, w.created)
		if err := s.harbor.StoreRobot(ctx, r); err != nil {
			return fmt.Errorf("recording the secret of %s: %w", w.Name, err)
		}
	}
	s.listRobot(w.Name, harbor.Updated, projects, "it has this secret and keeps its rights, since this command has not created it")
	return nil
}

// writeRobot stores a robot. Harbor takes a secret only in a request of its own. Until then the description says that the
// robot is unfinished, and the secret never meets wider rights than the account has.
func (s *Setup) writeRobot(ctx context.Context, w wantedRobot, mark pullrobot.Mark) (err error) {
	r := w.robot
	unfinished := pullrobot.Mark{Group: mark.Group}.String()
	if r == nil {
		r, err = s.harbor.CreatePullRobot(ctx, w.short, unfinished, w.projects, w.ofProject)
	} else if r.LimitToPulls(w.projects); !w.hasSecret {
		r.Description = unfinished
		err = s.harbor.StoreRobot(ctx, r)
	}
	if err == nil && !w.hasSecret {
		err = s.harbor.SetSecret(ctx, r, w.Secret)
	}
	if err != nil {
		return err
	}
	r.Description = mark.String()
	r.Enable()
	return s.harbor.StoreRobot(ctx, r)
}
