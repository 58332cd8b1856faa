package pull

import (
	"bytes"
	"crypto/sha256"
	"maps"
	"regexp"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/auth/htpasswd"
	"github.com/fanout-io/fanout/internal/names/pattern"
)

// The verbs of a request that changes an account.
const (
	Create = "create" // adds an account with its first secret
	Update = "update" // changes the groups or the repositories
	Rotate = "rotate" // adds a second secret
	Finish = "finish" // revokes the older of two secrets
	Abort  = "abort"  // withdraws the newer of two secrets
	Revoke = "revoke" // revokes all secrets, and so the account
)

// maxAccountBytes limits the encoded size of all accounts, counted with one secret each. It leaves room for
// one account in each of 300 groups.
const maxAccountBytes = 64 << 10

// validName matches the names of Harbor's robot accounts, whatever their prefix, and other usual user names.
// It excludes the colon, which HTTP basic authentication does not allow in a name.
var validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._+$@#-]{0,127}$`)

// Edit is one request to change a pull account, which is a name and a secret with which nodes may pull. The
// request carries a secret only as its bcrypt hash.
type Edit struct {
	Request      *adminv1.ChangePullAccountRequest
	Actor        string // the user who makes the change
	Now          time.Time
	Headquarters string // the path of the top group
}

// Apply returns the change of the catalog that carries out the edit on t. It returns nil if t already contains
// the result, so a client can repeat a request whose response was lost. The errors are gRPC statuses.
//
// An account has one secret, or two during a rotation, the older one first. Finish and Revoke store a
// revocation, which ends all secrets of the account that were created up to a given time. The other verbs
// store the changed account.
func (e Edit) Apply(t Table) (*catalogv1.Change, error) {
	if err := e.validate(); err != nil {
		return nil, err
	}

	name := e.Request.GetName()
	account := proto.CloneOf(t.Account(name)) // a copy, since the steps below modify it
	if account == nil {
		return e.applyToMissingAccount(t)
	}
	if e.hasAddedSecretTo(account) {
		return nil, nil // the request repeats a Create or a Rotate that has succeeded
	}

	secretCount := len(account.GetSecrets())
	switch e.Request.GetVerb() {
	case Create:
		return nil, status.Errorf(codes.AlreadyExists, "the pull account %s exists; change it with 'fanoutctl pull-account "+
			"update', or give it a new secret with 'fanoutctl pull-account rotate'", name)
	case Rotate:
		if secretCount > 1 {
			return nil, status.Errorf(codes.FailedPrecondition, "%s has two secrets; when no client uses the older one any more, "+
				"end it with 'fanoutctl pull-account rotate --finish'; if the newer one is lost, withdraw it with --abort", name)
		}
		return e.changeThatStores(t, account)
	case Finish:
		if secretCount == 1 {
			return nil, nil // no rotation is in progress
		}
		olderSecret := account.GetSecrets()[0]
		return e.changeThatRevokes(olderSecret.GetCreatedAt().AsTime()), nil
	case Abort:
		if secretCount == 1 {
			return nil, nil // no rotation is in progress
		}
		// Remove the newer secret from the list, since a revocation would also end the older secret.
		account.Secrets = account.Secrets[:1]
		return e.changeThatStores(t, account)
	case Revoke:
		return e.changeThatRevokes(e.nextTime(t)), nil
	default: // Update
		return e.changeThatStores(t, account)
	}
}

// applyToMissingAccount is the part of Apply for an account that t does not have.
func (e Edit) applyToMissingAccount(t Table) (*catalogv1.Change, error) {
	name := e.Request.GetName()
	verb := e.Request.GetVerb()
	if verb == Create {
		return e.changeThatStores(t, &catalogv1.PullAccount{Name: name})
	}

	_, wasRevoked := t.revokedUntil[name]
	if verb == Revoke && wasRevoked {
		return nil, nil // the request repeats a Revoke that has succeeded
	}
	return nil, status.Errorf(codes.NotFound, "there is no pull account %s; see 'fanoutctl pull-account list'", name)
}

// validate returns an error for a request that is invalid regardless of the contents of the table.
func (e Edit) validate() error {
	invalid := func(format string, args ...any) error { return status.Errorf(codes.InvalidArgument, format, args...) }
	req := e.Request
	verb := req.GetVerb()
	hasGroupsAndRepositories := len(req.GetGroups()) > 0 && len(req.GetRepositories()) > 0

	switch {
	case !slices.Contains([]string{Create, Update, Rotate, Finish, Abort, Revoke}, verb):
		return invalid("%.40q is not a change of a pull account", verb)
	case !validName.MatchString(req.GetName()):
		return invalid("%.140q is not a name for an account; use up to 128 letters, digits and the characters . _ - + $ @ #, "+
			"as in 'robot$clusters'", req.GetName())
	case verb == Create && !hasGroupsAndRepositories:
		return invalid("a pull account needs groups and repositories; write '**' for all")
	}

	if e.addsSecret() {
		if err := htpasswd.CheckHash(req.GetHash()); err != nil {
			return invalid("the hash of the secret %v", err)
		}
	}

	for _, p := range req.GetGroups() {
		if err := pattern.Groups(e.Headquarters).Check(p); err != nil {
			return invalid("groups: %v", err)
		}
	}
	for _, p := range req.GetRepositories() {
		if err := pattern.Repositories.Check(p); err != nil {
			return invalid("repositories: %v", err)
		}
	}
	return nil
}

func (e Edit) addsSecret() bool {
	return e.Request.GetVerb() == Create || e.Request.GetVerb() == Rotate
}

// hasAddedSecretTo reports whether an earlier attempt of this edit has already added its secret to the
// account. Each hash has its own salt, so an equal hash can only come from the same request.
func (e Edit) hasAddedSecretTo(a *catalogv1.PullAccount) bool {
	if !e.addsSecret() {
		return false
	}

	// An account stores only the SHA-256 checksum of each hash.
	sum := sha256.Sum256(e.Request.GetHash())
	return slices.ContainsFunc(a.GetSecrets(), func(s *catalogv1.PullSecret) bool {
		return bytes.Equal(s.GetHashSum(), sum[:])
	})
}

// nextTime returns the timestamp for the edit. It is later than all timestamps of the account, even if the
// clock has gone back. So a revocation covers all secrets of the account, and no earlier revocation covers a
// new secret.
func (e Edit) nextTime(t Table) time.Time {
	// The table has no revoked secrets. So if the account has a secret, that is newer than its revocation.
	latest := t.revokedUntil[e.Request.GetName()]
	if secrets := t.Account(e.Request.GetName()).GetSecrets(); len(secrets) > 0 {
		latest = secrets[len(secrets)-1].GetCreatedAt().AsTime()
	}
	if e.Now.After(latest) {
		return e.Now
	}
	return latest.Add(time.Millisecond)
}

// changeThatRevokes returns the change that revokes the account's secrets that were created at or before until.
func (e Edit) changeThatRevokes(until time.Time) *catalogv1.Change {
	revoked := &catalogv1.Revocation{
		Id: revocationPrefix + e.Request.GetName(),
		At: timestamppb.New(until),
		By: e.Actor,
	}
	set := &catalogv1.SetRevocation{Revocation: revoked}
	return &catalogv1.Change{Kind: &catalogv1.Change_SetRevocation{SetRevocation: set}}
}

// changeThatStores gives account the groups, the repositories and the secret that the request has, if any. It
// returns the change that stores the result in t, or nil if t already has exactly that account.
func (e Edit) changeThatStores(t Table, account *catalogv1.PullAccount) (*catalogv1.Change, error) {
	req := e.Request
	if len(req.GetGroups()) > 0 {
		account.Groups = req.GetGroups()
	}
	if len(req.GetRepositories()) > 0 {
		account.Repositories = req.GetRepositories()
	}

	if e.addsSecret() {
		sum := sha256.Sum256(req.GetHash())
		account.Secrets = append(account.Secrets, &catalogv1.PullSecret{
			HashSum:   sum[:],
			CreatedAt: timestamppb.New(e.nextTime(t)),
			CreatedBy: e.Actor,
		})
		t = t.withHash(sum, req.GetHash())
	}

	if proto.Equal(account, t.Account(req.GetName())) {
		return nil, nil
	}

	t = t.withAccount(account)
	if size := t.accountBytes(); size > maxAccountBytes {
		return nil, status.Errorf(codes.InvalidArgument, "%d pull accounts take %d bytes, and at most %d are kept; revoke some, "+
			"or select groups and repositories by fewer patterns", len(t.Accounts), size, maxAccountBytes)
	}
	return t.Change(), nil
}

// withHash returns a copy of t that also has the hash of a secret, under the checksum sum.
func (t Table) withHash(sum [sha256.Size]byte, hash []byte) Table {
	t.hashes = maps.Clone(t.hashes)
	t.hashes[sum] = hash
	return t
}

// withAccount returns a copy of t in which account is added, or replaces the account with the same name.
func (t Table) withAccount(account *catalogv1.PullAccount) Table {
	t.Accounts = slices.Clone(t.Accounts)
	if i, found := t.find(account.GetName()); found {
		t.Accounts[i] = account
	} else {
		t.Accounts = slices.Insert(t.Accounts, i, account)
	}
	return t
}

// accountBytes returns the encoded size of the accounts with one secret each. Second secrets do not count,
// since all accounts may need a rotation at the same time after a leak.
func (t Table) accountBytes() int {
	counted := Table{hashes: t.hashes}
	for _, a := range t.Accounts {
		a = proto.CloneOf(a)
		a.Secrets = a.Secrets[:1]
		counted.Accounts = append(counted.Accounts, a)
	}
	return proto.Size(counted.Change())
}
