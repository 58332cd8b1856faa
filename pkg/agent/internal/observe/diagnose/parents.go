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

// parentAnswer is what answers at an address of fabric.parents or fabric.fallbackParents.
type parentAnswer struct {
	addr     string
	fallback bool
	replaced bool // its member has left, and the group is attached without it
	accepts  bool // the port accepts connections, although the call has timed out
	id       *treev1.IdentifyResponse
	err      error
}

// checkParents checks whether the group is attached, and whether a possible parent answers at each configured address.
func (d *Doctor) checkParents(ctx context.Context) []Check {
	if d.Config.Headquarters() {
		return nil
	}
	above := d.Node.Above()
	roster := d.Node.Roster()
	addrs := above.Configured()
	former := slices.Concat(above.Parent.Former, above.Fallback.Former)
	answers := make([]parentAnswer, len(addrs))
	checks := inParallel(len(addrs), func(i int) Check {
		a := parentAnswer{addr: addrs[i], fallback: i >= len(above.Parent.Configured)}
		a.replaced = roster.Parent != "" && slices.Contains(former, a.addr)
		a.id, a.err = d.identify(ctx, addrs[i])
		a.accepts = status.Code(a.err) == codes.DeadlineExceeded && d.dial(ctx, a.addr) == nil
		answers[i] = a
		c := judgeParent(d.Config.Group, d.Config.Site, a)
		if proxy := d.Peers.Dialer.LastRoute(a.addr).Proxy; proxy != "" {
			c.Detail += "; the connection goes through the proxy " + proxy +
				" of the environment, since a direct one fails"
		}
		return c
	})
	if learned := above.Learned(); len(learned) > 0 {
		checks = append(checks, ok("learned parents", strings.Join(learned, ", ")))
	}
	if len(above.Fallback.Learned) > 0 { // the group may be attached there, although no configured address answers
		answers = append(answers, parentAnswer{fallback: true, id: &treev1.IdentifyResponse{Group: above.Fallback.Group}})
	}
	attachment := judgeAttachment(d.Config.Group, roster.Root, roster.Parent, answers)
	if why := d.Node.Detached(); why != "" && attachment.State == CheckFail {
		attachment.Detail += ": " + why
	}
	if cut := d.Node.Roster().CutOff; cut != nil && attachment.State == CheckOK {
		attachment = Warn(attachment.Name, fmt.Sprintf("%s; above, %s %s", attachment.Detail, cut.GetGroup(),
			overview.DescribeCutOff(cut)),
			"run fanoutctl doctor at an agent of "+cut.GetGroup()+"; nothing is wrong here")
	}
	return append([]Check{attachment.about(cause.NoParent)}, checks...)
}

// judgeAttachment checks to which group this one is attached. parent is empty if there is none, and root if there is no
// root that could attach the group.
func judgeAttachment(group, leader, parent string, answers []parentAnswer) Check {
	const name = "parent"
	own := grouppath.Parent(group)
	switch {
	case parent == own:
		return ok(name, "attached to "+parent)
	case parent == "" && leader == "":
		return Warn(name, "without a root the group is attached to no parent", "see the check of the quorum")
	case parent == "":
		return Fail(name, "the group is attached to no parent",
			"check which of fabric.parents answer; fanoutctl tree shows their errors")
	}
	configured := func(fallback bool) bool {
		return slices.ContainsFunc(answers, func(a parentAnswer) bool {
			return a.fallback == fallback &&
				a.id.GetGroup() == parent
		})
	}
	if configured(true) && !configured(false) {
		return Warn(name, fmt.Sprintf("attached to the fallback parent %s: %s could not be reached", parent, own),
			"start the agents of "+own+", or fix the network to them; the group returns to them by itself")
	}
	return Warn(name, fmt.Sprintf("attached to %s instead of %s, which neither knows this group nor forwards "+
		"content to it", parent, own), fixParents(own))
}

// fixParents returns the fix if fabric.parents names other groups than the one above.
func fixParents(own string) string {
	return fmt.Sprintf("name agents of %s in fabric.parents, and agents of groups further up in "+
		"fabric.fallbackParents; if there is no group %s, this is right", own, own)
}

// judgeParent checks what answers at an address. It should be an agent of the group above or, at a fallback address, of
// any group further up.
func judgeParent(group, site string, a parentAnswer) Check {
	if a.err != nil {
		// With TLS, the certificate of an unrelated agent says who it is, and no call reaches it.
		if id := peers.RefusedPeer(a.err); id != nil {
			a.id = id
			a.err = nil
		}
	}
	name := "parent at " + a.addr
	key := "fabric.parents"
	own := grouppath.Parent(group)
	if a.fallback {
		key = "fabric.fallbackParents"
	}
	there := a.id.GetGroup()
	who := fmt.Sprintf("%s of %s", a.id.GetSite(), there)
	replace := fmt.Sprintf("remove the address from %s, and name agents of %s there", key, own)
	if a.fallback {
		replace = fmt.Sprintf("remove the address from %s; it takes only agents of groups above %s", key, group)
	}
	switch {
	case a.replaced && !grouppath.Below(group, there):
		return ok(name, "no member has this address any more, and the site has learned the current ones")
	case a.err != nil:
		if detail, fix := peers.ExplainHandshake(a.err); detail != "" {
			return Warn(name, detail, fix)
		}
		if a.accepts {
			return Warn(name, "it does not answer, although its port is open", "if that agent works, the network may drop "+
				"large packets: correct its MTU, or set net.ipv4.tcp_mtu_probing=1 at both ends")
		}
		return Warn(name, "it does not answer ("+wording.Of(a.err)+")",
			"start that agent, fix the network to it, or remove the address from "+key)
	case there == group && a.id.GetSite() == site:
		return Warn(name, "it is this agent itself, which can't be its own parent", replace)
	case there == group:
		return Warn(name, fmt.Sprintf("it is %s, a member of this group, which can't be its parent",
			a.id.GetSite()), replace)
	case !grouppath.Below(group, there):
		return Warn(name, fmt.Sprintf("%s answers, which is not above %s and refuses it", who, group), replace)
	case !a.fallback && there != own:
		return Warn(name, fmt.Sprintf("%s answers, which is above %s", who, own), fixParents(own))
	}
	return ok(name, who+" answers")
}

// identify asks the agent at a fabric address for its group and site.
func (d *Doctor) identify(ctx context.Context, addr string) (*treev1.IdentifyResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, doctorTimeout)
	defer cancel()
	conn, err := d.Peers.Conn(ctx, addr)
	if err != nil {
		return nil, err
	}
	return treev1.NewTreeServiceClient(conn).Identify(ctx, &treev1.IdentifyRequest{})
}
