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

	asAdministrator  = "as an administrator of Harbor, run: "
	fixAllowWebhooks = "if Harbor refuses private addresses, " + harborrights.AllowWebhooks
	// HookWait is how long Harbor may take to report a push: it looks for new ones every five seconds.
	HookWait = 8 * time.Second
	// recentHookAge is how long a webhook that arrived proves that others will.
	recentHookAge = time.Hour
)

// CheckHarbor checks the rights and the expiry of the robot account. At headquarters it also checks whether
// each project reports pushes.
func (d *Doctor) CheckHarbor(ctx context.Context) []Check {
	ctx, cancel := context.WithTimeout(ctx, rightsTimeout)
	defer cancel()
	client, err := d.Webhooks.Harbor()
	if client == nil && err == nil {
		return nil
	}
	var projects []harbor.Project
	if err == nil {
		projects, err = client.Projects(ctx)
	}
	if err != nil {
		return []Check{Unknown(harborRightsCheckName, "Harbor does not list its projects: "+wording.Error(err))}
	}
	version, err := client.Version(ctx)
	if err != nil {
		return []Check{Unknown(harborRightsCheckName, "Harbor does not tell its version: "+wording.Error(err))}
	}
	setupCommand := d.Explainer.HarborSetup(false)
	rights := harborrights.For(version, d.Config.Webhook.URL != "")
	var out []Check
	if err := harborrights.Check(version); err != nil {
		out = append(out, Warn(harborRightsCheckName, err.Error(), "after the upgrade, "+asAdministrator+setupCommand))
	} else if len(projects) > 0 {
		isUserProject := func(p harbor.Project) bool { return p.Name != naming.ProjectOf(registry.MarkerRepository) }
		project := projects[max(0, slices.IndexFunc(projects, isUserProject))] // CheckRights tries fanout's own
		out = append(out, checkHarborRights(ctx, client, project, rights, setupCommand))
		out = append(out, d.checkImageAccess(ctx, client, setupCommand)...)
	}
	out = append(out, d.checkAccount(ctx, client, rights, setupCommand)...)
	out = append(out, d.checkPrivateProjects(ctx, client, setupCommand)...)
	out = append(out, d.checkPullRobots(ctx, client, setupCommand)...)
	if d.Config.Headquarters() {
		out = append(out, d.checkProjectWebhooks(ctx, client, projects, setupCommand))
		out = append(out, d.checkRemovedMembers(ctx, client, projects)...)
	}
	if harborprojects.HasOtherHarbor(d.Config, d.Node.Catalog()) {
		out = append(out, pass("masters", "status compares the visibility, the robots and the tag rules that their agents may read; "+
			problem.NotCompared.GetText()))
	}
	return out
}

// checkHarborRights checks whether the account has its rights in a project.
func checkHarborRights(ctx context.Context, client *harbor.Client, project harbor.Project, rights []harbor.Right, setupCommand string) Check {
	missing, err := client.Missing(ctx, project, rights)
	if err != nil {
		return Unknown(harborRightsCheckName, "Harbor does not tell them: "+wording.Error(err))
	}
	uncheckedSystemRights := slices.DeleteFunc(slices.Clone(rights), func(r harbor.Right) bool { return !r.System })
	if robot, _ := client.OwnRobot(ctx); robot != nil { // checkAccount reports a failure
		missing = append(missing, robot.Lacks(uncheckedSystemRights)...)
		uncheckedSystemRights = nil
	}
	var texts []string
	for _, r := range missing {
		texts = append(texts, fmt.Sprintf("%s (%s)", r, r.For))
	}
	if len(texts) > 0 {
		return Warn(harborRightsCheckName, "the account lacks "+strings.Join(texts, ", "), asAdministrator+setupCommand)
	}
	for _, r := range uncheckedSystemRights {
		texts = append(texts, r.String())
	}
	detail := "the account has all that the agent needs in project " + project.Name
	if len(texts) > 0 {
		detail += "; Harbor does not tell whether it also has " + strings.Join(texts, ", ")
	}
	return pass(harborRightsCheckName, detail)
}

// checkImageAccess reads an image that this site has, in each way that the agent needs. A new version of Harbor may list a right
// for all projects, and still refuse it.
func (d *Doctor) checkImageAccess(ctx context.Context, client *harbor.Client, setupCommand string) []Check {
	const name = "registry: read an image"
	var ref catalog.Ref
	var digest string
	_ = d.Refs.Each(func(r catalog.Ref, st refs.Stored) bool { // another check reports a store that fails
		ref = r
		digest = st.Base
		return digest == ""
	})
	if digest == "" {
		return nil
	}
	_, pullErr := d.Registry.Observe(ctx, ref)
	_, readErr := d.Registry.PushTime(ctx, ref.Repository, ref.Tag, digest)
	_, listErr := client.HasTags(ctx, d.Registry.Store.Name(ref.Repository))
	var refused []string
	for right, err := range map[string]error{"repository pull": pullErr, "artifact read": readErr, "artifact list": listErr} {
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
		return []Check{Warn(name, "Harbor refuses "+strings.Join(refused, ", ")+" outside of fanout's own project", asAdministrator+setupCommand)}
	}
	return []Check{pass(name, "Harbor refuses no request for an image outside of fanout's own project")}
}

// checkAccount asks when the robot account expires. rights are those that it can have in this Harbor.
func (d *Doctor) checkAccount(ctx context.Context, client *harbor.Client, rights []harbor.Right, setupCommand string) []Check {
	const name = "registry: account in Harbor"
	if !slices.ContainsFunc(rights, func(r harbor.Right) bool { return r.Resource == "robot" }) {
		return []Check{pass(name, "Harbor before 2.12 does not tell an account when it expires; its administrator sees that with: "+
			setupCommand+" --dry-run")}
	}
	robot, err := client.OwnRobot(ctx)
	refusal := new(harbor.Error)
	switch {
	case errors.As(err, &refusal) && refusal.Status == http.StatusForbidden:
		return []Check{Warn(name, "it lacks the right robot list, so the agent can't warn before it expires", asAdministrator+setupCommand)}
	case err != nil:
		return []Check{Unknown(name, "Harbor does not tell when it expires: "+wording.Error(err))}
	case robot == nil:
		return nil
	case robot.Expiry().IsZero():
		return []Check{pass(name, robot.Name+" does not expire").withCause(cause.AccountExpires)}
	}
	end := robot.Expiry()
	check := pass(name, robot.Name+" expires on "+end.Format(time.DateOnly)+"; then this site receives and publishes nothing")
	check.Fix = "extend it in Harbor, or let it never expire: " + asAdministrator + setupCommand
	lifetime := notice.AccountLifetime(robot.Duration, time.Until(end))
	return []Check{applyProblems(check.withCause(cause.AccountExpires), problem.OfExpiry(notice.Account, end, lifetime, d.Env.Now()))}
}

// checkProjectWebhooks checks whether each project has a webhook, and whether Harbor reaches this agent.
func (d *Doctor) checkProjectWebhooks(ctx context.Context, client *harbor.Client, projects []harbor.Project, setupCommand string) Check {
	const name = projectWebhooksCheckName
	const consequence = "pushes are found only by the sweep"
	fix := asAdministrator + setupCommand
	if len(projects) == 0 {
		return Unknown(name, "Harbor shows the agent no project")
	}
	if d.Config.Webhook.URL != "" {
		if err := d.Webhooks.Ensure(ctx, true); err != nil {
			if harborrights.RefusesAddress(err) {
				fix = fixAllowWebhooks
			}
			return Warn(name, "the agent can't give all projects a webhook, so "+consequence+": "+wording.Error(err), fix)
		}
		arrives, whyUntested := d.testWebhook(ctx)
		switch {
		case whyUntested != "":
			return pass(name, fmt.Sprintf("each project has a webhook to %s; whether Harbor reaches that address was not tested, since %s", d.Config.Webhook.URL, whyUntested))
		case !arrives:
			return Warn(name, "Harbor did not report a push to "+d.Config.Webhook.URL+", so "+consequence,
				"let Harbor's containers reach that address, or set another one with: "+d.Explainer.HarborSetup(true)+" --webhook ADDRESS; "+
					"check that its jobservice runs; "+fixAllowWebhooks)
		}
		return pass(name, "each project reports its pushes to "+d.Config.Webhook.URL)
	}
	withoutWebhook, err := client.WithoutWebhook(ctx, projects)
	switch {
	case err != nil:
		return Warn(name, "the account may not see whether each project has one", fix)
	case len(withoutWebhook) > 0:
		return Warn(name, fmt.Sprintf("missing in %s, so %s", phrase.List(withoutWebhook, 10), consequence), fix)
	}
	return pass(name, "each project has one")
}

// checkRemovedMembers names the removed members that Harbor still notifies. It retries each of their webhooks, and
// their accounts still work. One project tells that, since a member gives its webhook to all.
func (d *Doctor) checkRemovedMembers(ctx context.Context, client *harbor.Client, projects []harbor.Project) (out []Check) {
	if len(projects) == 0 {
		return nil
	}
	sites, _ := client.WebhookSites(ctx, projects[0]) // checkProjectWebhooks reports a failure
	for _, site := range sites {
		if d.Node.Catalog().Member(site).GetRemoved() {
			command := harbor.SetupCommand(d.Config.Registry.URL, d.Explainer.ConfigFile, false)
			out = append(out, Warn("removed members", "Harbor still sends webhooks to "+site+", which was removed",
				asAdministrator+command+" --remove --site "+site))
		}
	}
	return out
}

// testWebhook reports whether Harbor reaches this agent. If no webhook came lately, it pushes something and waits for
// that one. If it can't push, untested says why: another check reports that, as it does a refused webhook.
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
	// If this fails, the tag stays until the next doctor, as the check of rights reports.
	_ = d.Registry.DeleteTag(context.WithoutCancel(ctx), registry.ScratchRepository, tag)
	return arrives, ""
}
