package diagnose

import (
	"context"
	"fmt"

	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/access"
)

// checkAccess describes the roles that restrict calls to this agent. It never fails. If everybody with a
// certificate may do everything, withProblems later replaces the passed check with the problem "access-open".
func (d *Doctor) checkAccess() Check {
	const name = "access"
	table := d.Node.Catalog().Access()
	usesTLS := d.Identity != nil

	switch {
	case usesTLS && !d.Node.Replayed():
		// The roles are in the raft log, whose replay needs a leader (the "root" in the text).
		return Unknown(name, "the roles are not known until a root confirms the log; only the socket answers")
	case !access.Open(table):
		return pass(name, "roles apply: "+phrase.Count(len(table.GetBindings()), "binding"))
	case !usesTLS:
		return pass(name, "without TLS, only users of this machine can call the agent")
	}
	return pass(name, "no roles apply")
}

// checkLogin checks whether the OIDC server at which people log in answers. It returns nil if no such server
// is configured.
func (d *Doctor) checkLogin(ctx context.Context) []Check {
	const name = "login"
	if d.Login == nil {
		return nil
	}

	if err := d.Login.CheckReachable(ctx); err != nil {
		return []Check{Warn(name, fmt.Sprintf("%s can't be asked, so nobody can log in here: %s", d.Login.Issuer(),
			wording.FirstLine(err.Error())), "start that server, or correct oidc.issuer or oidc.caFile")}
	}
	return []Check{pass(name, "people log in at "+d.Login.Issuer())}
}
