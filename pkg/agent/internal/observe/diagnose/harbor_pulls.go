package diagnose

import (
	"context"

	"github.com/fanout-io/fanout/internal/app/install/harborrights"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// checkPullRobots warns about each robot account in Harbor that differs from the pull account that it
// implements. setupCommand is the "fanoutctl harbor setup" command for this site.
func (d *Doctor) checkPullRobots(ctx context.Context, client *harbor.Client, setupCommand string) (out []Check) {
	const name = "registry: pull accounts in Harbor"
	robots, err := d.Guard.CheckRobots(ctx, client)
	if err != nil {
		return []Check{Unknown(name, "Harbor does not list its robots: "+wording.Error(err))}
	}

	for _, r := range robots {
		out = append(out, Warn(name, r.Summary().GetText(), r.Fix(setupCommand).GetText()).withCause(r.State.Cause()))
	}
	return out
}

// checkPrivateProjects checks whether the agent has the right to make projects private. It returns nil if the
// settings do not ask for private projects.
func (d *Doctor) checkPrivateProjects(ctx context.Context, client *harbor.Client, setupCommand string) []Check {
	const name = "registry: private projects"
	if !d.Guard.ShouldMakePrivate() {
		return nil
	}

	mayMakePrivate, err := d.Guard.MayMakePrivate(ctx, client)
	switch {
	case err != nil:
		return []Check{Unknown(name, "Harbor does not tell the rights of the account: "+wording.Error(err))}
	case !mayMakePrivate:
		return []Check{Warn(name, "the settings require a login, but a public project stays public, since the account lacks "+
			harborrights.MakePrivate.String(), asAdministrator+setupCommand+" --follow-private")}
	}
	return []Check{pass(name, "the agent makes a project private if all its repositories are from fanout, and need a login")}
}
