package issuer

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
)

// StandbyRole is the role of a standby in a list of members.
const StandbyRole = "standby"

// newStandbyToken implements NewToken for a standby: a witness of headquarters that never votes, and can take
// over.
func (i *Issuer) newStandbyToken(req *adminv1.CreateTokenRequest) (*catalogv1.JoinToken, error) {
	group := i.Config.Group
	site := req.GetSite()
	snap := i.Node.Catalog()
	member := snap.Member(site)
	// A member's incarnation, the random ID of its data, is empty until it has joined.
	isVoter := member.GetIncarnation() != "" && !member.GetRemoved() && !member.GetStandby()

	switch {
	case req.GetGroup() != "" && req.GetGroup() != group:
		return nil, status.Errorf(codes.InvalidArgument, "only headquarters, %s, can have a standby", group)
	case req.GetUser() != "" || len(req.GetRegistryHosts()) > 0:
		return nil, status.Error(codes.InvalidArgument, "a standby is a site without a registry")
	case snap.Level() < feature.Recovery:
		return nil, status.Errorf(codes.FailedPrecondition,
			"a standby needs feature level %d, and %s is at %d; upgrade all its agents",
			feature.Recovery, group, snap.Level())
	case isVoter:
		return nil, status.Errorf(codes.FailedPrecondition,
			"%s is a member with a vote; first run 'fanoutctl member remove %[1]s'", site)
	}
	return &catalogv1.JoinToken{Group: group, Site: site, Standby: true}, i.checkMayJoin(group, site)
}

// StandbyProblem returns the standby problem that the node reports, or else a problem with the standby's copy
// of the authority. It returns nil if there is neither.
func (i *Issuer) StandbyProblem() *sentence.Sentence {
	if problem := i.Node.StandbyProblem(); problem != nil {
		return problem
	}
	if !i.Config.Raft.Standby {
		return nil
	}

	if why := i.AuthorityProblem(); why != "" {
		return sentence.New("standby-authority", "the standby lacks the current certificate authority: %s", why)
	}
	// A takeover would fail without the authority, so the standby is not ready.
	if i.Config.Authority.Dir != "" && i.lacksAuthority() {
		return sentence.New("standby-awaits-authority", "the certificate authority has not reached the standby yet")
	}
	return nil
}
