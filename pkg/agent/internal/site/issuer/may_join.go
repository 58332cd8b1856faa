package issuer

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/hosts"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/join"
)

// userLifetime is the default lifetime of a user's certificate.
const userLifetime = 90 * 24 * time.Hour

// NewToken checks a request for a join token, and returns a token with the fields that describe whom it
// admits: a user, a site, or a standby (a member of headquarters that never votes). The caller sets the
// remaining fields. The token must not be used if there is an error.
func (i *Issuer) NewToken(req *adminv1.CreateTokenRequest) (token *catalogv1.JoinToken, err error) {
	if req.GetStandby() {
		return i.newStandbyToken(req)
	}

	if user := (identity.ID{User: req.GetUser()}); user.IsUser() {
		return i.newUserToken(req, user)
	}

	token = &catalogv1.JoinToken{Group: req.GetGroup(), Site: req.GetSite()}
	if token.RegistryHosts, err = hosts.Parse(req.GetRegistryHosts()); err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	return token, cmp.Or(i.checkMayJoin(token.GetGroup(), token.GetSite()), i.checkHosts(token, req.GetShareHosts()))
}

// newUserToken is NewToken for a user.
func (i *Issuer) newUserToken(req *adminv1.CreateTokenRequest, user identity.ID) (*catalogv1.JoinToken, error) {
	if user.Validate() != nil {
		return nil, status.Errorf(codes.InvalidArgument, "%.80q is not a valid user name; use at most 63 letters, "+
			"digits, '.', '_' and '-'", user.User)
	}

	lifetime := cmp.Or(req.GetCertificateLifetime().AsDuration(), userLifetime)
	hasSiteFields := req.GetGroup() != "" || req.GetSite() != "" || len(req.GetRegistryHosts()) > 0
	if hasSiteFields || lifetime < 0 {
		return nil, status.Error(codes.InvalidArgument, "the token of a user has only a name and a positive lifetime")
	}

	// In a user's token, Group is the path of headquarters, and Site is the user's ID.
	return &catalogv1.JoinToken{
		Group:               i.Config.Group,
		Site:                user.String(),
		User:                user.User,
		CertificateLifetime: durationpb.New(lifetime),
	}, nil
}

// checkHosts returns an error if one of a token's registry hosts (the host names of the new site's registry)
// belongs to another site, or is in another site's token. It uses the catalog, which also lists the sites that
// are offline. If shareInGroup is true, the sites of the token's own group may have the same hosts.
func (i *Issuer) checkHosts(token *catalogv1.JoinToken, shareInGroup bool) error {
	for _, taken := range i.takenHosts() {
		mayShare := shareInGroup && taken.group == token.GetGroup()
		if taken.site == token.GetSite() || mayShare {
			continue
		}
		if slices.Contains(token.GetRegistryHosts(), taken.host) {
			return status.Errorf(codes.FailedPrecondition, "%s is a host of site %s; choose another one, or %s",
				taken.host, taken.site, taken.fix)
		}
	}
	return nil
}

// takenHost is a host name that belongs to a site, or is in a site's token.
type takenHost struct {
	group, site, host string
	// fix says how to free the host name.
	fix string
}

// takenHosts returns the hosts of this group's members, of the sites below, and of the tokens that have not ended.
func (i *Issuer) takenHosts() (taken []takenHost) {
	snap := i.Node.Catalog()
	for _, m := range snap.Members() {
		taken = append(taken, hostsOfSite(i.Config.Group, m.GetSite(), m.GetRegistryUrls()...)...)

		// The host of a member's fabric address is taken, too. "//" turns the address into a URL.
		fabricURL := "//" + m.GetFabricAddress()
		if hosts.IsRemote(hosts.OfURL(fabricURL)) {
			taken = append(taken, hostsOfSite(i.Config.Group, m.GetSite(), fabricURL)...)
		}
	}

	for g := range snap.Groups() {
		for _, s := range g.GetSites() {
			taken = append(taken, hostsOfSite(g.GetPath(), s.GetSite(), s.GetRegistryUrls()...)...)
		}
	}

	for _, token := range snap.Tokens() {
		for _, host := range token.GetRegistryHosts() {
			if token.GetEndsAt().AsTime().After(i.Env.Now()) {
				fix := "delete that site's token with 'fanoutctl token delete " + join.TokenID(token.GetKey()) + "'"
				taken = append(taken, takenHost{group: token.GetGroup(), site: token.GetSite(), host: host, fix: fix})
			}
		}
	}
	return taken
}

// hostsOfSite returns the host of each URL, as taken by an existing site.
func hostsOfSite(group, site string, urls ...string) (taken []takenHost) {
	const fix = "if that site is gone, remove it with 'fanoutctl member remove' or 'fanoutctl group forget'"
	for _, url := range urls {
		taken = append(taken, takenHost{group: group, site: site, host: hosts.OfURL(url), fix: fix})
	}
	return taken
}

// checkMayJoin returns an error if the name of a site or the path of its group is invalid, or if another group
// has a site with that name.
func (i *Issuer) checkMayJoin(group, site string) error {
	if !config.ValidSite(site) {
		return status.Errorf(codes.InvalidArgument,
			"%q is not a valid site name; use at most 63 lower-case letters, digits, '.', '_' and '-'", site)
	}
	if !grouppath.Valid(group) || !grouppath.Within(group, i.Config.Group) {
		return status.Errorf(codes.InvalidArgument,
			"%q is not a valid group; write a path that begins with %s, such as %[2]s/guangdong", group, i.Config.Group)
	}

	for _, h := range i.Node.Health().Sites {
		if h.GetSite() == site && h.GetGroup() != group {
			return status.Errorf(codes.FailedPrecondition, "site %s already exists in group %s, and names are unique",
				site, h.GetGroup())
		}
	}
	return nil
}
