package diagnose

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/app/install/harborrights"
	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/rules/notice"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	harborprojects "github.com/fanout-io/fanout/pkg/agent/internal/site/projects"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/harbor"
)

const (
	// These are names of checks.
	projectWebhooksCheckName = "webhooks of projects"
	harborRightsCheckName    = "registry: rights in Harbor"

	// asAdministrator precedes a command in a fix.
	asAdministrator  = "as an administrator of Harbor, run: "
	fixAllowWebhooks = "if Harbor refuses private addresses, " + harborrights.AllowWebhooksAdvice

	// HookWait is how long Harbor may take to send the webhook for a push. Harbor looks for new pushes every
	// five seconds.
	HookWait = 8 * time.Second
	// recentHookAge is how long an accepted webhook counts as proof that Harbor can reach this agent.
	recentHookAge = time.Hour

	// maxNamedProjects limits the number of projects that a check lists.
	maxNamedProjects = 10
)

// CheckHarbor runs the checks that apply only to a Harbor: the rights and the expiry of the agent's robot
// account, private projects, and the robots that implement pull accounts. At headquarters it also checks the
// webhooks of the projects. It returns nil if the registry is not a Harbor.
func (d *Doctor) CheckHarbor(ctx context.Context) []Check {
	ctx, cancel := context.WithTimeout(ctx, rightsTimeout)
	defer cancel()

	client, err := d.Webhooks.Harbor()
	if err != nil {
		return projectsNotListed(err)
	}
	if client == nil {
		return nil // the registry is not a Harbor
	}

	projects, err := client.Projects(ctx)
	if err != nil {
		return projectsNotListed(err)
	}
	version, err := client.Version(ctx)
	if err != nil {
		return []Check{Unknown(harborRightsCheckName, "Harbor does not tell its version: "+wording.Error(err))}
	}

	setupCommand := d.Explainer.HarborSetup(false /* updateConfig */)
	managesWebhooks := d.Config.Webhook.URL != ""
	rights := harborrights.For(version, managesWebhooks)
	var out []Check
	if err := harborrights.CheckVersion(version); err != nil {
		out = append(out, Warn(harborRightsCheckName, err.Error(), "after the upgrade, "+asAdministrator+setupCommand))
	} else if len(projects) > 0 {
		out = append(out, checkHarborRights(ctx, client, projectToCheck(projects), rights, setupCommand))
		out = append(out, d.checkImageAccess(ctx, client, setupCommand)...)
	}

	out = append(out, d.checkAccount(ctx, client, rights, setupCommand)...)
	out = append(out, d.checkPrivateProjects(ctx, client, setupCommand)...)
	out = append(out, d.checkPullRobots(ctx, client, setupCommand)...)
	if d.Config.Headquarters() {
		out = append(out, d.checkProjectWebhooks(ctx, client, projects, setupCommand))
		out = append(out, d.checkRemovedMembers(ctx, client, projects)...)
	}

	// If headquarters has several Harbors, the "masters", point out which of their settings are compared.
	if harborprojects.HasOtherHarbor(d.Config, d.Node.Catalog()) {
		out = append(out, pass("masters",
			"status compares the visibility, the robots and the tag rules that their agents may read; "+
				problem.NotCompared.GetText()))
	}
	return out
}

// projectsNotListed returns the result of CheckHarbor if err keeps it from listing the projects.
func projectsNotListed(err error) []Check {
	return []Check{Unknown(harborRightsCheckName, "Harbor does not list its projects: "+wording.Error(err))}
}

// projectToCheck returns the project in which the rights are checked. It prefers a user's project, since CheckRights
// already tests fanout's own. projects must not be empty.
func projectToCheck(projects []harbor.Project) harbor.Project {
	for _, p := range projects {
		if p.Name != naming.ProjectOf(registry.MarkerRepository) {
			return p
		}
	}
	return projects[0]
}

// checkHarborRights checks whether the agent's account has the given rights in a project. setupCommand is the
// "fanoutctl harbor setup" command that grants them.
func checkHarborRights(
	ctx context.Context, client *harbor.Client, project harbor.Project, rights []harbor.Right, setupCommand string,
) Check {
	missing, err := client.Missing(ctx, project, rights)
	if err != nil {
		return Unknown(harborRightsCheckName, "Harbor does not tell them: "+wording.Error(err))
	}

	// System-wide rights can be checked only if the account may read its own robot entry. The error is ignored
	// here, since checkAccount reports it.
	systemRights := slices.DeleteFunc(slices.Clone(rights), func(r harbor.Right) bool { return !r.System })
	robot, _ := client.OwnRobot(ctx)
	canCheckSystemRights := robot != nil
	if canCheckSystemRights {
		missing = append(missing, robot.Lacks(systemRights)...)
	}

	if len(missing) > 0 {
		var texts []string
		for _, r := range missing {
			texts = append(texts, fmt.Sprintf("%s (%s)", r, r.For))
		}
		return Warn(harborRightsCheckName, "the account lacks "+strings.Join(texts, ", "), asAdministrator+setupCommand)
	}

	detail := "the account has all that the agent needs in project " + project.Name
	if !canCheckSystemRights && len(systemRights) > 0 {
		var names []string
		for _, r := range systemRights {
			names = append(names, r.String())
		}
		detail += "; Harbor does not tell whether it also has " + strings.Join(names, ", ")
	}
	return pass(harborRightsCheckName, detail)
}

// checkImageAccess reads one image of this site with each kind of request that the agent needs. Checking the
// list of rights is not enough: a new version of Harbor may list a right for all projects, and still refuse
// the request. It returns nil if the site has no image.
func (d *Doctor) checkImageAccess(ctx context.Context, client *harbor.Client, setupCommand string) []Check {
	const name = "registry: read an image"
	ref, digest := d.anyImage()
	if digest == "" {
		return nil
	}

	_, pullErr := d.Registry.Observe(ctx, ref)
	_, readErr := d.Registry.PushTime(ctx, ref.Repository, ref.Tag, digest)
	_, listErr := client.HasTags(ctx, d.Registry.Store.Name(ref.Repository))
	errByRight := map[string]error{"repository pull": pullErr, "artifact read": readErr, "artifact list": listErr}

	var refused []string
	for right, err := range errByRight {
		if local.IsTemporary(err) {
			return []Check{Unknown(name, d.Explainer.Summarize(err))}
		}
		isDenied := errors.Is(err, registry.ErrUnauthorized) || errors.Is(err, registry.ErrDenied)
		if isDenied || harbor.IsForbidden(err) {
			refused = append(refused, right)
		}
	}

	if len(refused) > 0 {
		slices.Sort(refused)
		detail := "Harbor refuses " + strings.Join(refused, ", ") + " outside of fanout's own project"
		return []Check{Warn(name, detail, asAdministrator+setupCommand)}
	}
	return []Check{pass(name, "Harbor refuses no request for an image outside of fanout's own project")}
}

// anyImage returns some ref that has an image at this site, and the digest of that image. The digest is empty if
// there is no such ref.
func (d *Doctor) anyImage() (ref catalog.Ref, digest string) {
	// The error is ignored, since another check reports a failing store.
	_ = d.Refs.Each(func(r catalog.Ref, st refs.Stored) (goOn bool) {
		ref = r
		digest = st.Base // the digest that this site last delivered for the ref
		return digest == ""
	})
	return ref, digest
}

// checkAccount checks when the agent's robot account expires. rights are the rights that the account can have
// in this version of Harbor. The expiry can be read only if they include a right for robots. It returns nil if
// the account is not a system-wide robot account.
func (d *Doctor) checkAccount(
	ctx context.Context, client *harbor.Client, rights []harbor.Right, setupCommand string,
) []Check {
	const name = "registry: account in Harbor"
	if !slices.ContainsFunc(rights, func(r harbor.Right) bool { return r.Resource == "robot" }) {
		return []Check{pass(name,
			"Harbor before 2.12 does not tell an account when it expires; its administrator sees that with: "+
				setupCommand+" --dry-run")}
	}

	robot, err := client.OwnRobot(ctx)
	refusal := new(harbor.Error)
	switch {
	case errors.As(err, &refusal) && refusal.Status == http.StatusForbidden:
		return []Check{Warn(name, "it lacks the right robot list, so the agent can't warn before it expires",
			asAdministrator+setupCommand)}
	case err != nil:
		return []Check{Unknown(name, "Harbor does not tell when it expires: "+wording.Error(err))}
	case robot == nil:
		return nil
	case robot.Expiry().IsZero():
		return []Check{pass(name, robot.Name+" does not expire").withCause(cause.AccountExpires)}
	}

	// The check passes while the expiry is far away. Otherwise applyProblems makes it a warning or a failure, and
	// only then keeps its fix.
	end := robot.Expiry()
	check := pass(name, robot.Name+" expires on "+end.Format(time.DateOnly)+"; then this site receives and publishes nothing")
	check.Fix = "extend it in Harbor, or let it never expire: " + asAdministrator + setupCommand
	lifetime := notice.AccountLifetime(robot.Duration, time.Until(end))
	problems := problem.OfExpiry(notice.Account, end, lifetime, d.Env.Now())
	return []Check{applyProblems(check.withCause(cause.AccountExpires), problems)}
}

// withoutWebhooksText is the consequence of a webhook that is missing, or does not arrive.
const withoutWebhooksText = "pushes are found only by the sweep"

// checkProjectWebhooks checks whether each project has a webhook.
func (d *Doctor) checkProjectWebhooks(
	ctx context.Context, client *harbor.Client, projects []harbor.Project, setupCommand string,
) Check {
	const name = projectWebhooksCheckName
	fix := asAdministrator + setupCommand
	if len(projects) == 0 {
		return Unknown(name, "Harbor shows the agent no project")
	}
	if managesWebhooks := d.Config.Webhook.URL != ""; managesWebhooks {
		return d.checkManagedWebhooks(ctx, fix)
	}

	withoutWebhook, err := client.WithoutWebhook(ctx, projects)
	switch {
	case err != nil:
		return Warn(name, "the account may not see whether each project has one", fix)
	case len(withoutWebhook) > 0:
		names := phrase.List(withoutWebhook, maxNamedProjects)
		return Warn(name, fmt.Sprintf("missing in %s, so %s", names, withoutWebhooksText), fix)
	}
	return pass(name, "each project has one")
}

// checkManagedWebhooks is checkProjectWebhooks for an agent that manages the webhooks itself. It creates the
// missing ones, and tests whether Harbor can reach this agent. fix is the usual advice if they can't be created.
func (d *Doctor) checkManagedWebhooks(ctx context.Context, fix string) Check {
	const name = projectWebhooksCheckName

	// Check all projects again, including those whose webhook was correct a short time ago.
	if err := d.Webhooks.Ensure(ctx, true /* recheckAll */); err != nil {
		if harborrights.RefusesAddress(err) {
			fix = fixAllowWebhooks
		}
		return Warn(name, "the agent can't give all projects a webhook, so "+withoutWebhooksText+": "+wording.Error(err), fix)
	}

	arrives, whyUntested := d.testWebhook(ctx)
	switch {
	case whyUntested != "":
		return pass(name, fmt.Sprintf(
			"each project has a webhook to %s; whether Harbor reaches that address was not tested, since %s",
			d.Config.Webhook.URL, whyUntested))
	case !arrives:
		return Warn(name, "Harbor did not report a push to "+d.Config.Webhook.URL+", so "+withoutWebhooksText,
			"let Harbor's containers reach that address, or set another one with: "+
				d.Explainer.HarborSetup(true /* updateConfig */)+" --webhook ADDRESS; "+
				"check that its jobservice runs; "+fixAllowWebhooks)
	}
	return pass(name, "each project reports its pushes to "+d.Config.Webhook.URL)
}

// checkRemovedMembers warns about each removed member to which Harbor still sends webhooks. Harbor retries
// each of these webhooks, and the member's account still works. It is enough to look at one project, since a
// member adds its webhook to all projects.
func (d *Doctor) checkRemovedMembers(
	ctx context.Context, client *harbor.Client, projects []harbor.Project,
) (out []Check) {
	if len(projects) == 0 {
		return nil
	}

	// The error is ignored, since checkProjectWebhooks reports it.
	sites, _ := client.WebhookSites(ctx, projects[0])
	for _, site := range sites {
		if d.Node.Catalog().Member(site).GetRemoved() {
			command := harbor.SetupCommand(d.Config.Registry.URL, d.Explainer.ConfigFile, false /* write */)
			out = append(out, Warn("removed members", "Harbor still sends webhooks to "+site+", which was removed",
				asAdministrator+command+" --remove --site "+site))
		}
	}
	return out
}

// testWebhook reports whether Harbor's webhooks reach this agent. If no webhook was accepted recently, it
// pushes a test manifest and waits for the webhook of that push. If it can't push, whyUntested contains the
// reason, and arrives has no meaning.
//
// A webhook that this agent refuses counts as arrived, and CheckWebhooks reports the refusal.
func (d *Doctor) testWebhook(ctx context.Context) (arrives bool, whyUntested string) {
	began := time.Now()
	hooks := &d.Publisher.Webhooks
	if hooks.AcceptedSince(began.Add(-recentHookAge)) {
		return true, ""
	}
	if d.Desired.Shadows(registry.ScratchRepository) {
		return false, "the agent pushes nothing in shadow mode"
	}

	tag := registry.MarkerTag(d.Config.Site)
	manifest := local.OwnManifest("io.fanout.doctor", d.Config.Site)
	if d.Registry.PutOwnManifest(ctx, registry.ScratchRepository, tag, manifest) != nil {
		return false, "the agent's test push failed"
	}

	waitCtx, cancel := context.WithTimeout(ctx, cmp.Or(d.HookWait, HookWait))
	defer cancel()
	arrives = hooks.AwaitAccepted(waitCtx, began) || hooks.Refusal().Count > 0

	// If the deletion fails, the tag stays until the next run of doctor. CheckRights reports that failure.
	_ = d.Registry.DeleteTag(context.WithoutCancel(ctx), registry.ScratchRepository, tag)
	return arrives, ""
}
