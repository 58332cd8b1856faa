package catalog

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// The access table (catalogv1.Access) defines who may do what. Its bindings give roles to people, and its grants
// limit the repositories that groups may have. Headquarters decides the table, and every group below stores a
// copy. For that reason it also carries other settings that all groups need, such as budgets and revocations.

// Roles that a binding can give.
const (
	RoleViewer    = "viewer"
	RoleOperator  = "operator"
	RolePublisher = "publisher"
	RoleApprover  = "approver"
	RoleAdmin     = "admin"
)

// Roles lists all roles.
var Roles = []string{RoleViewer, RoleOperator, RolePublisher, RoleApprover, RoleAdmin}

const (
	// maxBindings is the maximum number of bindings, and also of grants. Every call to an agent may scan them.
	maxBindings = 1024
	// maxAccessBytes is the maximum size of the table. Every heartbeat that announces a change contains the
	// table.
	maxAccessBytes = 256 << 10
)

// setAccess replaces the access table. Headquarters takes the roles and grants from set, keeps the other
// settings, and gives the new table the next version. Any other group stores the table as its parent sent it.
func (m *Machine) setAccess(set *catalogv1.SetAccess, actor string) *Refusal {
	if m.level < feature.Access {
		return refuse(ErrUnknown, "a member of this group is too old to know who may do what: upgrade its agent")
	}

	next := &catalogv1.Access{}
	if set.GetAccess() != nil {
		next = proto.CloneOf(set.GetAccess())
	}

	// Only headquarters makes new versions of the table.
	if m.isHeadquarters {
		// An expected version of 0 means that any version may be replaced.
		expected := set.GetExpect()
		if expected != 0 && expected != m.access.GetVersion() {
			return refuse(ErrConflict, "the access table is at version %d, and version %d was expected",
				m.access.GetVersion(), expected)
		}

		m.completeAccess(next, actor)
	}

	if err := validateAccess(next); err != nil {
		return err
	}

	// At headquarters, next always has a new version, so only the rules can show that nothing changes.
	keepsRules := m.isHeadquarters && m.hasSameRules(next)
	if keepsRules || proto.Equal(m.access, next) {
		return refuse(ErrUnchanged, "this table already applies")
	}

	m.putAccess(next)
	return nil
}

// hasSameRules reports whether roles and grants have been set before, and allow the same actions as those in next.
func (m *Machine) hasSameRules(next *catalogv1.Access) bool {
	// Older members don't see the limit for passwords, and all members must decide alike.
	changesLimit := m.access.GetLimitPasswords() != next.GetLimitPasswords()
	if changesLimit && m.level >= feature.LimitPasswords {
		return false
	}
	return m.access.GetDecided() && haveSameRules(m.access, next)
}

// completeAccess turns the roles and grants in next into the next version of the table of headquarters.
func (m *Machine) completeAccess(next *catalogv1.Access, actor string) {
	next.Version = m.access.GetVersion() + 1
	next.Epoch = m.position.GetEpoch()
	next.ChangedBy = actor
	next.ChangedAt = m.now()
	next.Signature = nil // The table is signed when it is sent.

	// The first table of a restored catalog may bring its own revocations.
	bringsRevocations := !m.access.GetDecided() && len(next.Revocations) > 0
	if !bringsRevocations {
		next.Revocations = m.access.GetRevocations()
	}

	// Other kinds of changes set the following fields, so they keep their values. Each field is kept only from the
	// feature level at which all members know it, since all members must compute the same table.
	next.Authority = m.access.GetAuthority()
	if m.level >= feature.Lifecycle {
		next.Budgets = m.access.GetBudgets()
	}
	if m.level >= feature.GroupConfigs {
		next.GroupConfigs = m.access.GetGroupConfigs()
	}
	if m.level >= feature.PullAccounts {
		next.Pull = m.access.GetPull()
		next.PullHashes = m.access.GetPullHashes()
	}
	if m.level >= feature.Recovery {
		next.Origins = m.access.GetOrigins()
		next.Merged = m.access.GetMerged()
		recovery.NoteChanges(m.access, next)
	}

	// The roles and grants are now set. A table may have existed before, for its other settings.
	next.Decided = true
}

// AccessChanges returns the changes that replace the stored access table at headquarters with next. The caller
// must propose them together.
//
// Usually that is one change. The exception is a table that differs only in the field People, which lists the
// names that belong to one person. Members of older versions ignore that field and would refuse the table as
// unchanged, but all members must decide alike. So the first change then sets an intermediate table that also
// differs in another field, and the second change sets next.
func AccessChanges(stored, next *catalogv1.Access) []*catalogv1.Change {
	table := &catalogv1.Access{}
	if next != nil {
		table = proto.CloneOf(next)

		// Other kinds of changes set these fields, so leave them out. Older members would otherwise store the
		// values from this change.
		table.Budgets = nil
		table.GroupConfigs = nil
		table.Pull = nil
		table.PullHashes = nil
	}

	tables := []*catalogv1.Access{table}
	differsOnlyInPeople := stored.GetDecided() && haveSameRules(stored, table) && !samePeople(stored, table)
	if differsOnlyInPeople {
		intermediate := proto.CloneOf(table)
		intermediate.AllowSelfApproval = !intermediate.AllowSelfApproval
		tables = []*catalogv1.Access{intermediate, table}
	}

	changes := make([]*catalogv1.Change, len(tables))
	for i, t := range tables {
		set := &catalogv1.SetAccess{Access: t}
		// Each change raises the version by one, so the second change expects the result of the first.
		if v := stored.GetVersion(); v > 0 {
			set.Expect = v + uint64(i)
		}
		changes[i] = &catalogv1.Change{Kind: &catalogv1.Change_SetAccess{SetAccess: set}}
	}
	return changes
}

func samePeople(a, b *catalogv1.Access) bool {
	return proto.Equal(&catalogv1.Access{People: a.GetPeople()}, &catalogv1.Access{People: b.GetPeople()})
}

// haveSameRules reports whether two tables allow the same actions. It ignores the fields People and
// LimitPasswords: see AccessChanges and Machine.hasSameRules.
func haveSameRules(a, b *catalogv1.Access) bool {
	rules := func(t *catalogv1.Access) *catalogv1.Access {
		return &catalogv1.Access{Bindings: t.Bindings, Grants: t.Grants, AllowSelfApproval: t.AllowSelfApproval}
	}
	return proto.Equal(rules(a), rules(b))
}

func validateAccess(table *catalogv1.Access) *Refusal {
	if n := proto.Size(table); n > maxAccessBytes {
		return refuse(ErrInvalid, "an access table of %d bytes, at most %d are kept", n, maxAccessBytes)
	}
	if len(table.Bindings) > maxBindings || len(table.Grants) > maxBindings {
		return refuse(ErrInvalid, "%d bindings and %d grants, at most %d of each", len(table.Bindings),
			len(table.Grants), maxBindings)
	}

	for i, b := range table.Bindings {
		switch {
		case b == nil || !slices.Contains(Roles, b.Role):
			return refuse(ErrInvalid, "binding %d: role %s is not known", i+1, quote(b.GetRole()))
		case len(b.Users)+len(b.Teams) == 0:
			return refuse(ErrInvalid, "binding %d: no users", i+1)
		}
		if err := validateText(append(slices.Clone(b.Users), b.Teams...)...); err != nil {
			return err
		}
		if err := validatePatterns("binding", b.Groups, b.Repositories); err != nil {
			return err
		}
	}

	for i, g := range table.Grants {
		if g == nil || len(g.Groups) == 0 {
			return refuse(ErrInvalid, "grant %d: no groups", i+1)
		}
		if err := validatePatterns("grant", g.Groups, g.Repositories); err != nil {
			return err
		}
	}

	if err := validateTime("access table", table.ChangedAt); err != nil {
		return err
	}
	if err := validateCertificates(table); err != nil {
		return err
	}
	return validateText(table.ChangedBy, table.Epoch)
}

// Access returns the access table, or nil if headquarters has never set one. Without a table, or with a table
// that has no bindings, everybody may do everything.
func (s *Snapshot) Access() *catalogv1.Access { return s.access }

// NewerAccess reports whether the table that a group has received from its parent replaces the stored table. A
// table of another epoch always replaces it. Within an epoch, only a higher version does.
func NewerAccess(received, stored *catalogv1.Access) bool {
	switch {
	case received == nil:
		return false
	case stored == nil:
		return received.Version > 0
	case received.Epoch != stored.Epoch:
		return true
	}
	return received.Version > stored.Version
}

// Granted returns the repositories that a group may have, or nil if it may have all. A group that no grant
// names inherits the grants of the group above it.
//
// Older versions stored grants with invalid patterns, which no group can match. Such a grant limits the groups
// that it was probably meant for, but never gives them more repositories.
func Granted(table *catalogv1.Access, group string) *catalogv1.Subscription {
	syntax := pattern.Groups(grouppath.Headquarters(group))
	asWritten := func(p string) []string { return []string{p} }
	literal := grantedWith(table, group, asWritten)
	if !hasInvalidGroupPattern(table, syntax.Check) {
		return literal
	}

	intended := grantedWith(table, group, syntax.GuessIntended)
	return intersectGranted(literal, intended)
}

// hasInvalidGroupPattern reports whether check fails for a group pattern in one of the table's grants.
func hasInvalidGroupPattern(table *catalogv1.Access, check func(string) error) bool {
	for _, g := range table.GetGrants() {
		for _, p := range g.GetGroups() {
			if check(p) != nil {
				return true
			}
		}
	}
	return false
}

// intersectGranted returns the repositories that both a and b allow. As in Granted, nil allows all
// repositories.
func intersectGranted(a, b *catalogv1.Subscription) *catalogv1.Subscription {
	if a == nil {
		return b
	}
	if b == nil {
		return a
	}

	scopeA := &catalogv1.Scope{AnyOf: []*catalogv1.Subscription{a}}
	scopeB := &catalogv1.Scope{AnyOf: []*catalogv1.Subscription{b}}
	both := &catalogv1.Subscription{}
	for _, s := range Common(scopeA, scopeB).GetAnyOf() {
		both.Repositories = append(both.Repositories, s.GetRepositories()...)
	}
	return both
}

// grantedWith returns the repositories in the grants that name a group or, if there are none, the nearest
// group above it. It returns nil if no grant applies. interpret converts a group pattern of a grant to the
// patterns that are matched.
func grantedWith(table *catalogv1.Access, group string, interpret func(string) []string) *catalogv1.Subscription {
	for path := group; path != ""; path = grouppath.Parent(path) {
		matchesPath := func(p string) bool { return MatchPatterns(interpret(p), nil /* exclude */, path) }
		var allowed *catalogv1.Subscription
		for _, g := range table.GetGrants() {
			if slices.ContainsFunc(g.GetGroups(), matchesPath) {
				if allowed == nil {
					allowed = &catalogv1.Subscription{}
				}
				allowed.Repositories = append(allowed.Repositories, g.GetRepositories()...)
			}
		}
		if allowed != nil {
			return allowed
		}
	}
	return nil
}

// MayHave reports whether a group may have a repository in its own registries. Unlike Cut, it ignores the
// grants of the groups below.
func MayHave(table *catalogv1.Access, group, repository string) bool {
	s := Granted(table, group)
	return s == nil || MatchSubscription(s, repository)
}

// Cut limits the demand of a group to the repositories that headquarters grants. The demand is the set of
// repositories to which the group and the groups below it subscribe. The result includes the repositories that
// are granted only to groups below it, since the group must pass them on. So if any of these groups may have
// all repositories, the demand stays as it is.
func (s *Snapshot) Cut(group string, demand *catalogv1.Scope) *catalogv1.Scope {
	if len(s.access.GetGrants()) == 0 {
		return demand
	}
	own := Granted(s.access, group)
	if own == nil {
		return demand
	}

	granted := &catalogv1.Scope{AnyOf: []*catalogv1.Subscription{own}}
	for g := range s.Groups() {
		if !grouppath.Below(g.Path, group) {
			continue
		}
		below := Granted(s.access, g.Path)
		if below == nil {
			return demand
		}
		granted.AnyOf = append(granted.AnyOf, below)
	}
	return Common(demand, granted)
}
