package diagnose

import (
	"context"
	"errors"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/setup"
	"github.com/fanout-io/fanout/pkg/identity"
)

// checkAuthority checks whether certificates can still be renewed if a member of headquarters is lost. That
// requires a second member that has the certificate authority.
func (d *Doctor) checkAuthority(ctx context.Context) []Check {
	if !d.Config.Headquarters() {
		return nil
	}
	if d.Node.Catalog().Access().GetAuthority() == nil {
		return nil // the fabric does not issue its own certificates
	}

	ctx, cancel := context.WithTimeout(ctx, doctorTimeout)
	defer cancel()
	_, err := d.Issuer.Authority(ctx)
	if errors.Is(err, identity.ErrNotYetValid) {
		return []Check{Warn("authority", "this agent issues no certificates: "+wording.Error(err), setup.FixEarlyAuthority)}
	}

	// Any other error means that this agent has no usable authority, which is normal for some members.
	holders := authorityHolders{
		hasOwn:  err == nil,
		dir:     d.Config.Authority.Dir,
		problem: d.Issuer.AuthorityProblem(),
	}
	holders.holding, holders.lacking, holders.unreachable = d.askMembersForAuthority(ctx)

	check := holders.evaluate()
	if check.State == checkUnknown {
		return nil // other checks report the members that can't be asked
	}
	return []Check{check}
}

// askMembersForAuthority asks all other members at once whether they have the authority. It returns the sites
// that have it, that lack it, and that can't be asked.
func (d *Doctor) askMembersForAuthority(ctx context.Context) (holding, lacking, unreachable []string) {
	var others []*catalogv1.Member
	for _, m := range d.Node.Catalog().Members() {
		if m.GetSite() != d.Config.Site && m.GetFabricAddress() != "" {
			others = append(others, m)
		}
	}

	type answer struct {
		site string
		has  bool
		err  error
	}
	answers := inParallel(len(others), func(i int) answer {
		has, err := d.Issuer.PeerHasAuthority(ctx, others[i].GetFabricAddress())
		return answer{site: others[i].GetSite(), has: has, err: err}
	})

	for _, a := range answers {
		switch {
		case a.err != nil:
			unreachable = append(unreachable, a.site)
		case a.has:
			holding = append(holding, a.site)
		default:
			lacking = append(lacking, a.site)
		}
	}
	return holding, lacking, unreachable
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
