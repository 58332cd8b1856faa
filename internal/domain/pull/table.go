package pull

import (
	"bytes"
	"crypto/sha256"
	"slices"
	"strings"
	"time"

	"golang.org/x/crypto/bcrypt"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/revocation"
	"github.com/fanout-io/fanout/pkg/catalog"
)

const (
	// revocationPrefix is followed by the name of an account in the ID of that account's revocation.
	revocationPrefix = revocation.PullAccountPrefix
	// maxProjectBytes limits the size of the list of public projects, so that the access table has room for
	// its other contents.
	maxProjectBytes = 16 << 10
)

// Table is the decoded part of an access table that concerns pulls: the public projects and the pull accounts.
// It leaves out revoked secrets and accounts.
type Table struct {
	// PublicProjects lists the projects that are public in the Harbor of headquarters. It is sorted.
	PublicProjects []string

	// The next four fields matter only after headquarters was restored from a backup. Both the saved list of
	// public projects and Harbor may then be out of date, so neither is simply trusted.

	// ProjectsUnknown is true if PublicProjects is empty only because RestoreChange has dropped the list.
	ProjectsUnknown bool
	// ProjectsRestored is true if RestoreProjects has brought back a list from before the restore, and
	// WithProjects has not yet compared that list with Harbor.
	ProjectsRestored bool
	// WithheldProjects are public in Harbor, but were private before a restore. They still count as private,
	// because Harbor may have been restored from an older backup.
	WithheldProjects []string
	// AbsentProjects are the public projects from before a restore that Harbor has not listed since. They stay
	// public, because a new Harbor gets its projects only when their images return. The caller of WithProjects
	// maintains this field.
	AbsentProjects []string

	// Accounts are sorted by name. Each has at least one secret.
	Accounts []*catalogv1.PullAccount

	// hashes holds the bcrypt hashes of the secrets, by their SHA-256 checksums. An account contains only
	// these checksums, and a group may lack the hashes of accounts that are not valid in its region.
	hashes map[[sha256.Size]byte][]byte
	// revokedUntil holds a time for each account that has a revocation, by name. The account's secrets that were
	// created at or before that time are invalid.
	revokedUntil map[string]time.Time
	// version is the version of the access table that was read.
	version uint64
}

// TableOf decodes an access table, which may be nil. If the part about pulls can't be decoded, the result has
// no accounts and no public projects.
func TableOf(access *catalogv1.Access) Table {
	t := Table{
		hashes:       map[[sha256.Size]byte][]byte{},
		revokedUntil: map[string]time.Time{},
		version:      access.GetVersion(),
	}
	for _, hash := range access.GetPullHashes() {
		t.hashes[sha256.Sum256(hash)] = hash
	}

	for _, r := range access.GetRevocations() {
		if name, ok := strings.CutPrefix(r.GetId(), revocationPrefix); ok {
			t.revokedUntil[name] = r.GetAt().AsTime()
		}
	}

	stored := &catalogv1.PullAccess{}
	if proto.Unmarshal(access.GetPull(), stored) != nil {
		return t
	}

	t.PublicProjects = stored.GetPublicProjects()
	t.ProjectsUnknown = stored.GetProjectsUnknown()
	t.ProjectsRestored = stored.GetProjectsRestored()
	t.WithheldProjects = stored.GetWithheldProjects()
	t.AbsentProjects = stored.GetAbsentProjects()

	// Drop the revoked secrets, and then the accounts that have no secret left.
	for _, a := range stored.GetAccounts() {
		revokedUntil := t.revokedUntil[a.GetName()] // the zero time if the account has no revocation
		isRevoked := func(s *catalogv1.PullSecret) bool { return !s.GetCreatedAt().AsTime().After(revokedUntil) }
		a.Secrets = slices.DeleteFunc(a.Secrets, isRevoked)
		if len(a.Secrets) > 0 {
			t.Accounts = append(t.Accounts, a)
		}
	}
	return t
}

// Account returns the account with the given name, or nil if there is none.
func (t Table) Account(name string) *catalogv1.PullAccount {
	if i, found := t.find(name); found {
		return t.Accounts[i]
	}
	return nil
}

// find returns the index in t.Accounts at which the named account is or belongs, and whether it exists.
func (t Table) find(name string) (int, bool) {
	return slices.BinarySearchFunc(t.Accounts, name, func(a *catalogv1.PullAccount, name string) int {
		return strings.Compare(a.GetName(), name)
	})
}

// Revoked returns the sorted names of the accounts that were revoked, and not created again.
func (t Table) Revoked() (names []string) {
	for name := range t.revokedUntil {
		if t.Account(name) == nil {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// RevokedUntil returns a time for each account that has a revocation, by name. The account's secrets that were
// created at or before that time are revoked.
func (t Table) RevokedUntil() map[string]*timestamppb.Timestamp {
	until := map[string]*timestamppb.Timestamp{}
	for name, at := range t.revokedUntil {
		until[name] = timestamppb.New(at)
	}
	return until
}

// FindSecret returns the newest valid secret of the named account that matches text, or nil if none does.
// checked is false if the table lacks a hash of the account, so that text could not be compared.
func (t Table) FindSecret(name, text string) (_ *catalogv1.PullSecret, checked bool) {
	account := t.Account(name)
	hashes := t.hashesOf(account)
	if len(hashes) != len(account.GetSecrets()) {
		return nil, false
	}

	for i, hash := range slices.Backward(hashes) {
		if bcrypt.CompareHashAndPassword(hash, []byte(text)) == nil {
			return account.GetSecrets()[i], true
		}
	}
	return nil, true
}

// IsRevocation reports whether a revocation is about a pull account.
func IsRevocation(r *catalogv1.Revocation) bool {
	return strings.HasPrefix(r.GetId(), revocationPrefix)
}

// ValidAt reports whether an account is valid at a group. A nil account is valid nowhere.
func ValidAt(a *catalogv1.PullAccount, group string) bool {
	return catalog.MatchPatterns(a.GetGroups(), nil /* exclude */, group)
}

// hashesOf returns the hashes of an account's secrets. It skips the hashes that the table does not have.
func (t Table) hashesOf(a *catalogv1.PullAccount) (hashes [][]byte) {
	for _, s := range a.GetSecrets() {
		if len(s.GetHashSum()) != sha256.Size {
			continue
		}
		if hash, ok := t.hashes[[sha256.Size]byte(s.GetHashSum())]; ok {
			hashes = append(hashes, hash)
		}
	}
	return hashes
}

// Narrow returns an access table that has only the hashes of the accounts that can be valid at a group or
// below it. It decides by the patterns of the accounts, and not by the groups that exist now. So a group that
// joins later finds its hashes at its parent. The argument is not modified.
func Narrow(access *catalogv1.Access, group string) *catalogv1.Access {
	if len(access.GetPullHashes()) == 0 {
		return access
	}

	t := TableOf(access)
	narrowed := proto.CloneOf(access)
	narrowed.PullHashes = nil
	for _, a := range t.Accounts {
		if reachesSubtree(a.GetGroups(), group) {
			narrowed.PullHashes = append(narrowed.PullHashes, t.hashesOf(a)...)
		}
	}
	return narrowed
}

// WithoutAccounts returns an access table without the pull accounts, their hashes and the public projects. It
// is for callers that need only the roles. The argument is not modified.
func WithoutAccounts(access *catalogv1.Access) *catalogv1.Access {
	if len(access.GetPull()) == 0 && len(access.GetPullHashes()) == 0 {
		return access
	}
	access = proto.CloneOf(access)
	access.Pull = nil
	access.PullHashes = nil
	return access
}

// WithProjects returns a copy of the table for the projects that Harbor now lists as public. Two kinds of them
// still count as private: those that exceed maxProjectBytes, which it returns in leftOut, and those that it
// puts into WithheldProjects.
func (t Table) WithProjects(public []string) (_ Table, leftOut []string) {
	sorted := slices.Compact(slices.Sorted(slices.Values(public)))
	fitting, leftOut := splitAtSizeLimit(sorted)

	next := t
	next.PublicProjects = nil
	next.WithheldProjects = nil
	next.ProjectsUnknown = false
	next.ProjectsRestored = false

	for _, project := range fitting {
		if t.wasPrivateBeforeRestore(project) {
			next.WithheldProjects = append(next.WithheldProjects, project)
		} else {
			next.PublicProjects = append(next.PublicProjects, project)
		}
	}
	return next, leftOut
}

// wasPrivateBeforeRestore reports whether t shows that a project was private before a restore. Right after the
// restore, the restored list shows that. Later WithheldProjects does, for as long as Harbor lists the project as
// public.
func (t Table) wasPrivateBeforeRestore(project string) bool {
	if t.ProjectsRestored && !slices.Contains(t.PublicProjects, project) {
		return true
	}
	return slices.Contains(t.WithheldProjects, project)
}

// splitAtSizeLimit returns the first projects, which fit into maxProjectBytes, and the remaining ones.
func splitAtSizeLimit(projects []string) (fitting, leftOut []string) {
	size := 0
	for i, project := range projects {
		size += len(project) + 2 // protobuf adds a tag and a length
		if size > maxProjectBytes {
			return projects[:i], projects[i:]
		}
	}
	return projects, nil
}

// RestoreProjects copies the public projects of saved into access, and marks them as restored. saved is a
// table from before a restore. RestoreProjects does nothing in these cases:
//
//   - The Group documents in access can't be decoded.
//   - No document depends on the public projects.
//   - The public projects of saved are unknown.
func RestoreProjects(access *catalogv1.Access, saved Table) {
	var documents catalogv1.GroupConfigs
	if err := proto.Unmarshal(access.GetGroupConfigs(), &documents); err != nil {
		return
	}
	if !NeedsProjects(&documents) || saved.ProjectsUnknown {
		return
	}

	t := TableOf(access)
	t.PublicProjects = saved.PublicProjects
	t.WithheldProjects = nil
	t.ProjectsUnknown = false
	t.ProjectsRestored = true

	// Change is called only to encode the table. The result goes directly into access.
	set := t.Change().GetSetPullAccess()
	access.Pull = set.Pull
	access.PullHashes = set.Hashes
}

// RestoreChange returns the change that gives a new headquarters the accounts of a saved catalog, or nil if
// there is nothing to store.
//
// It drops the public projects, since a project may have become private after the backup. A later step of the
// restore may add them with RestoreProjects, if the groups below can correct an outdated list.
func RestoreChange(saved *catalog.Snapshot) *catalogv1.Change {
	t := TableOf(saved.Access())
	t.PublicProjects = nil
	t.ProjectsUnknown = NeedsProjects(saved.GroupConfigs()) // the loss matters only if a document needs the list
	t.ProjectsRestored = false
	t.AbsentProjects = nil
	t.version = 0 // the new catalog counts its own versions

	if len(t.Accounts) == 0 && !t.ProjectsUnknown {
		return nil
	}
	return t.Change()
}

// Change returns the change of the catalog that stores the table. The catalog refuses it if the access table
// has changed since TableOf read it.
func (t Table) Change() *catalogv1.Change {
	set := &catalogv1.SetPullAccess{Expect: t.version}
	// Marshal fails only for strings that are not UTF-8. All these strings come from other messages or from
	// JSON.
	set.Pull, _ = proto.MarshalOptions{Deterministic: true}.Marshal(&catalogv1.PullAccess{
		PublicProjects:   t.PublicProjects,
		ProjectsUnknown:  t.ProjectsUnknown,
		Accounts:         t.Accounts,
		ProjectsRestored: t.ProjectsRestored,
		WithheldProjects: t.WithheldProjects,
		AbsentProjects:   t.AbsentProjects,
	})

	for _, a := range t.Accounts {
		set.Hashes = append(set.Hashes, t.hashesOf(a)...)
	}
	return &catalogv1.Change{Kind: &catalogv1.Change_SetPullAccess{SetPullAccess: set}}
}

// IsStoredIn reports whether access contains exactly this table. If so, it contains no revoked secrets either.
func (t Table) IsStoredIn(access *catalogv1.Access) bool {
	return bytes.Equal(t.Change().GetSetPullAccess().GetPull(), access.GetPull())
}
