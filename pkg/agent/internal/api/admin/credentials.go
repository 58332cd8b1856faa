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
//
// Package access compares names only within MayApprove, which refuses people who approve their own rollout under
// any of their names. So hasName asks whether name could approve a rollout that the person has started.
func (p person) hasName(name string) bool {
	// A table without bindings would allow every approval, so this one gets an empty binding.
	table := &catalogv1.Access{People: p.people, Bindings: []*catalogv1.AccessBinding{{}}}
	selfApprovalErr := access.MayApprove(table, access.Person{Name: name}, p.name)
	return selfApprovalErr != nil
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
// at the leader.
func (s *AccessHandlers) gatherCredentials(ctx context.Context, who person) *adminv1.CredentialsResponse {
	ctx, cancel := route.WithTierTimeout(ctx, credentialsTimeout)
	defer cancel()
	answers, absent := s.askOthersForCredentials(ctx, who)

	found := s.ownCredentials(who)
	found.Absent = absent
	// The tokens of cluster reporters belong to the group, so only the leader adds them.
	for _, t := range s.reporterTokens() {
		if who.hasName(t.GetCreatedBy()) {
			reporter := &adminv1.CredentialsResponse_Reporter{Group: s.Config.Group, Token: t}
			found.Reporters = append(found.Reporters, reporter)
		}
	}

	for _, answer := range answers {
		proto.Merge(found, answer) // This appends the lists of answer to those of found.
	}
	return found
}

// askOthersForCredentials calls Credentials at the other members of this group, and at its child groups. absent
// lists those that did not answer.
func (s *AccessHandlers) askOthersForCredentials(
	ctx context.Context, who person,
) (answers []*adminv1.CredentialsResponse, absent []*adminv1.Absent) {
	ask := func(ctx context.Context, c adminv1.AdminServiceClient, group string) (*adminv1.CredentialsResponse, error) {
		// A member searches only itself. A child group searches its own subtree, so each link carries only one
		// request.
		isMember := group == s.Config.Group
		return c.Credentials(ctx, &adminv1.CredentialsRequest{User: who.name, People: who.people, Here: isMember})
	}

	const asAgent = "" // The request is not made on behalf of a user, because users may not call Credentials.
	everyMember := func(*treev1.SiteHealth) bool { return true }
	everyGroup := func(string) bool { return true }
	return route.Each(ctx, s.Router, asAgent, everyMember, everyGroup, ask)
}

// ownCredentials returns the credentials of a person that this member's own files contain. A file that can't
// be read is listed in the response.
func (s *AccessHandlers) ownCredentials(who person) *adminv1.CredentialsResponse {
	found := &adminv1.CredentialsResponse{}
	if server := s.Config.OIDC.Issuer; server != "" {
		// Only the login server knows whether the person has an account there, so it is always listed.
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
		return nil // A standby has a path for the file even if it has no such file.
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

	// After an error, the entries that were read are still added.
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
