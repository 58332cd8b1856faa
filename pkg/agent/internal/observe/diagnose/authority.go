package diagnose

import (
	"context"
	"errors"
	"strings"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/setup"
	"github.com/fanout-io/fanout/pkg/identity"
)

// checkAuthority checks whether certificates can still be renewed if a member of headquarters is lost. That
// requires a second member that has the certificate authority. It returns nil below headquarters, if the
// fabric does not issue its own certificates, and if the result depends on members that can't be asked.
func (d *Doctor) checkAuthority(ctx context.Context) []Check {
	if !d.Config.Headquarters() || d.Node.Catalog().Access().GetAuthority() == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, doctorTimeout)
	defer cancel()
	// An error means that this agent has no usable authority. That is normal for some members, so it only sets
	// hasOwn below.
	_, err := d.Issuer.Authority(ctx)
	if errors.Is(err, identity.ErrNotYetValid) {
		return []Check{Warn("authority", "this agent issues no certificates: "+wording.Error(err), setup.FixEarlyAuthority)}
	}
	holders := authorityHolders{
		hasOwn:  err == nil,
		dir:     d.Config.Authority.Dir,
		problem: d.Issuer.AuthorityProblem(),
	}

	// Ask the other members whether they have the authority. Each answer is carried in a Check: CheckOK means
	// yes, CheckFail means no, and checkUnknown means that the member can't be asked.
	var sites, addrs []string
	for _, m := range d.Node.Catalog().Members() {
		if m.GetSite() != d.Config.Site && m.GetFabricAddress() != "" {
			sites = append(sites, m.GetSite())
			addrs = append(addrs, m.GetFabricAddress())
		}
	}
	results := inParallel(len(sites), func(i int) Check {
		has, err := d.Issuer.PeerHasAuthority(ctx, addrs[i])
		switch {
		case err != nil:
			return Check{State: checkUnknown}
		case has:
			return Check{State: CheckOK}
		}
		return Check{State: CheckFail}
	})

	for i, result := range results {
		switch result.State {
		case CheckOK:
			holders.holding = append(holders.holding, sites[i])
		case CheckFail:
			holders.lacking = append(holders.lacking, sites[i])
		default:
			holders.unreachable = append(holders.unreachable, sites[i])
		}
	}

	// Leave out an unknown result, since other checks report the members that can't be asked.
	if c := holders.evaluate(); c.State != checkUnknown {
		return []Check{c}
	}
	return nil
}

// authorityHolders describes which members of headquarters have the current certificate authority.
type authorityHolders struct {
	// hasOwn is true if this site has the authority.
	hasOwn bool
	// dir is the setting authority.dir of this site.
	dir string
	// problem is why this site does not have the authority although it should. It may be empty.
	problem string

	// These are the other members that have the authority, that lack it, and that could not be asked.
	holding, lacking, unreachable []string
}

// evaluate returns the result of the check "authority". The check passes if another member has the authority, or
// if this site has it and is the only member. The first case that applies decides.
func (h authorityHolders) evaluate() Check {
	const name = "authority"
	holdingSites := strings.Join(h.holding, ", ")
	failsToGetAuthority := !h.hasOwn && h.dir != "" && h.problem != ""

	switch {
	case failsToGetAuthority:
		return Warn(name, "this agent issues no certificates: "+wording.OneLine(h.problem),
			"let the agent's user write to "+h.dir+
				", and move away what does not belong there; then the agent gets the authority from another member")
	case h.hasOwn && len(h.holding) > 0:
		return pass(name, "this site issues certificates, and so does "+holdingSites)
	case len(h.holding) > 0:
		return pass(name, holdingSites+" issues certificates")
	case h.hasOwn && len(h.lacking) > 0:
		return Warn(name, "only this site can issue certificates: if its disk is lost, none renews any more",
			"set authority.dir at "+strings.Join(h.lacking, ", ")+
				" to a directory such as /etc/fanout/ca, and restart the agent, which copies the authority")
	case len(h.unreachable) > 0:
		return Unknown(name, strings.Join(h.unreachable, ", ")+" can't be asked for the authority now")
	case h.hasOwn:
		return pass(name, "this site issues certificates")
	}
	return Fail(name, "no member of headquarters has the current authority, so no certificate renews",
		"copy its directory from a backup to authority.dir; if there is only an older one, run fanoutctl ca rotate there")
}
