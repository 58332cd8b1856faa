package admin

import (
	"cmp"
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/app/settings"
	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/budgets"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/projects"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// settingsEdit returns the requested change of each kind of settings, given a snapshot with the current
// settings. It is called again whenever a change is prepared again.
//
// Despite its name, a CheckSettingsRequest also describes real changes. It has one field for each kind of
// settings, which is nil if that kind does not change.
type settingsEdit func(*catalog.Snapshot) (*adminv1.CheckSettingsRequest, error)

// fixedEdit returns an edit that always yields req, whatever the current settings are.
func fixedEdit(req *adminv1.CheckSettingsRequest) settingsEdit {
	return func(*catalog.Snapshot) (*adminv1.CheckSettingsRequest, error) { return req, nil }
}

// settingsChange is a change of settings with its warnings and its effects on the registries.
type settingsChange struct {
	// before is the snapshot from which the change was computed.
	before *catalog.Snapshot
	// draft collects the changes of the catalog without committing them. Its Result is the catalog as it would
	// be afterwards.
	draft *catalog.SettingsDraft

	warnings []string
	// removedProtections is the subset of warnings that is about protections which the change removes.
	removedProtections []string
	// effects describes how the change affects each group.
	effects []*adminv1.GroupEffect
}

func (c *settingsChange) warn(warnings ...string) { c.warnings = append(c.warnings, warnings...) }

// prepare computes and validates a change, without committing it. If the change is refused, the error is a
// gRPC status.
func (s *SettingsHandlers) prepare(ctx context.Context, actor string, edit settingsEdit) (*settingsChange, error) {
	snap := s.Node.Catalog()
	req, err := edit(snap)
	if err != nil {
		return nil, err
	}

	// If the change needs a higher feature level, wait for that level and start again with a new snapshot.
	level, neededFor := requiredLevel(req, snap.Access())
	if snap.Level() < level {
		if !s.Node.WaitForLevel(ctx, level) {
			upgrade := "upgrade all members of " + s.Config.Group + " first"
			return nil, status.Errorf(codes.FailedPrecondition, "%s can't be stored yet: %s",
				neededFor, feature.Advice(s.Node.Catalog().Members(), level, upgrade))
		}
		return s.prepare(ctx, actor, edit)
	}

	change := &settingsChange{before: snap, draft: snap.DraftSettings(actor)}

	// groups has the new Group documents. It stays nil only if they do not change, so a request that removes all
	// of them gets an empty list.
	var groups *catalogv1.GroupConfigs
	if req.GetGroups() != nil {
		groups = cmp.Or(req.GetGroups().GetConfigs(), &catalogv1.GroupConfigs{})
	}

	if err := s.draftAllKinds(ctx, change, req, groups, actor); err != nil {
		return nil, asStatus(err)
	}

	if groups != nil {
		s.previewGroupConfigs(ctx, change, groups)
		change.warn(rollout.LabelWarnings(snap, s.Config.Group, groups)...)
	}
	s.warnOfRemovedProtections(change)
	return change, nil
}

// draftAllKinds adds each kind of settings to the draft. A step does nothing if the request does not change its
// kind. Budgets and plans select groups by their labels, so they are checked with the new Group documents.
func (s *SettingsHandlers) draftAllKinds(
	ctx context.Context, c *settingsChange, req *adminv1.CheckSettingsRequest, groups *catalogv1.GroupConfigs, actor string,
) error {
	if err := s.draftGroups(c, groups); err != nil {
		return err
	}
	if err := s.draftProjects(ctx, c, groups); err != nil {
		return err
	}
	if err := s.draftBudgets(c, req.GetBudgets(), groups); err != nil {
		return err
	}
	if err := s.draftPolicies(c, req.GetPolicies()); err != nil {
		return err
	}
	if err := s.draftPlans(c, req.GetPlans(), groups); err != nil {
		return err
	}
	return s.draftAccess(ctx, c, req.GetAccess(), actor)
}

// warnOfRemovedProtections adds a warning for each protection that a change removes, such as a required
// approval.
func (s *SettingsHandlers) warnOfRemovedProtections(c *settingsChange) {
	before := c.before
	after := c.draft.Result()

	// The catalog lists only the groups below, so headquarters is added.
	headquarters := &catalogv1.Group{Path: s.Config.Group, Own: groupconfig.Own(before.Settings())}
	groups := slices.AppendSeq([]*catalogv1.Group{headquarters}, before.Groups())

	c.removedProtections = settings.RemovedProtections(settings.Stored(before), settings.Stored(after), groups)
	c.warn(c.removedProtections...)
}

// requiredLevel returns the highest feature level that the parts of a request need. neededFor names the part
// that needs it, for an error message. The first match decides, so the cases must stay sorted by falling level.
// stored is the current access table.
func requiredLevel(req *adminv1.CheckSettingsRequest, stored *catalogv1.Access) (level uint32, neededFor string) {
	nextAccess := settings.MergeAccess(stored, req.GetAccess().GetAccess())

	switch {
	case nextAccess.GetLimitPasswords() != stored.GetLimitPasswords():
		return feature.LimitPasswords, "limitPasswords"
	case pull.AnyRequiresLogin(req.GetGroups().GetConfigs()):
		return feature.PullAccounts, "settings that require a login for pulls"
	case req.GetGroups() != nil:
		return feature.GroupConfigs, "the settings of groups"
	case req.GetBudgets() != nil:
		return feature.Lifecycle, "budgets"
	case len(req.GetPlans()) > 0:
		return feature.Plans, "plans"
	case req.GetAccess() != nil:
		return feature.Access, "roles"
	}
	return feature.FirstRelease, ""
}

// draftGroups validates the Group documents and adds them to the draft. groups is nil if they do not change.
func (s *SettingsHandlers) draftGroups(c *settingsChange, groups *catalogv1.GroupConfigs) error {
	if groups == nil {
		return nil
	}

	change, err := catalog.GroupConfigsChange(groups)
	if err != nil {
		return status.Error(codes.InvalidArgument, err.Error())
	}

	for _, doc := range groups.GetConfigs() {
		for _, p := range doc.GetGroups() {
			if err := pattern.Groups(s.Config.Group).Check(p); err != nil {
				return status.Errorf(codes.InvalidArgument, "Group %s: groups: %v", doc.GetName(), err)
			}
		}
		for _, p := range doc.GetPull().GetLogin().GetPatterns() {
			if err := pattern.Repositories.Check(p); err != nil {
				return status.Errorf(codes.InvalidArgument, "Group %s: pull.login: %v", doc.GetName(), err)
			}
		}
	}

	return c.draft.Add(change)
}

// draftProjects adds the list of public projects to the draft if any Group document requires a login for
// pulls. The list must be stored together with those documents. Otherwise public images would need a login for
// a moment.
func (s *SettingsHandlers) draftProjects(ctx context.Context, c *settingsChange, groups *catalogv1.GroupConfigs) error {
	if !pull.AnyRequiresLogin(groups) {
		return nil
	}

	startsToNeedProjects := pull.NeedsProjects(groups) && !pull.NeedsProjects(c.before.GroupConfigs())
	if startsToNeedProjects && !s.awaitProjects(ctx) {
		return status.Errorf(codes.FailedPrecondition, "pull.private: the Harbor of %s has not listed its projects since its agents "+
			"started, so public images would need a login, too; see 'fanoutctl doctor', and try again", s.Config.Group)
	}

	sites := s.Node.Health().Sites
	table, _ := projects.WantedTable(c.draft.Result(), s.Config.Group, sites)
	if !table.IsStoredIn(c.draft.Result().Access()) {
		if err := c.draft.Add(table.Change()); err != nil {
			return err
		}
	}

	fabric := faults.FabricOf(c.draft.Result(), s.Config.Group)
	c.warn(fabric.NewLogins(c.before, sites)...)
	c.warn(fabric.PullRules(sites)...)
	return nil
}

// awaitProjects waits a few seconds until the projects of headquarters' Harbor are known. An agent that has just
// started may not have listed them yet.
func (s *SettingsHandlers) awaitProjects(ctx context.Context) (areKnown bool) {
	const (
		timeout      = 5 * time.Second
		pollInterval = 200 * time.Millisecond
	)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	for projects.AwaitsHarbor(s.Config.Group, s.Node.Health().Sites) {
		if !wait.Sleep(ctx, pollInterval) {
			return false
		}
	}
	return true
}

// draftBudgets merges the request with the stored budgets, validates the result, and adds it to the draft. groups
// are the new Group documents, or nil if they do not change.
func (s *SettingsHandlers) draftBudgets(
	c *settingsChange, req *adminv1.SetBudgetsRequest, groups *catalogv1.GroupConfigs,
) error {
	if req == nil {
		return nil
	}

	merged, err := budgets.Merge(c.before.Budgets(), req)
	if err != nil {
		return err
	}

	// Add the budgets to the draft first, because the draft limits their number. That bounds the work of
	// Check, which compares each budget with all others.
	set := &catalogv1.SetBudgets{Budgets: merged}
	if err := c.draft.Add(&catalogv1.Change{Kind: &catalogv1.Change_SetBudgets{SetBudgets: set}}); err != nil {
		return err
	}
	if err := budgets.Check(merged, req.GetBudgets(), s.Config.Group); err != nil {
		return status.Error(codes.InvalidArgument, err.Error())
	}

	c.warn(s.Commands.Warnings(merged, groups)...)
	return nil
}

// draftPolicies adds the changed policies to the draft. It refuses the faults that the request itself causes.
func (s *SettingsHandlers) draftPolicies(c *settingsChange, req *adminv1.SetPoliciesRequest) error {
	if req == nil {
		return nil
	}

	set, err := newPolicies(req, c.before.Policies())
	if err != nil {
		return err
	}
	if err := c.draft.Add(&catalogv1.Change{Kind: &catalogv1.Change_SetPolicies{SetPolicies: set}}); err != nil {
		return err
	}

	// A fault that the stored policies already have must not block a change of other policies.
	found := faults.OfPolicies(set.GetPolicies()).CausedBy(req.GetPolicies(), s.Faults.Policies())
	if len(found) > 0 {
		return status.Error(codes.InvalidArgument, faults.Join(found))
	}
	c.warn(faults.FabricOf(c.draft.Result(), s.Config.Group).Policies()...)
	return nil
}

// draftPlans validates each request to store or remove plans, and adds its changes to the draft. groups are the new
// Group documents, or nil if they do not change.
func (s *SettingsHandlers) draftPlans(
	c *settingsChange, reqs []*adminv1.SetPlanRequest, groups *catalogv1.GroupConfigs,
) error {
	for _, req := range reqs {
		warnings, sets, err := s.Promotions.CheckPlan(c.before, req, groups)
		if err != nil {
			return err
		}
		for _, set := range sets {
			if err := c.draft.Add(&catalogv1.Change{Kind: &catalogv1.Change_SetPlan{SetPlan: set}}); err != nil {
				return err
			}
		}
		c.warn(warnings...)
	}
	return nil
}

// draftAccess validates a new access table and adds it to the draft.
func (s *SettingsHandlers) draftAccess(
	ctx context.Context, c *settingsChange, req *adminv1.SetAccessRequest, actor string,
) error {
	if req == nil {
		return nil
	}

	current := c.draft.Result().Access()
	next := settings.MergeAccess(current, req.GetAccess())
	if found := faults.Patterns(next, s.Config.Group); len(found) > 0 {
		return status.Error(codes.InvalidArgument, faults.Join(found))
	}
	if !req.GetForce() {
		if err := s.checkRoles(ctx, current, next, actor); err != nil {
			return err
		}
	}

	for _, change := range catalog.AccessChanges(current, next) {
		if err := c.draft.Add(change); err != nil {
			return err
		}
	}

	c.warn(faults.FabricOf(c.draft.Result(), s.Config.Group).Access()...)
	c.warn(settings.LostRoles(current, next)...)
	return nil
}

// checkRoles refuses the access table next if it drops all roles, probably by mistake, or if its author would
// no longer be an admin. The roles are the table's bindings. A table without bindings is "open": every user
// has every role.
func (s *SettingsHandlers) checkRoles(ctx context.Context, current, next *catalogv1.Access, actor string) error {
	hasGrantsOnly := faults.GrantsOnly(next) != nil
	if hasGrantsOnly && !access.Open(current) {
		return status.Errorf(codes.FailedPrecondition, "the file has grants but no bindings, and it replaces the whole "+
			"table, so everybody with a user certificate would have every role; add the %s that "+
			"'fanoutctl get access -o yaml' shows, or use --force", phrase.Count(len(current.GetBindings()), "binding"))
	}

	isAdmin := guard.Allow(ctx, access.Action{Verb: access.Administer}) == nil
	if !isAdmin {
		// This is a viewer's dry run. Any admin may apply the change later, so it is enough that one admin
		// stays.
		return s.checkAnAdminStays(current, next)
	}

	// Prefer the guard's description of the caller, which includes the caller's teams.
	person := access.Person{Name: actor}
	if caller, ok := guard.From(ctx); ok {
		person = caller.Person
	}
	if access.Check(next, person, access.Action{Verb: access.Administer, Group: s.Config.Group}) != nil {
		return status.Errorf(codes.FailedPrecondition, "%s would no longer be an admin, and could not change "+
			"this again; add {role: admin, users: [%s]}, or use --force", actor, actor)
	}
	return nil
}

// checkAnAdminStays refuses the access table next if every current admin would lose that role, so that none of
// them could apply it. The members of teams are not known here, so it assumes that everybody is in all teams.
func (s *SettingsHandlers) checkAnAdminStays(current, next *catalogv1.Access) error {
	names := []string{access.Everybody}
	teams := []string{}
	for _, b := range slices.Concat(current.GetBindings(), next.GetBindings()) {
		names = append(names, b.GetUsers()...)
		teams = append(teams, b.GetTeams()...)
	}

	administer := access.Action{Verb: access.Administer, Group: s.Config.Group}
	hasCurrentAdmin := false
	for _, name := range names {
		person := access.Person{Name: name, Teams: teams}
		isAdminNow := access.Check(current, person, administer) == nil
		if !isAdminNow {
			continue
		}
		staysAdmin := access.Check(next, person, administer) == nil
		if staysAdmin {
			return nil
		}
		hasCurrentAdmin = true
	}

	// Without any current admin, the roles are applied through the agent's local socket, which needs no role.
	if !hasCurrentAdmin {
		return nil
	}
	return status.Error(codes.FailedPrecondition, "all current admins would lose that role, so none of them can apply "+
		"this; keep the role admin for the user who applies it, or use --force")
}
