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

// This file gives a robot in Harbor to each pull account that the user has named. planRobot checks the request
// and changes nothing, and setUpRobot carries it out. The robot has the name of its account. There are three
// cases:
//   - The robot is missing, or is "marked": its description shows that this command manages it. It gets the
//     rights and the secret of the account.
//   - The robot was made by hand, in a Harbor that is known to be below headquarters. The setup takes it over,
//     and from then on it is marked.
//   - The robot was made by hand in any other Harbor. It keeps its rights, and only gets the secret. At
//     headquarters, such a robot is called the "original" of its account.
//
// Harbor never returns a stored secret. So the robot's description records which secret the robot has, as the
// time at which headquarters got that secret.

// PullAccount is a pull account that the user has named, with its secret.
type PullAccount struct{ Name, Secret string }

// wantedRobot is the plan for the robot of one pull account.
type wantedRobot struct {
	PullAccount
	account     *catalogv1.PullAccount // the account as the agent has reported it
	robot       *harbor.Robot          // it is nil if the robot does not exist yet
	hasSecret   bool                   // the robot already has the account's secret
	keepsRights bool                   // the robot was made by hand, and the setup does not take it over

	// secretCreated is when headquarters got the secret. It is zero if the agent could not check the secret.
	secretCreated time.Time

	// The following fields are not set if keepsRights is true.
	shortName string   // the name without Harbor's prefix and the project
	ofProject bool     // the robot belongs to a single project, and not to the whole Harbor
	projects  []string // the projects from which the robot may pull
}

// isSecretVerified reports whether the agent has confirmed that the secret belongs to the account.
func (w wantedRobot) isSecretVerified() bool { return !w.secretCreated.IsZero() }

// IsSecretAccepted reports whether a secret has the characters that Harbor requires: a capital letter, a small
// letter and a digit. It does not check the length.
func IsSecretAccepted(secret string) bool {
	return strings.ContainsAny(secret, "ABCDEFGHIJKLMNOPQRSTUVWXYZ") &&
		strings.ContainsAny(secret, "abcdefghijklmnopqrstuvwxyz") && strings.ContainsAny(secret, "0123456789")
}

// planRobot returns the robot that a named pull account should have, or an error that explains why it can't
// have one. It changes nothing.
func (s *Setup) planRobot(ctx context.Context, fabric Fabric, named PullAccount) (wantedRobot, error) {
	wanted := wantedRobot{
		PullAccount: named,
		account:     s.pulls.site.Account(named.Name),
		robot:       s.pulls.harbor.Robot(named.Name),
	}
	if err := s.checkNamedAccount(wanted); err != nil {
		return wanted, err
	}

	var err error
	if wanted.secretCreated, err = s.checkSecret(ctx, fabric, named); err != nil {
		return wanted, err
	}
	if s.hasNameOfAgent(wanted) {
		return wanted, &advice.Error{
			What: wanted.Name + " is the name of an agent's account",
			Hint: "Create a pull account with another name.",
		}
	}

	if wanted.hasSecret, err = s.robotHasSecret(ctx, wanted); err != nil {
		return wanted, err
	}
	wanted.keepsRights = s.keepsRights(wanted.robot)
	if wanted.keepsRights {
		return wanted, s.checkHandMadeRobot(wanted)
	}

	ownerProject, shortName, _ := s.pulls.harbor.SplitName(named.Name) // checkNamedAccount has checked the name
	wanted.shortName = shortName
	wanted.ofProject = ownerProject != ""
	wanted.projects, err = s.projectsFor(wanted.account, ownerProject)
	return wanted, err
}

// checkNamedAccount returns an error unless the account exists, is valid here, and has a name and a secret that
// Harbor accepts.
func (s *Setup) checkNamedAccount(wanted wantedRobot) error {
	site := s.pulls.site
	_, _, validName := s.pulls.harbor.SplitName(wanted.Name)

	switch {
	case wanted.account == nil:
		return &advice.Error{
			What: "there is no pull account " + wanted.Name,
			Hint: "To list the accounts, run: fanoutctl pull-account list\nPut a name with a dollar sign in single quotes.",
		}
	case !pull.ValidAt(wanted.account, site.Group) && !site.IsOriginal(wanted.robot):
		// The original at headquarters may get the secret even if the account is valid only at other groups.
		return &advice.Error{
			What: fmt.Sprintf("the pull account %s is not valid at %s", wanted.Name, site.Group),
			Hint: "At headquarters, add the group with 'fanoutctl pull-account update'.",
		}
	case !validName:
		return &advice.Error{
			What: wanted.Name + " can't be the name of a robot in this Harbor",
			Hint: fmt.Sprintf("The name must begin with %s, and continue with small letters and digits, as in '%sclusters'.\n"+
				"Create a pull account with such a name, or change \"Robot Name Prefix\" in Harbor's configuration, which "+
				"renames all its robots.", s.robotPrefix, s.robotPrefix),
		}
	case !IsSecretAccepted(wanted.Secret):
		return &advice.Error{
			What: "Harbor does not accept the secret of " + wanted.Name,
			Hint: "It needs a capital letter, a small letter and a digit. 'fanoutctl pull-account rotate' makes such a secret.",
		}
	}
	return nil
}

// checkSecret asks the agent whether named.Secret is a valid secret of the account, and returns an error if it
// is not. It returns the time at which headquarters got that secret. If the agent can't check the secret,
// checkSecret adds a warning, and returns the zero time without an error.
func (s *Setup) checkSecret(ctx context.Context, fabric Fabric, named PullAccount) (created time.Time, _ error) {
	answer, err := fabric.PullAccounts(ctx, &adminv1.PullAccountsRequest{Account: named.Name, Secret: named.Secret})
	switch {
	case err != nil:
		return created, fmt.Errorf("checking the secret of %s: %w", named.Name, err)
	case !answer.GetSecretChecked():
		s.note("Warning: the secret of %s is not verified, because the agent is too old or is of another group.", named.Name)
		return created, nil
	case answer.GetSecret() == nil:
		return created, &advice.Error{
			What: "the file has no valid secret of " + named.Name + ", so nothing was changed",
			Hint: "Use the secret from the last 'fanoutctl pull-account create' or 'rotate'. This site learns of it only while " +
				"its link is up.",
		}
	}
	return answer.GetSecret().GetCreatedAt().AsTime(), nil
}

// hasNameOfAgent reports whether the account's name is reserved for this agent, or is that of a robot with which
// any agent logs in.
func (s *Setup) hasNameOfAgent(wanted wantedRobot) bool {
	reserved := s.agent.accountNames(s.opts.Robot, s.robotPrefix)
	if slices.Contains(reserved, strings.TrimPrefix(wanted.Name, s.robotPrefix)) {
		return true
	}
	return wanted.robot != nil && s.isAgent(wanted.robot)
}

// robotHasSecret reports whether the robot exists, and is known to have the secret that the user has given.
func (s *Setup) robotHasSecret(ctx context.Context, wanted wantedRobot) (bool, error) {
	if wanted.robot == nil {
		return false, nil
	}
	if wanted.robot.Usable() {
		return tryLogin(ctx, s.want.url, s.want.caFile, wanted.Name, wanted.Secret)
	}

	// The robot is disabled or expired, so no login can test its secret. An original stays in that state, so rely
	// on the time that its description records.
	if s.pulls.site.IsOriginal(wanted.robot) && wanted.isSecretVerified() {
		return pullrobot.RecordedSecret(wanted.robot).Equal(wanted.secretCreated), nil
	}
	return false, nil
}

// keepsRights reports whether a robot was made by hand, and the setup does not take it over. robot may be nil.
func (s *Setup) keepsRights(robot *harbor.Robot) bool {
	if robot == nil {
		return false
	}
	if _, marked := pullrobot.MarkOf(robot); marked {
		return false
	}
	knownBelowHeadquarters := s.agent.usesThisHarbor && !s.agent.config.Headquarters()
	return !knownBelowHeadquarters
}

// checkHandMadeRobot returns an error if a robot that keeps its rights has another secret, which the setup must
// not replace.
func (s *Setup) checkHandMadeRobot(wanted wantedRobot) error {
	if wanted.hasSecret || s.mayReplaceSecret(wanted) {
		return nil
	}
	return &advice.Error{
		What: wanted.Name + " exists in Harbor, and does not log in with this secret",
		Hint: "The command has not created this robot, and can't tell that it belongs to the account.\n" +
			"Change the robot in Harbor, or delete it there and run the command again.",
	}
}

// mayReplaceSecret reports whether a robot that was made by hand may get the secret of its account. A robot
// with the same name may have another purpose, so something must show that it belongs to the account.
func (s *Setup) mayReplaceSecret(wanted wantedRobot) bool {
	if !wanted.isSecretVerified() {
		return false
	}

	// Only an earlier run for this account records a secret in the robot's description.
	hasRecordedSecret := !pullrobot.RecordedSecret(wanted.robot).IsZero()
	if hasRecordedSecret {
		return true
	}

	// In the agent's own Harbor, a rotation of the account's secret explains why the robot has another one. An
	// account shows a rotation in one of two ways: it still has the old secret too, or it has a revoked secret.
	wasRotated := len(wanted.account.GetSecrets()) > 1 || s.pulls.site.RevokedUntil[wanted.Name] != nil
	return wasRotated && s.agent.usesThisHarbor
}

// projectsFor returns the projects from which the robot of an account may pull. It returns an error if there
// are none, or if Harbor can't limit a robot to what the account allows. ownerProject is the project to which
// the robot belongs, such as "shop" for "robot$shop+nodes", or "" for a robot of the whole Harbor.
func (s *Setup) projectsFor(account *catalogv1.PullAccount, ownerProject string) ([]string, error) {
	const retryHint = "A project is created with its first image. Run the command again then."

	// The layout maps the projects of headquarters, which the account names, to the projects of this Harbor.
	layout := s.pulls.site.Layout
	existing := s.pulls.harbor.ProjectNames()
	projects, missing, err := layout.Projects(account, existing)
	if err != nil {
		return nil, &advice.Error{
			What: err.Error(),
			Err:  err,
			Hint: "The robot would get more than that. Give the account " +
				"whole projects, as in 'shop/**', or create another account for this site.",
		}
	}

	if ownerProject != "" {
		if !slices.Contains(existing, ownerProject) {
			return nil, &advice.Error{
				What: account.GetName() + " belongs to the project " + ownerProject + ", which this Harbor lacks",
				Hint: retryHint,
			}
		}
		if !layout.Allows(account, ownerProject) {
			return nil, &advice.Error{
				What: account.GetName() + " belongs to the project " + ownerProject + ", which the account may not pull",
				Hint: "Add it with 'fanoutctl pull-account update', or create an account whose name has no plus sign.",
			}
		}

		// The robot of a project can pull only from that project. Add a note if the account allows more.
		allowsOnlyOwner := slices.Equal(projects, []string{ownerProject}) && len(missing) == 0
		if !allowsOnlyOwner {
			s.note("%s belongs to the project %s, so Harbor lets it pull from no other one.", account.GetName(), ownerProject)
		}
		return []string{ownerProject}, nil
	}

	if len(projects) == 0 {
		return nil, &advice.Error{
			What: "this Harbor has no project from which " + account.GetName() + " may pull",
			Hint: retryHint,
		}
	}
	if len(missing) > 0 {
		s.note("%s can't pull from %s yet, which this Harbor lacks. %s", account.GetName(), strings.Join(missing, ", "), retryHint)
	}
	return projects, nil
}

// setUpRobot creates or updates the robot of a pull account, and adds the result to the report.
func (s *Setup) setUpRobot(ctx context.Context, wanted wantedRobot) error {
	if wanted.keepsRights {
		return s.setUpHandMadeRobot(ctx, wanted)
	}

	mark := pullrobot.Mark{Group: s.pulls.site.Group, Secret: wanted.secretToRecord()}
	change := wanted.neededChange(mark)
	why := wanted.changeReason()
	if change != harbor.Unchanged && !s.opts.DryRun {
		if err := s.writeRobot(ctx, wanted, mark); err != nil {
			return &advice.Error{
				What: wanted.Name + " is not set up: " + err.Error(),
				Err:  err,
				Hint: "Run the command again.",
			}
		}
	}
	s.reportRobot(wanted.Name, change, wanted.projects, why)
	return nil
}

// neededChange returns what the setup must do so that the robot matches the plan, and has mark as its description.
func (w wantedRobot) neededChange(mark pullrobot.Mark) harbor.Change {
	if w.robot == nil {
		return harbor.Created
	}

	projects, onlyPulls := w.robot.Pulls()
	sameRights := onlyPulls && slices.Equal(projects, w.projects)
	sameSettings := w.robot.Expiry().IsZero() && w.robot.Description == mark.String()
	if w.hasSecret && sameRights && sameSettings {
		return harbor.Unchanged
	}
	return harbor.Updated
}

// changeReason returns the explanation of the robot's change for the report, or "" if it needs none.
func (w wantedRobot) changeReason() string {
	if w.robot == nil {
		return ""
	}
	if _, marked := pullrobot.MarkOf(w.robot); !marked {
		return "it was made by hand, and now has only the rights and the secret of the pull account"
	}
	if !w.hasSecret {
		return "it has only the secret from the file now"
	}
	return ""
}

// secretToRecord returns the time to write into the robot's description, which is when headquarters got the
// secret. It uses the first of these that is known:
//   - the time that the agent has reported when it checked the secret;
//   - the time in the robot's description, if the robot already has the secret;
//   - the time of the account's newest secret, as a guess.
func (w wantedRobot) secretToRecord() time.Time {
	if w.isSecretVerified() {
		return w.secretCreated
	}
	if w.hasSecret && !pullrobot.RecordedSecret(w.robot).IsZero() {
		return pullrobot.RecordedSecret(w.robot)
	}
	secrets := w.account.GetSecrets()
	return secrets[len(secrets)-1].GetCreatedAt().AsTime()
}

// setUpHandMadeRobot gives the account's secret to a robot that was made by hand, and records the time of that
// secret in the robot's description. The description is changed last, so an interrupted run leaves the time of
// the older secret.
func (s *Setup) setUpHandMadeRobot(ctx context.Context, wanted wantedRobot) error {
	robot := wanted.robot
	projects, _ := robot.Pulls()
	nothingToRecord := !wanted.isSecretVerified() || pullrobot.RecordedSecret(robot).Equal(wanted.secretCreated)
	if wanted.hasSecret && nothingToRecord {
		s.reportRobot(wanted.Name, harbor.Unchanged, projects, "it has this secret, and this command has not created it")
		return nil
	}

	if !s.opts.DryRun {
		if !wanted.hasSecret {
			if err := s.harbor.SetSecret(ctx, robot, wanted.Secret); err != nil {
				return fmt.Errorf("setting the secret of %s: %w", wanted.Name, err)
			}
		}
		robot.Description = pullrobot.WithRecord(robot.Description, wanted.secretCreated)
		if err := s.harbor.StoreRobot(ctx, robot); err != nil {
			return fmt.Errorf("recording the secret of %s: %w", wanted.Name, err)
		}
	}

	s.reportRobot(wanted.Name, harbor.Updated, projects, "it has this secret and keeps its rights, since this command has not created it")
	return nil
}

// writeRobot creates or updates the robot of a pull account in Harbor, with mark as its description.
//
// Harbor accepts a secret only in a separate request. So a robot that lacks the secret first gets its rights,
// then the secret, and finally the mark. In this order, the secret never grants more rights than the account has.
func (s *Setup) writeRobot(ctx context.Context, wanted wantedRobot, mark pullrobot.Mark) error {
	if wanted.hasSecret {
		wanted.robot.LimitToPulls(wanted.projects)
		return s.storeFinishedRobot(ctx, wanted.robot, mark)
	}

	robot, err := s.storeUnfinishedRobot(ctx, wanted, mark.Group)
	if err != nil {
		return err
	}
	if err := s.harbor.SetSecret(ctx, robot, wanted.Secret); err != nil {
		return err
	}
	return s.storeFinishedRobot(ctx, robot, mark)
}

// storeUnfinishedRobot creates or updates a robot with the planned rights. Its description says that it still
// lacks its secret.
func (s *Setup) storeUnfinishedRobot(ctx context.Context, wanted wantedRobot, group string) (*harbor.Robot, error) {
	unfinished := pullrobot.Mark{Group: group}.String() // this mark has no time of a secret
	if wanted.robot == nil {
		return s.harbor.CreatePullRobot(ctx, wanted.shortName, unfinished, wanted.projects, wanted.ofProject)
	}

	wanted.robot.LimitToPulls(wanted.projects)
	wanted.robot.Description = unfinished
	return wanted.robot, s.harbor.StoreRobot(ctx, wanted.robot)
}

// storeFinishedRobot enables a robot that has its secret, and stores it with mark as its description.
func (s *Setup) storeFinishedRobot(ctx context.Context, robot *harbor.Robot, mark pullrobot.Mark) error {
	robot.Description = mark.String()
	robot.Enable()
	return s.harbor.StoreRobot(ctx, robot)
}
