package recovery

import (
	"crypto/sha256"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/fanout-io/fanout/internal/names/revocation"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// The access table, catalogv1.Access, holds the settings of the fabric. Headquarters signs it and sends it to all
// groups. After a restore, a group's table may have newer settings than the table of headquarters, so the two are
// merged, one setting at a time. Each kind of settings is stored differently in the table. This file presents all
// kinds to the merge in one form: a list of named values.

// These are the names of the kinds of settings in an access table. Tables store these names, and people see
// them in messages. A cutover records that fanout has taken over a replication rule of Harbor.
const (
	Groups      = "Group documents"
	Cutovers    = "Harbor cutovers"
	Projects    = "public projects"
	Accounts    = "pull accounts"
	Revocations = "revocations"
	Roles       = "roles and grants"
)

// setting is the smallest part of an access table that has its own version, such as one pull account. Its name
// is unique within its kind.
type setting struct {
	name  string
	value proto.Message
}

func (s setting) equal(other setting) bool {
	return s.name == other.name && proto.Equal(s.value, other.value)
}

// kind describes how to read and write one kind of settings in an access table.
type kind struct {
	name string

	// read returns the table's settings of this kind. They are sorted by name, unless their order has a meaning.
	read func(*catalogv1.Access) []setting
	// write replaces the table's settings of this kind.
	write func(*catalogv1.Access, []setting)

	// onlyGrows is true if a merge keeps a setting even though the newer table lacks it. That applies to pull
	// accounts, which only a revocation ends, and to the revocations themselves.
	onlyGrows bool
	// mayBeLeftOut reports whether a group could have stripped this kind from a table without breaking the
	// table's signature. The merge then takes no setting of this kind from the table. The field may be nil.
	mayBeLeftOut func(*catalogv1.Access) bool
}

// kinds lists all kinds of settings, sorted by their display names, such as "Harbor cutovers".
var kinds = []kind{
	{name: Groups, read: readGroups, write: writeGroups, mayBeLeftOut: hasUnsignedGroups},
	{name: Cutovers, read: readCutovers, write: writeCutovers},
	{name: Projects, read: readProjects, write: writeProjects},
	{name: Accounts, read: readAccounts, write: writeAccounts, onlyGrows: true, mayBeLeftOut: lacksPullAccess},
	{name: Revocations, read: readRevocations, write: writeRevocations, onlyGrows: true},
	{name: Roles, read: readRoles, write: writeRoles},
}

// hasUnsignedGroups reports whether a signed table lacks the separate signature of the Group documents. An older
// headquarters does not make that signature, so a group could have removed the documents unnoticed.
func hasUnsignedGroups(t *catalogv1.Access) bool {
	return t.GetSignature() != nil && len(t.GetSignature().GetGroupConfigs()) == 0
}

// lacksPullAccess reports whether the field Pull, which holds the pull accounts, is empty. An empty field has no
// signature, so a group could have emptied it unnoticed.
func lacksPullAccess(t *catalogv1.Access) bool { return len(t.GetPull()) == 0 }

// isChanged reports whether a person has changed a setting. before and after are its values in two consecutive
// tables, or nil where it does not exist. Headquarters drops the revoked secrets of pull accounts by itself,
// and then the accounts without a secret. Neither counts as a change.
func (k kind) isChanged(before, after proto.Message) bool {
	if k.name != Accounts || before == nil {
		return !proto.Equal(before, after)
	}

	// A removed account is not a change, since headquarters drops accounts by itself.
	if after == nil {
		return false
	}

	// Revoked secrets are the oldest ones, so ignore the secrets that are gone from the start of the list.
	oldAccount := proto.CloneOf(before.(*catalogv1.PullAccount))
	newAccount := after.(*catalogv1.PullAccount)
	dropped := max(0, len(oldAccount.Secrets)-len(newAccount.Secrets))
	oldAccount.Secrets = oldAccount.Secrets[dropped:]
	return !proto.Equal(oldAccount, newAccount)
}

// byName returns the values of the settings by their names.
func byName(list []setting) map[string]proto.Message {
	values := map[string]proto.Message{}
	for _, s := range list {
		values[s.name] = s.value
	}
	return values
}

func sortByName(list []setting) {
	slices.SortStableFunc(list, func(x, y setting) int { return strings.Compare(x.name, y.name) })
}

// valuesOf returns the values of the settings, which must all have the type T.
func valuesOf[T proto.Message](list []setting) (values []T) {
	for _, s := range list {
		values = append(values, s.value.(T))
	}
	return values
}

// marshal encodes a message deterministically.
func marshal(m proto.Message) []byte {
	data, _ := proto.MarshalOptions{Deterministic: true}.Marshal(m) // This can't fail: all of m was decoded before.
	return data
}

// readRoles returns the roles and grants as a single setting without a name.
func readRoles(t *catalogv1.Access) []setting {
	roles := &catalogv1.Access{
		Bindings:          t.GetBindings(),
		Grants:            t.GetGrants(),
		AllowSelfApproval: t.GetAllowSelfApproval(),
	}
	if t.GetLimitPasswords() {
		roles.LimitPasswords = new(true)
	}
	return []setting{{value: roles}}
}

// writeRoles replaces the roles and grants. list must have exactly one setting, as readRoles returns it.
func writeRoles(t *catalogv1.Access, list []setting) {
	roles := list[0].value.(*catalogv1.Access)
	t.Bindings = roles.Bindings
	t.Grants = roles.Grants
	t.AllowSelfApproval = roles.AllowSelfApproval

	// The limit for passwords is not signed, so a group could have removed it. A merge therefore never ends it.
	if roles.GetLimitPasswords() {
		t.LimitPasswords = new(true)
	}

	// Decided marks the roles and grants as set, even if there are none.
	t.Decided = true
}

// readGroups returns one setting for each Group document, in the order of the table. It returns nil if the
// documents can't be decoded.
func readGroups(t *catalogv1.Access) (list []setting) {
	all := &catalogv1.GroupConfigs{}
	if proto.Unmarshal(t.GetGroupConfigs(), all) != nil {
		return nil
	}
	for _, c := range all.GetConfigs() {
		list = append(list, setting{c.GetName(), c})
	}
	return list
}

// writeGroups replaces the Group documents.
//
// GroupConfigs may also hold a person's approval to remove unsubscribed tags. writeGroups drops that approval,
// because it was given for other documents or other tags.
func writeGroups(t *catalogv1.Access, list []setting) {
	t.GroupConfigs = marshal(&catalogv1.GroupConfigs{Configs: valuesOf[*catalogv1.GroupConfig](list)})
}

// isCutover reports whether an entry of Access.Revocations records a cutover. That list stores both cutovers
// and real revocations, and the prefix of the ID distinguishes them.
func isCutover(r *catalogv1.Revocation) bool {
	return strings.HasPrefix(r.GetId(), revocation.CutoverPrefix)
}

func isRealRevocation(r *catalogv1.Revocation) bool { return !isCutover(r) }

func readCutovers(t *catalogv1.Access) []setting { return selectRevocations(t, isCutover) }

func writeCutovers(t *catalogv1.Access, list []setting) { replaceRevocations(t, isCutover, list) }

func readRevocations(t *catalogv1.Access) []setting { return selectRevocations(t, isRealRevocation) }

func writeRevocations(t *catalogv1.Access, list []setting) {
	replaceRevocations(t, isRealRevocation, list)
}

// selectRevocations returns one setting for each entry of t.Revocations that matches.
func selectRevocations(t *catalogv1.Access, matches func(*catalogv1.Revocation) bool) (list []setting) {
	for _, r := range t.GetRevocations() {
		if matches(r) {
			list = append(list, setting{r.GetId(), r})
		}
	}
	sortByName(list)
	return list
}

// replaceRevocations replaces the entries of t.Revocations that match with those of list.
func replaceRevocations(t *catalogv1.Access, matches func(*catalogv1.Revocation) bool, list []setting) {
	others := slices.DeleteFunc(t.Revocations, matches)
	t.Revocations = append(others, valuesOf[*catalogv1.Revocation](list)...)
}

// decodePullAccess returns the pull accounts and the public projects of a table. The result is empty if they
// can't be decoded.
func decodePullAccess(t *catalogv1.Access) *catalogv1.PullAccess {
	pull := &catalogv1.PullAccess{}
	if proto.Unmarshal(t.GetPull(), pull) != nil {
		return &catalogv1.PullAccess{}
	}
	return pull
}

// readProjects returns one setting for each public project. Such a setting has only a name, and an empty
// value.
func readProjects(t *catalogv1.Access) (list []setting) {
	for _, project := range decodePullAccess(t).GetPublicProjects() {
		list = append(list, setting{project, &emptypb.Empty{}})
	}
	return list
}

func writeProjects(t *catalogv1.Access, list []setting) {
	pull := decodePullAccess(t)
	pull.PublicProjects = nil
	pull.ProjectsUnknown = false // A restore sets this flag, and sites ignore the list while it is set.
	for _, s := range list {
		pull.PublicProjects = append(pull.PublicProjects, s.name)
	}
	t.Pull = marshal(pull)
}

func readAccounts(t *catalogv1.Access) (list []setting) {
	for _, a := range decodePullAccess(t).GetAccounts() {
		list = append(list, setting{a.GetName(), a})
	}
	return list
}

func writeAccounts(t *catalogv1.Access, list []setting) {
	pull := decodePullAccess(t)
	pull.Accounts = valuesOf[*catalogv1.PullAccount](list)
	t.Pull = marshal(pull)
}

// withoutRevokedSecrets prepares a table for a merge into the table of headquarters. It returns a copy without:
//   - The pull secrets that either table revokes, and the accounts that then have no secret.
//   - The revocations of secrets that headquarters does not have, since there is nothing to revoke there.
func withoutRevokedSecrets(table, headquarters *catalogv1.Access) *catalogv1.Access {
	table = proto.CloneOf(table)

	pull := decodePullAccess(table)
	dropRevokedSecrets(pull, slices.Concat(table.GetRevocations(), headquarters.GetRevocations()))
	table.Pull = marshal(pull)

	headquartersAccounts := decodePullAccess(headquarters).GetAccounts()
	table.Revocations = slices.DeleteFunc(table.Revocations, func(r *catalogv1.Revocation) bool {
		isOfPullAccount := strings.HasPrefix(r.GetId(), revocation.PullAccountPrefix)
		return isOfPullAccount && !revokesAnySecret(r, headquartersAccounts)
	})
	return table
}

// dropRevokedSecrets removes the revoked secrets from pull, and then the accounts that have no secret left.
func dropRevokedSecrets(pull *catalogv1.PullAccess, revocations []*catalogv1.Revocation) {
	for _, r := range revocations {
		for _, a := range pull.Accounts {
			a.Secrets = slices.DeleteFunc(a.Secrets, func(s *catalogv1.PullSecret) bool { return revokesSecret(r, a, s) })
		}
	}
	pull.Accounts = slices.DeleteFunc(pull.Accounts, func(a *catalogv1.PullAccount) bool {
		return len(a.Secrets) == 0
	})
}

// revokesAnySecret reports whether r applies to a secret of one of the accounts.
func revokesAnySecret(r *catalogv1.Revocation, accounts []*catalogv1.PullAccount) bool {
	for _, a := range accounts {
		for _, s := range a.GetSecrets() {
			if revokesSecret(r, a, s) {
				return true
			}
		}
	}
	return false
}

// revokesSecret reports whether r applies to the secret s of the account a. The revocation of an account applies
// to all secrets that the account had at that time.
func revokesSecret(r *catalogv1.Revocation, a *catalogv1.PullAccount, s *catalogv1.PullSecret) bool {
	if r.GetId() != revocation.PullAccountPrefix+a.GetName() {
		return false
	}
	return !s.GetCreatedAt().AsTime().After(r.GetAt().AsTime())
}

// neededHashes selects from hashes the bcrypt hashes that belong to the secrets of a table's pull accounts. An
// account identifies the hash of each secret by a SHA-256 checksum.
func neededHashes(table *catalogv1.Access, hashes [][]byte) (needed [][]byte) {
	bySum := map[string][]byte{}
	for _, hash := range hashes {
		sum := sha256.Sum256(hash)
		bySum[string(sum[:])] = hash
	}

	for _, a := range decodePullAccess(table).GetAccounts() {
		for _, s := range a.GetSecrets() {
			if hash, found := bySum[string(s.GetHashSum())]; found {
				needed = append(needed, hash)
			}
		}
	}
	return needed
}
