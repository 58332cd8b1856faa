package access

import (
	"slices"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Agents is a set of agents, described by their position relative to the agent that receives a call. It is a
// bit mask.
type Agents uint8

const (
	// Members are the agents of the same group.
	Members Agents = 1 << iota
	// Below are the agents of the groups below.
	Below
	// Above are the agents of the groups above. Their calls arrive through the tunnel that this group's leader
	// has opened.
	Above
	// Others are all other agents of the trust domain, which means that they have a certificate of this
	// fabric.
	Others

	// AnyAgent is every agent of the trust domain.
	AnyAgent = Members | Below | Above | Others
)

// Method describes who may call a gRPC method. The caller is either an agent or a person. Agents decides for
// an agent, and Verb, VerbOf and Anybody decide for a person.
//
// For example, {Agents: Members | Above, Verb: View} admits the agents of this group and of the groups above
// it, and each person who may view. A rule with only Agents admits no person by a role, and a rule with only a
// Verb admits no agent.
type Method struct {
	// Agents are the agents that may call the method. The handler checks their requests further, since the
	// result depends on the subscription of the calling agent's group.
	Agents Agents
	// Verb is the verb that a person's role must allow. If it is empty, no role allows the method. VerbOf
	// overrides it, so callers use VerbFor.
	Verb Verb
	// Anybody means that every authenticated person may call the method.
	Anybody bool
	// Reads marks a method that changes nothing, although it may need more than the verb View. A client may
	// safely repeat its calls.
	Reads bool
	// VerbOf returns the verb for a method whose verb depends on the request. If it is nil, Verb applies to
	// all requests.
	VerbOf func(request any) Verb
}

// These are the prefixes of the full method names of each gRPC service.
const (
	treeService     = "/fanout.tree.v1.TreeService/"
	transferService = "/fanout.transfer.v1.TransferService/"
	adminService    = "/fanout.admin.v1.AdminService/"
	joinService     = "/fanout.join.v1.JoinService/"
	seedService     = "/fanout.seed.v1.SeedService/"
)

// Methods contains the rule for every method that an agent serves, by the full gRPC method name.
var Methods = map[string]Method{
	// Members may call Attach and Tunnel because they relay the calls of the groups below to their leader.
	treeService + "Attach":   {Agents: Members | Below},
	treeService + "Tunnel":   {Agents: Members | Below},
	treeService + "Follow":   {Agents: Members},
	treeService + "Propose":  {Agents: Members},
	treeService + "Vouch":    {Agents: Members},
	treeService + "Remind":   {Agents: Members | Below},
	treeService + "Identify": {Agents: Members | Below},

	treeService + "GetRecords":    {Agents: Members | Below},
	treeService + "GetTombstones": {Agents: Below},
	treeService + "FindRecords":   {Agents: Members | Below},
	treeService + "ReportDown":    {Agents: Members | Below},

	transferService + "Fetch":       {Agents: Members | Below | Above},
	transferService + "FindMissing": {Agents: Members | Below | Above},
	transferService + "Manifests":   {Agents: Members | Below | Above},

	transferService + "DescribeProject": {Agents: Members | Below},
	transferService + "OfferDelta":      {Agents: Members | Below},

	"/grpc.health.v1.Health/Check": {Agents: AnyAgent, Anybody: true},
	"/grpc.health.v1.Health/Watch": {Agents: AnyAgent, Anybody: true},
	"/grpc.health.v1.Health/List":  {Agents: AnyAgent, Anybody: true},

	adminService + "Version": {Agents: AnyAgent, Anybody: true},
	adminService + "Access":  {Agents: Members, Anybody: true},

	adminService + "Tree":      {Agents: Members, Verb: View},
	adminService + "Where":     {Agents: Members, Verb: View},
	adminService + "Board":     {Agents: Members, Verb: View},
	adminService + "Pending":   {Agents: Members, Verb: View},
	adminService + "Why":       {Agents: Members | Above, Verb: View},
	adminService + "Top":       {Agents: Members | Above, Verb: View},
	adminService + "Describe":  {Agents: Members, Verb: View},
	adminService + "Images":    {Agents: Members, Verb: View},
	adminService + "Events":    {Agents: Members | Above, Verb: View},
	adminService + "Episodes":  {Agents: Members, Verb: View},
	adminService + "Members":   {Agents: Members | Above, Verb: View},
	adminService + "Conflicts": {Agents: Members, Verb: View},
	adminService + "Deletions": {Agents: Members | Above, Verb: View},
	adminService + "Rollouts":  {Agents: Members, Verb: View},
	adminService + "Links":     {Agents: Members | Above, Verb: View},
	adminService + "Budgets":   {Agents: Members, Verb: View},
	adminService + "Policies":  {Agents: Members, Verb: View},
	adminService + "Plans":     {Agents: Members, Verb: View},
	adminService + "View":      {Agents: Members | Above, Verb: View},
	adminService + "Doctor":    {Agents: Members, Verb: View, VerbOf: doctorVerb, Reads: true},
	adminService + "Examine":   {Agents: Members | Above, Verb: View},
	adminService + "Ready":     {Agents: Members | Above, Verb: View},
	adminService + "Receipts":  {Agents: Members | Above, Verb: View},
	adminService + "Unused":    {Agents: Members | Above, Verb: View},
	adminService + "Verify":    {Agents: Members | Above, Verb: View, VerbOf: verifyVerb},

	adminService + "RegistryAuthority": {Agents: Members | Above, Verb: View},
	adminService + "ProbeRegistry":     {Agents: Members},
	adminService + "LastDelivered":     {Agents: Members},
	adminService + "Credentials":       {Agents: Members | Above},

	adminService + "ReportCluster": {Agents: Members, Verb: Operate},
	adminService + "Running":       {Agents: Above},

	adminService + "Publish":          {Agents: Members, Verb: Publish},
	adminService + "Unpublish":        {Agents: Members, Verb: Publish},
	adminService + "Purge":            {Agents: Members, Verb: Publish},
	adminService + "Undo":             {Agents: Members, Verb: Publish},
	adminService + "Admit":            {Agents: Members, Verb: Administer},
	adminService + "SettleConflict":   {Agents: Members, Verb: Publish},
	adminService + "AllowDeletions":   {Agents: Members | Above, Verb: Publish, VerbOf: allowDeletionsVerb},
	adminService + "RestoreDeletions": {Agents: Members, Verb: Publish},
	adminService + "StartRollout":     {Agents: Members, Verb: Publish},
	adminService + "SteerRollout":     {Agents: Members, Verb: Publish, VerbOf: steerVerb},

	adminService + "OverrideRate": {Agents: Members | Above, Verb: Operate},
	adminService + "SetFreeze":    {Agents: Members | Above, Verb: Operate},
	adminService + "AddMember":    {Agents: Members | Above, Verb: Operate, VerbOf: newSiteVerb},
	adminService + "RemoveMember": {Agents: Members, Verb: Operate},
	adminService + "Lead":         {Agents: Members, Verb: Operate},
	adminService + "ForgetGroup":  {Agents: Members | Above, Verb: Operate},
	adminService + "AcceptEpoch":  {Agents: Members, Verb: Operate},
	adminService + "AcceptClock":  {Verb: Operate},
	adminService + "Revoke":       {Agents: Members, Verb: Operate, VerbOf: revokeVerb},
	adminService + "CreateToken":  {Agents: Members | Above, Verb: Operate, VerbOf: tokenVerb},
	adminService + "TakeOver":     {Agents: Members, Verb: Administer},
	adminService + "Tokens":       {Agents: Members | Above, Verb: View},
	adminService + "DeleteToken":  {Agents: Members | Above, Verb: Operate},

	seedService + "ListSeed":   {Agents: Members, Verb: View},
	seedService + "ReadSeed":   {Verb: Publish, Reads: true}, // a publisher can be limited to repositories
	seedService + "ImportSeed": {Agents: Members, Verb: Operate},

	// These requests carry their own signatures. Agents forward them for sites that have no certificate.
	joinService + "Join":  {Agents: Members | Below},
	joinService + "Renew": {Agents: Members | Below},

	joinService + "CopyAuthority": {Agents: Members},

	// BugReport and Calls need Operate because their logs contain the names of people.
	adminService + "BugReport":      {Agents: Members | Above, Verb: Operate, Reads: true},
	adminService + "Calls":          {Agents: Members, Verb: Operate, Reads: true},
	adminService + "SaveCatalog":    {Agents: Members, Verb: Administer, Reads: true},
	adminService + "CheckStandby":   {Agents: Members, Verb: Administer, Reads: true},
	adminService + "RestoreCatalog": {Agents: Members, Verb: Administer},
	adminService + "FinishRestore":  {Agents: Members, Verb: Administer},
	adminService + "SetBudgets":     {Agents: Members, Verb: Administer},
	adminService + "SetPolicies":    {Agents: Members, Verb: Administer},
	adminService + "SetPlan":        {Agents: Members, Verb: Administer}, // other people rely on a plan's gates
	adminService + "SetAccess":      {Agents: Members, Verb: Administer},

	adminService + "ApplySettings":   {Agents: Members, Verb: Administer, VerbOf: applyVerb},
	adminService + "CheckSettings":   {Agents: Members, Verb: View},
	adminService + "GroupConfigs":    {Agents: Members, Verb: View},
	adminService + "SetGroupConfigs": {Agents: Members, Verb: Administer},

	adminService + "PullAccounts":      {Agents: Members, Verb: View},
	adminService + "ChangePullAccount": {Agents: Members, Verb: Administer},
}

// applyVerb returns the verb for ApplySettings. A dry run needs only View, since it displays nothing that a
// viewer can't read anyway.
func applyVerb(request any) Verb {
	if r, ok := request.(interface{ GetDryRun() bool }); ok && r.GetDryRun() {
		return View
	}
	return Administer
}

// revokeVerb returns the verb for Revoke:
//   - Undoing a revocation needs Administer, since an administrator may have made the revocation.
//   - Revoking a user needs Administer, since the user may have roles in every group.
//   - Revoking a site needs Operate.
func revokeVerb(request any) Verb {
	if r, ok := request.(interface{ GetUndo() bool }); ok && r.GetUndo() {
		return Administer
	}
	if r, ok := request.(interface{ GetUser() string }); ok && r.GetUser() != "" {
		return Administer
	}
	return Operate
}

// newSiteVerb returns the verb that is needed to add a site. At headquarters that is Administer, since each of
// its members can issue certificates, including certificates for administrators.
func newSiteVerb(request any) Verb {
	if r, ok := request.(interface{ GetGroup() string }); ok && isHeadquarters(r.GetGroup()) {
		return Administer
	}
	return Operate
}

// isHeadquarters reports whether a path names headquarters, which is the group without a parent.
func isHeadquarters(group string) bool { return group != "" && grouppath.Parent(group) == "" }

// tokenVerb returns the verb for CreateToken, which depends on the kind of token:
//   - A user's token needs Administer, since it gives its holder all roles of that user.
//   - A standby's token needs Administer, since a standby receives the keys of headquarters.
//   - A reporter's token needs Operate. A reporter tells a site which images run in a cluster.
//   - A site's token needs the verb of newSiteVerb.
func tokenVerb(request any) Verb {
	if r, ok := request.(interface{ GetUser() string }); ok && r.GetUser() != "" {
		return Administer
	}
	if r, ok := request.(interface{ GetStandby() bool }); ok && r.GetStandby() {
		return Administer
	}
	if isForReporterOnly(request) {
		// Operate is enough even at headquarters, since a reporter gets none of the keys of headquarters.
		return Operate
	}
	return newSiteVerb(request)
}

// isForReporterOnly reports whether a request asks for the token of a reporter, and does not also name a site.
func isForReporterOnly(request any) bool {
	r, ok := request.(interface {
		GetReporter() *catalogv1.ReporterToken
		GetSite() string
	})
	return ok && r.GetReporter() != nil && r.GetSite() == ""
}

// allowDeletionsVerb returns the verb for AllowDeletions. A request that names a group approves a change of
// that group's subscription, which is the decision of the group's operators.
func allowDeletionsVerb(request any) Verb {
	if r, ok := request.(interface{ GetGroup() string }); ok && r.GetGroup() != "" {
		return Operate
	}
	return Publish
}

// doctorVerb returns the verb for Doctor. Sending a test notification needs Operate, since the message reaches
// other people.
func doctorVerb(request any) Verb {
	if r, ok := request.(interface{ GetTestNotify() bool }); ok && r.GetTestNotify() {
		return Operate
	}
	return View
}

// verifyVerb returns the verb for Verify. A repair needs Operate, since it changes a registry.
func verifyVerb(request any) Verb {
	if r, ok := request.(interface{ GetRepair() bool }); ok && r.GetRepair() {
		return Operate
	}
	return View
}

// steerVerb returns the verb for SteerRollout. Approving and rejecting need Approve. So does "continue", which
// lets a rollout proceed although a requirement of its plan is not met.
func steerVerb(request any) Verb {
	r, ok := request.(interface{ GetVerb() string })
	if ok && slices.Contains([]string{"approve", "reject", "continue"}, r.GetVerb()) {
		return Approve
	}
	return Publish
}

// VerbFor returns the verb that a person needs for a request.
func (m Method) VerbFor(request any) Verb {
	if m.VerbOf != nil {
		return m.VerbOf(request)
	}
	return m.Verb
}
