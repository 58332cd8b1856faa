package admin

import (
	"context"
	"errors"
	"io/fs"
	"time"

	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/auth/htpasswd"
	"github.com/fanout-io/fanout/internal/domain/commonkeys"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
)

// credentialsTimeout limits the search for credentials in the whole tree.
const credentialsTimeout = 8 * time.Second

// person is a user who may have several names.
type person struct {
	name   string
	people []*catalogv1.Person // the access table's list of which names belong to the same person
}

// hasName reports whether a name belongs to the person.
func (p person) hasName(name string) bool {
	// Reuse the comparison of names in MayApprove, which refuses a person who approves their own rollout under
	// any of their names. So an error means that both names belong to one person. The empty binding is needed
	// because MayApprove applies this rule only to a table with at least one binding.
	table := &catalogv1.Access{People: p.people, Bindings: []*catalogv1.AccessBinding{{}}}
	return access.MayApprove(table, access.Person{Name: name}, p.name) != nil
}

// Credentials finds the credentials of a person that stay valid when their certificates are revoked, such as
// passwords and tokens. Only agents call it. With the field Here, it searches only this member. Otherwise it
// searches this group and all groups below it.
func (s *AccessHandlers) Credentials(
	ctx context.Context, req *adminv1.CredentialsRequest,
) (*adminv1.CredentialsResponse, error) {
	who := person{req.GetUser(), req.GetPeople()}
	if req.GetHere() {
		return s.ownCredentials(who), nil
	}
	return s.gatherCredentials(ctx, who), nil
}

// gatherCredentials searches this group and all groups below it for the credentials of a person. It must run
// at the leader. Each child group searches its own subtree, so each link carries only one request.
func (s *AccessHandlers) gatherCredentials(ctx context.Context, who person) *adminv1.CredentialsResponse {
	ctx, cancel := route.WithTierTimeout(ctx, credentialsTimeout)
	defer cancel()

	const asAgent = "" // The request is not made on behalf of a user, because users may not call Credentials.
	everyMember := func(*treev1.SiteHealth) bool { return true }
	everyGroup := func(string) bool { return true }
	answers, absent := route.Each(ctx, s.Router, asAgent, everyMember, everyGroup,
		func(ctx context.Context, c adminv1.AdminServiceClient, group string) (*adminv1.CredentialsResponse, error) {
			return c.Credentials(ctx, &adminv1.CredentialsRequest{
				User:   who.name,
				People: who.people,
				Here:   group == s.Config.Group,
			})
		})

	found := s.ownCredentials(who)
	found.Absent = absent
	for _, t := range s.reporterTokens() {
		if who.hasName(t.GetCreatedBy()) {
			reporter := &adminv1.CredentialsResponse_Reporter{Group: s.Config.Group, Token: t}
			found.Reporters = append(found.Reporters, reporter)
		}
	}

	for _, answer := range answers {
		proto.Merge(found, answer)
	}
	return found
}

// ownCredentials returns the credentials of a person that this member's own files contain. A file that can't
// be read is listed in the response.
func (s *AccessHandlers) ownCredentials(who person) *adminv1.CredentialsResponse {
	found := &adminv1.CredentialsResponse{}
	if server := s.Config.OIDC.Issuer; server != "" {
		found.LoginServers = []string{server}
	}

	passwordsErr := s.addPasswords(found, who)
	auditLogErr := s.addTokenCalls(found, who)
	for _, err := range []error{passwordsErr, auditLogErr} {
		if err != nil {
			found.Unreadable = append(found.Unreadable,
				&adminv1.Absent{Group: s.Config.Group, Site: s.Config.Site, Reason: wording.OneLine(err.Error())})
		}
	}
	return found
}

// addPasswords adds the person's entries in the password file of the embedded registry to found. A standby is
// searched, too, because it keeps that file for the day when it takes over.
func (s *AccessHandlers) addPasswords(found *adminv1.CredentialsResponse, who person) error {
	file, _ := commonkeys.PasswordFile(s.Config)
	if file == "" {
		return nil
	}

	content, err := files.ReadFile(file)
	if s.Config.Raft.Standby && errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	users, err := htpasswd.Parse(file, content)
	if err != nil {
		return err
	}

	for _, name := range users.Names() {
		if who.hasName(name) {
			found.Passwords = append(found.Passwords, &adminv1.CredentialsResponse_Password{
				Site: s.Config.Site,
				File: file,
				User: name,
			})
		}
	}
	return nil
}

// addTokenCalls adds two kinds of entries from this member's audit log to found. It adds nothing outside
// headquarters.
//   - The calls in which the person created a join token. The catalog can't provide these tokens, because it
//     forgets a token when the token expires or its creator loses the role.
//   - All successful joins, with anybody's token. One member may create a token and another may admit its
//     holder, so only the leader can match the joins with the tokens.
func (s *AccessHandlers) addTokenCalls(found *adminv1.CredentialsResponse, who person) error {
	if !s.Config.Headquarters() {
		return nil
	}

	entries, err := s.ownCalls(&adminv1.CallsRequest{})
	for _, c := range entries {
		switch {
		case c.GetAction() == "Join" && c.GetResult() == calls.Done:
			found.Joins = append(found.Joins, c)
		case c.GetAction() == "CreateToken" && c.GetResult() != calls.Denied && who.hasName(c.GetUser()):
			// A call that did not succeed counts, too, since a call that timed out may have stored its token.
			found.TokenCalls = append(found.TokenCalls, c)
		}
	}
	return err
}
