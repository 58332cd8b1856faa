package diagnose

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
)

// parentAnswer is the result of asking the agent at an address of fabric.parents or fabric.fallbackParents for
// its identity. A fallback parent is a group further up, to which a group attaches while it can't reach its direct
// parent.
type parentAnswer struct {
	addr string
	// isFallback is true for an address of a fallback parent.
	isFallback bool
	// isReplaced is true if the member at this address has left its group, and this site's group has attached
	// without it.
	isReplaced bool
	// isPortOpen is true if the request timed out, although the port accepts connections.
	isPortOpen bool
	// proxy is the proxy through which the connection went, or "" if it was direct.
	proxy string

	identity *treev1.IdentifyResponse
	err      error
}

// checkParents checks whether the group is attached to its parent, and whether a suitable parent answers at
// each configured address. It returns nil at headquarters.
//
// The site also learns the addresses of the current members of the groups above. The learned addresses are
// listed, but not probed.
func (d *Doctor) checkParents(ctx context.Context) (checks []Check) {
	if d.Config.Headquarters() {
		return nil
	}

	above := d.Node.Above()
	roster := d.Node.Roster()
	isAttached := roster.Parent != ""
	formerAddrs := slices.Concat(above.Parent.Former, above.Fallback.Former)

	addrs := above.Configured() // those of fabric.parents, followed by those of fabric.fallbackParents
	answers := inParallel(len(addrs), func(i int) parentAnswer {
		a := d.askParent(ctx, addrs[i])
		a.isFallback = i >= len(above.Parent.Configured)
		a.isReplaced = isAttached && slices.Contains(formerAddrs, a.addr)
		return a
	})

	for _, a := range answers {
		c := evaluateParent(d.Config.Group, d.Config.Site, a)
		if a.proxy != "" {
			c.Detail += "; the connection goes through the proxy " + a.proxy +
				" of the environment, since a direct one fails"
		}
		checks = append(checks, c)
	}
	if learned := above.Learned(); len(learned) > 0 {
		checks = append(checks, pass("learned parents", strings.Join(learned, ", ")))
	}

	// The group may be attached to a fallback parent at a learned address, which was not probed. Add an answer
	// for that parent, so that evaluateAttachment recognizes it as a fallback.
	if len(above.Fallback.Learned) > 0 {
		identity := &treev1.IdentifyResponse{Group: above.Fallback.Group}
		answers = append(answers, parentAnswer{isFallback: true, identity: identity})
	}
	attachment := d.refineAttachment(evaluateAttachment(d.Config.Group, roster.Root, roster.Parent, answers))
	return append([]Check{attachment.withCause(cause.NoParent)}, checks...)
}

// askParent asks who answers at a configured address.
func (d *Doctor) askParent(ctx context.Context, addr string) parentAnswer {
	a := parentAnswer{addr: addr}
	a.identity, a.err = d.identify(ctx, addr)
	if status.Code(a.err) == codes.DeadlineExceeded {
		a.isPortOpen = d.dial(ctx, addr) == nil
	}
	a.proxy = d.Peers.Dialer.LastRoute(addr).Proxy
	return a
}

// refineAttachment adds to the result of evaluateAttachment why the group is detached, or that a group above it
// is cut off from its own parent.
func (d *Doctor) refineAttachment(c Check) Check {
	if why := d.Node.Detached(); why != "" && c.State == CheckFail {
		c.Detail += ": " + why
	}
	if cut := d.Node.Roster().CutOff; cut != nil && c.State == CheckOK {
		detail := fmt.Sprintf("%s; above, %s %s", c.Detail, cut.GetGroup(), overview.DescribeCutOff(cut))
		return Warn(c.Name, detail, "run fanoutctl doctor at an agent of "+cut.GetGroup()+"; nothing is wrong here")
	}
	return c
}

// evaluateAttachment checks whether a group is attached to its direct parent, which is hq for the group hq/gd.
// parent is the group to which it is attached now, or "" if there is none. leader is "" if the group has no
// leader. Only a leader can attach a group.
func evaluateAttachment(group, leader, parent string, answers []parentAnswer) Check {
	const name = "parent"
	directParent := grouppath.Parent(group)
	switch {
	case parent == directParent:
		return pass(name, "attached to "+parent)
	case parent == "" && leader == "":
		return Warn(name, "without a root the group is attached to no parent", "see the check of the quorum")
	case parent == "":
		return Fail(name, "the group is attached to no parent",
			"check which of fabric.parents answer; fanoutctl tree shows their errors")
	}

	// The group is attached to another group than its direct parent. That is temporary if the other group is
	// configured only as a fallback.
	if isOnlyFallback(parent, answers) {
		return Warn(name, fmt.Sprintf("attached to the fallback parent %s: %s could not be reached", parent, directParent),
			"start the agents of "+directParent+", or fix the network to them; the group returns to them by itself")
	}
	return Warn(name, fmt.Sprintf("attached to %s instead of %s, which neither knows this group nor forwards "+
		"content to it", parent, directParent), fixParents(directParent))
}

// isOnlyFallback reports whether a group has answered at a fallback address, and at no other address.
func isOnlyFallback(group string, answers []parentAnswer) bool {
	hasAnswered := false
	for _, a := range answers {
		if a.identity.GetGroup() != group {
			continue
		}
		if !a.isFallback {
			return false
		}
		hasAnswered = true
	}
	return hasAnswered
}

// fixParents returns the fix for the case that fabric.parents names agents of another group than the direct
// parent.
func fixParents(directParent string) string {
	return fmt.Sprintf("name agents of %s in fabric.parents, and agents of groups further up in "+
		"fabric.fallbackParents; if there is no group %s, this is right", directParent, directParent)
}

// evaluateParent checks the answer from one configured address. group and site identify this agent. The answer
// should come from an agent of the direct parent or, at a fallback address, of any group above this one.
func evaluateParent(group, site string, answer parentAnswer) Check {
	if answer.err != nil {
		// With TLS, the connection to an agent of an unrelated group fails before any call is made. But that
		// agent's certificate identifies it, so treat that identity as its answer.
		if id := peers.RefusedPeer(answer.err); id != nil {
			answer.identity = id
			answer.err = nil
		}
	}

	name := "parent at " + answer.addr
	directParent := grouppath.Parent(group)
	fixRemove := answer.fixRemove(group)
	peerGroup := answer.identity.GetGroup()
	peer := fmt.Sprintf("%s of %s", answer.identity.GetSite(), peerGroup)
	peerIsAbove := grouppath.Below(group, peerGroup)

	switch {
	case answer.isReplaced && !peerIsAbove:
		return pass(name, "no member has this address any more, and the site has learned the current ones")
	case answer.err != nil:
		return warnSilentParent(name, answer)
	case peerGroup == group && answer.identity.GetSite() == site:
		return Warn(name, "it is this agent itself, which can't be its own parent", fixRemove)
	case peerGroup == group:
		return Warn(name, fmt.Sprintf("it is %s, a member of this group, which can't be its parent",
			answer.identity.GetSite()), fixRemove)
	case !peerIsAbove:
		return Warn(name, fmt.Sprintf("%s answers, which is not above %s and refuses it", peer, group), fixRemove)
	case !answer.isFallback && peerGroup != directParent:
		return Warn(name, fmt.Sprintf("%s answers, which is above %s", peer, directParent), fixParents(directParent))
	}
	return pass(name, peer+" answers")
}

// warnSilentParent returns the warning for an address at which the request has failed.
func warnSilentParent(name string, answer parentAnswer) Check {
	if detail, fix := peers.ExplainHandshake(answer.err); detail != "" {
		return Warn(name, detail, fix)
	}
	if answer.isPortOpen {
		return Warn(name, "it does not answer, although its port is open", "if that agent works, the network may drop "+
			"large packets: correct its MTU, or set net.ipv4.tcp_mtu_probing=1 at both ends")
	}
	return Warn(name, "it does not answer ("+wording.Of(answer.err)+")",
		"start that agent, fix the network to it, or remove the address from "+answer.configKey())
}

// configKey returns the configuration key that lists the address.
func (a parentAnswer) configKey() string {
	if a.isFallback {
		return "fabric.fallbackParents"
	}
	return "fabric.parents"
}

// fixRemove returns the fix that advises an agent of the given group to remove the address.
func (a parentAnswer) fixRemove(group string) string {
	if a.isFallback {
		return fmt.Sprintf("remove the address from %s; it takes only agents of groups above %s", a.configKey(), group)
	}
	return fmt.Sprintf("remove the address from %s, and name agents of %s there", a.configKey(), grouppath.Parent(group))
}

// identify asks the agent at a fabric address for its group and its site name.
func (d *Doctor) identify(ctx context.Context, addr string) (*treev1.IdentifyResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, doctorTimeout)
	defer cancel()
	conn, err := d.Peers.Conn(ctx, addr)
	if err != nil {
		return nil, err
	}
	return treev1.NewTreeServiceClient(conn).Identify(ctx, &treev1.IdentifyRequest{})
}
