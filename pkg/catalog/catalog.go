// Package catalog implements the replicated state of a group as a deterministic state machine. Commands go in
// and results come out, and all replicas that apply the same commands have the same state, byte for byte.
//
// The state contains the records, each of which defines the image that a ref (a repository and a tag) should
// have. It also contains the group's position in the catalog of headquarters, its members and settings, and the
// groups below it. At headquarters it contains the rollouts and the delivery policies, too. docs/reference/glossary.md
// explains the terms, and DESIGN.md the model.
//
// The package is neither a store nor a protocol: it does no I/O, reads no clock, starts no goroutine and uses
// no randomness. Each command carries a time, and the machine's clock follows these times: see clock.go.
// pkg/tree applies the commands from a raft log. All other packages only read snapshots.
//
// A Machine is not safe for concurrent use. A Snapshot is immutable, and any number of goroutines may read it
// at any time. Messages in a Snapshot or a Result are shared and must not be modified. The machine copies
// the messages that it is given.
//
// # Records
//
// The target of a record is its "base": the image that groups serve by default. A staged push or a rollout puts
// a "layer" on the record (an entry of Record.Releases, not a layer of an image), which gives the groups that it
// names another image. A "tombstone" is the record of a tag that is deleted for all groups. It stays until it is
// pruned, so that all sites learn of the deletion.
//
// # Roles
//
// A machine starts empty. [catalogv1.Found] makes it headquarters, the only role that accepts Publish and
// Unpublish. The first Import makes it a follower, which gets its records only by imports from its parent. A
// machine never leaves either role. A machine that is empty, or headquarters before its first publish, can
// restore a saved catalog ([catalogv1.RestoreCatalog]) and is then headquarters.
//
// # Positions and resyncs
//
// A scope is a set of repositories, given by patterns. A follower's "demand" is the scope to which it and the
// groups below it subscribe. It receives only the records in that scope. A follower with a "partial catalog"
// stores even fewer: only the records that decide which tags its subscribe.keep and subscribe.tags keep.
//
// A follower's position consists of the epoch, the revision up to which it has received all changes, a hash
// of these changes (the sum), and a hash of the scope (Position.Scope). If the parent can't simply continue from
// that position, for example because the scope has changed, it sends a resync: a series of imports with the
// records of the scope. The end of a resync removes the records that no longer belong to the catalog.
//
// # Invariants
//
//   - The record of a ref never goes back to a lower revision, but it may be removed. A resync removes a record
//     that has left the scope, pruning removes tombstones, and a partial catalog drops the records that it does
//     not need. Only the resync of an epoch that an operator has accepted, and the repair of records with invalid
//     signatures (ReplaceRecords), replace records regardless of their revisions.
//   - At headquarters, each revision from 1 up to the revision of the position belongs to exactly one change,
//     and the sum is a hash over all these changes.
//   - Outside of a resync, a follower has received every change in its scope up to the revision of its position.
//     Records that are newer than the position exist only during a resync, or after a resync from a parent that
//     was behind. Views leave them out until the position reaches them. A partial catalog has the records that
//     it needs at its position, and only its tombstones can be out of date.
//   - During a resync, Position.Scope is "resync:" followed by the ID of the resync, which differs from the
//     scope hash of every parent. So the next parent either continues that resync or starts a new one. It never
//     sends ordinary changes to a catalog that is partly replaced.
package catalog

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/sorted"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// recentSums is the number of recent revisions whose sums are kept.
const recentSums = 4096

// Ref names a tag in a repository.
type Ref struct {
	Repository, Tag string
}

// RefOf returns the ref of a record.
func RefOf(rec *catalogv1.Record) Ref { return Ref{rec.GetRepository(), rec.GetTag()} }

// TagDigest returns the digest of a record's base, or "" if the base is deleted. It ignores the layers, which
// give some groups another image. ShownBy returns the digest for a particular group.
func TagDigest(rec *catalogv1.Record) string {
	if rec.GetDeleted() {
		return ""
	}
	return rec.GetTarget().GetDigest()
}

// ParseRef parses "repository:tag", as String writes it, and checks both parts.
func ParseRef(s string) (Ref, error) {
	i := strings.LastIndexByte(s, ':')
	if i < 0 {
		return Ref{}, refuse(ErrInvalid, "ref %s has no tag: write repository:tag", quote(s))
	}
	ref := Ref{s[:i], s[i+1:]}
	if err := ref.Validate(); err != nil {
		return Ref{}, err
	}
	return ref, nil
}

// String returns "repository:tag".
func (r Ref) String() string { return r.Repository + ":" + r.Tag }

// Compare orders refs by repository, then by tag.
func (r Ref) Compare(o Ref) int {
	if c := strings.Compare(r.Repository, o.Repository); c != 0 {
		return c
	}
	return strings.Compare(r.Tag, o.Tag)
}

// Result is the outcome of one change.
type Result struct {
	// Revision is the revision of the machine's position after the change.
	Revision uint64
	// Err is nil if the change was accepted. Otherwise it is a *Refusal.
	Err error
	// Record is the record of the change's ref after the change, even if the change was refused. It is nil if
	// the ref has no record, or if the change names no ref. It must not be modified.
	Record *catalogv1.Record
	// Refs lists the refs whose records this change set or removed. An import may set records with revisions
	// older than the position, so readers that follow changes must use this list, not revisions.
	Refs []Ref
}

// Machine is the state machine of a group. It is not safe for concurrent use.
type Machine struct {
	state

	// sums contains the sums of recent revisions. It is not replicated: a restored machine starts without it, and
	// no result depends on it.
	sums sorted.Set[revisionSum]
	// recent is a cache with which the machine checks whether there are too many deletions. It is nil until a
	// deletion needs it. Pruning, a restore and the end of the last listed deletion reset it to nil.
	recent *recentDeletions
	// snap caches the last snapshot. It is nil if a command has been applied since.
	snap *Snapshot

	// level is the feature level of the current command: see package feature. It is set only during Apply.
	level uint32
	// commandTime is the time of the current command. It is zero if the command has none.
	commandTime time.Time
	// timeDoubted is true if the leader doubts its clock, so that the true time may be later than commandTime.
	timeDoubted bool
}

// state is the replicated state. It can be copied cheaply, because it points only to copy-on-write trees and to
// immutable values. So a change must replace a slice or a message in it, and never modify it.
type state struct {
	records recordSet
	// position is the point in the history of headquarters' catalog that this group has reached.
	position *catalogv1.Position
	// ancestors are the earlier epochs that the current epoch continues, oldest first.
	ancestors []*catalogv1.Ancestor
	// clock is zero until the first command: see clock.go.
	clock time.Time
	// groupLevel is the feature level of the group: see Snapshot.Level.
	groupLevel uint32
	// isHeadquarters is true if the catalog was founded or restored here, and not imported from a parent.
	isHeadquarters bool

	// members are the members of this group, sorted by site.
	members []*catalogv1.Member
	// groups are the groups below this one, sorted by path.
	groups sorted.Set[*catalogv1.Group]
	// settings is nil until the settings of this group are set.
	settings *catalogv1.GroupSettings

	// demand is the scope for which the group has received its records. It is nil if that is not known.
	demand *catalogv1.Scope
	// partial describes which records a partial catalog has. It is nil if the catalog has all records in its
	// scope.
	partial *catalogv1.Partial
	// prunedThrough is the revision up to which tombstones were dropped.
	prunedThrough uint64
	// prunedEarly is the revision up to which tombstones were dropped before every site had applied them.
	prunedEarly uint64

	// resyncID is the ID of the current resync. It is empty if there is none.
	resyncID string
	// resyncSeen contains the refs whose records the current resync has sent.
	resyncSeen sorted.Set[Ref]
	// progress describes how far the current resync has come. It is nil if that is not known.
	progress *catalogv1.ResyncProgress
	// served is the scope and the position from which the groups below get records during a resync. It is nil
	// if they get none.
	served *catalogv1.Served
	// wasComplete is true if the group had all records that it had asked for when the current resync began.
	wasComplete bool
	// resyncIsDifference is true if the current resync leaves out the records that the group had when it
	// began.
	resyncIsDifference bool
	// resyncedAt is the revision at which the last resync ended. It is not saved in snapshots.
	resyncedAt uint64

	// acceptedEpoch is an epoch that an operator has accepted although it does not continue the current one,
	// or "". The next resync may replace the current epoch with it.
	acceptedEpoch string
	// replacingEpoch is true if the current resync replaces the group's epoch with one that an operator has
	// accepted.
	replacingEpoch bool
	// restoreID is the ID of the current restore. It is empty if there is none.
	restoreID string
	// recovery is the state of the phase after a restore, in which headquarters collects newer records and
	// settings from its groups. It is nil if this group stores none.
	recovery *catalogv1.Recovery

	// conflicts are the pushes that lost against another push, and wait for a person's decision.
	conflicts sorted.Set[*catalogv1.Conflict]
	// deletions are the tags that have vanished from a registry of headquarters, but still have a record.
	deletions *deletionSet

	// rollouts are the rollouts that are not archived, sorted by ID.
	rollouts sorted.Set[*catalogv1.Rollout]
	// archived are the archived rollouts, sorted by their end.
	archived []*catalogv1.ArchivedRollout
	// undone are the images that were rolled back by rollouts that have since been archived or dropped.
	undone []*catalogv1.UndoneImage
	// released are the release files that were applied, sorted by the start of their rollouts.
	released []*catalogv1.Released
	// policies are in the order in which they are tried.
	policies []*catalogv1.Policy
	// admissions are the images that verifiers have admitted, sorted by digest and verifier.
	admissions sorted.Set[*catalogv1.Admission]
	// plans are sorted by name.
	plans []*catalogv1.StoredPlan

	// freeze is the freeze of this group, or nil.
	freeze *catalogv1.Freeze
	// freezesAbove and freezesBelow are the freezes of the groups above and below this one, sorted by group.
	freezesAbove []*catalogv1.Freeze
	freezesBelow []*catalogv1.Freeze
	// frozenTags stores the earlier images that frozen groups still serve: see freeze_memory.go.
	frozenTags sorted.Set[*catalogv1.FrozenTag]

	// access is the access table: the roles, the grants and the other settings that headquarters sends to all
	// groups. It is nil if it was never set.
	access *catalogv1.Access
	// groupConfigs is the decoded form of access.GroupConfigs.
	groupConfigs *catalogv1.GroupConfigs
	// rateOverride replaces the budget of this group's link. It is nil if there is no override.
	rateOverride *catalogv1.RateOverride
	// tokens are the join tokens, sorted by group and site.
	tokens []*catalogv1.JoinToken

	// episodes is the history of problems, sorted by number.
	episodes sorted.Set[*catalogv1.Episode]
	// clusters are the clusters that report to this group, sorted by name.
	clusters []*catalogv1.Cluster
	// reporterTokens are the tokens with which the reporters of clusters authenticate, oldest first.
	reporterTokens []*catalogv1.ReporterToken
}

// revisionSum is the sum of the catalog, the hash over all its changes, at a revision.
type revisionSum struct {
	revision uint64
	sum      []byte
}

func newRefSet() sorted.Set[Ref] {
	return sorted.New(func(a, b Ref) bool { return a.Compare(b) < 0 })
}

// New returns an empty machine.
func New() *Machine {
	return &Machine{
		state: state{
			records:    newRecordSet(),
			groups:     sorted.New(func(a, b *catalogv1.Group) bool { return a.Path < b.Path }),
			position:   &catalogv1.Position{},
			resyncSeen: newRefSet(),
			conflicts:  sorted.New(lessConflict),
			deletions:  newDeletionSet(),
			frozenTags: newFrozenTags(),
			episodes:   newEpisodes(),
			admissions: newAdmissions(),

			rollouts: sorted.New(lessRollout),
		},
		sums: sorted.New(func(a, b revisionSum) bool { return a.revision < b.revision }),
	}
}

// DecodeCommand decodes an entry of a raft log. An error means that this version can't apply the entry. The
// agent must then stop, since a replica that skips an entry differs from the others.
func DecodeCommand(data []byte) (*catalogv1.Command, error) {
	cmd := &catalogv1.Command{}
	if err := proto.Unmarshal(data, cmd); err != nil {
		return nil, refuse(ErrUnknown, "decoding a command of %d bytes: %v", len(data), err)
	}
	if i := indexOfUnknownChange(cmd); i >= 0 {
		return nil, refuse(ErrUnknown, "change %d of %d: written by a newer version: upgrade this agent", i+1,
			len(cmd.Changes))
	}
	if err := checkLevel(cmd); err != nil {
		return nil, err
	}
	return cmd, nil
}

// indexOfUnknownChange returns the index of the first change whose kind this version doesn't know, or -1.
func indexOfUnknownChange(cmd *catalogv1.Command) int {
	return slices.IndexFunc(cmd.GetChanges(), func(c *catalogv1.Change) bool { return c.GetKind() == nil })
}

// Apply applies a command and returns one result per change. Each change is accepted or refused on its own,
// and as a whole. If any change is of an unknown kind, or the command's level is above feature.Latest, nothing
// is applied and every result is ErrUnknown: the caller must stop, see DecodeCommand.
func (m *Machine) Apply(cmd *catalogv1.Command) []Result {
	results := make([]Result, len(cmd.GetChanges()))
	if i := indexOfUnknownChange(cmd); i >= 0 {
		for j := range results {
			results[j] = Result{
				Revision: m.position.Revision,
				Err:      refuse(ErrUnknown, "change %d of %d: upgrade this agent", i+1, len(results)),
			}
		}
		return results
	}
	if err := checkLevel(cmd); err != nil {
		for j := range results {
			results[j] = Result{Revision: m.position.Revision, Err: err}
		}
		return results
	}

	m.level = cmd.GetLevel()
	defer func() { m.level = 0 }()
	m.snap = nil
	m.setClock(cmd)
	for i, change := range cmd.GetChanges() {
		results[i] = m.apply(change, cmd.GetActor())
	}
	return results
}

// apply makes one change. It is long because it has a case for each kind of change.
func (m *Machine) apply(change *catalogv1.Change, actor string) Result {
	var (
		ref  Ref   // the ref whose record the result includes, if the change names one
		refs []Ref // the refs whose records the change has set or removed
		err  *Refusal
	)
	switch k := change.Kind.(type) {
	case *catalogv1.Change_Found:
		err = m.foundCatalog(k.Found)
	case *catalogv1.Change_Publish:
		ref = Ref{k.Publish.GetRepository(), k.Publish.GetTag()}
		refs, err = m.publish(k.Publish, actor)
	case *catalogv1.Change_Unpublish:
		ref = Ref{k.Unpublish.GetRepository(), k.Unpublish.GetTag()}
		refs, err = m.unpublish(k.Unpublish, actor)
	case *catalogv1.Change_Import:
		refs, err = m.applyImport(k.Import)
	case *catalogv1.Change_SetMember:
		err = m.setMember(k.SetMember.GetMember())
	case *catalogv1.Change_RemoveMember:
		m.removeMember(k.RemoveMember.GetSite())
	case *catalogv1.Change_SetSettings:
		err = m.setSettings(k.SetSettings.GetSettings())
	case *catalogv1.Change_SetGroup:
		err = m.setGroup(k.SetGroup.GetGroup())
	case *catalogv1.Change_ForgetGroup:
		m.groups.Delete(&catalogv1.Group{Path: k.ForgetGroup.GetPath()})
	case *catalogv1.Change_Prune:
		m.recent = nil // drop the cache of recent deletions
		refs, err = m.prune(k.Prune.GetThrough(), k.Prune.GetEarly())
	case *catalogv1.Change_NoteConflict:
		err = m.noteConflict(k.NoteConflict)
	case *catalogv1.Change_SettleConflict:
		err = m.resolveConflict(k.SettleConflict)
	case *catalogv1.Change_NoteDeletion:
		err = m.noteDeletion(k.NoteDeletion)
	case *catalogv1.Change_SettleDeletion:
		err = m.resolveDeletion(k.SettleDeletion)
	case *catalogv1.Change_AcceptEpoch:
		err = m.acceptEpoch(k.AcceptEpoch.GetEpoch())
	case *catalogv1.Change_RestoreCatalog:
		refs, err = m.restoreCatalog(k.RestoreCatalog)
	case *catalogv1.Change_SetRecovery:
		err = m.setRecovery(k.SetRecovery)
	case *catalogv1.Change_RestoreAccess:
		err = m.restoreAccess(k.RestoreAccess, actor)
	case *catalogv1.Change_TakeBack:
		refs, err = m.takeBack(k.TakeBack)
	case *catalogv1.Change_StartRollout:
		refs, err = m.startRollout(k.StartRollout, actor)
	case *catalogv1.Change_SteerRollout:
		refs, err = m.steerRollout(k.SteerRollout, actor)
	case *catalogv1.Change_ObserveRollout:
		refs, err = m.observeRollout(k.ObserveRollout)
	case *catalogv1.Change_SetFreeze:
		err = m.setFreeze(k.SetFreeze)
	case *catalogv1.Change_NoteFreezes:
		err = m.noteFreezes(k.NoteFreezes)
	case *catalogv1.Change_NoteEpisodes:
		err = m.noteEpisodes(k.NoteEpisodes)
	case *catalogv1.Change_SetReporterToken:
		err = m.setReporterToken(k.SetReporterToken)
	case *catalogv1.Change_Admit:
		err = m.admit(k.Admit)
	case *catalogv1.Change_NoteCluster:
		err = m.noteCluster(k.NoteCluster)
	case *catalogv1.Change_AddFreezeException:
		err = m.addFreezeException(k.AddFreezeException, actor)
	case *catalogv1.Change_SetFreezesAbove:
		err = m.setFreezesAbove(k.SetFreezesAbove.GetFreezes())
	case *catalogv1.Change_SetBudgets, *catalogv1.Change_SetPolicies, *catalogv1.Change_SetPlan,
		*catalogv1.Change_SetGroupConfigs, *catalogv1.Change_SetAccess, *catalogv1.Change_SetPullAccess:
		err = m.changeSetting(change, actor)
	case *catalogv1.Change_ApplySettings:
		err = m.applySettings(k.ApplySettings, actor)
	case *catalogv1.Change_SetRateOverride:
		err = m.setRateOverride(k.SetRateOverride.GetOverride())
	case *catalogv1.Change_ReplaceRecords:
		refs, err = m.replaceRecords(k.ReplaceRecords)
	case *catalogv1.Change_AddToken, *catalogv1.Change_DeleteToken, *catalogv1.Change_UseToken,
		*catalogv1.Change_SetRevocation, *catalogv1.Change_SetAuthority:
		err = m.changeCertificates(change, actor)
	case *catalogv1.Change_ArchiveRollout:
		err = m.archive(k.ArchiveRollout.GetRollout())
	case *catalogv1.Change_Expire:
		refs, err = m.expire(k.Expire, actor)
	case *catalogv1.Change_Shed:
		refs, err = m.shed(k.Shed)
	case *catalogv1.Change_SetLevel:
		refs = m.raiseLevel(k.SetLevel.GetLevel())
	default:
		err = refuse(ErrUnknown, "%T", k)
	}

	res := Result{Revision: m.position.Revision, Refs: refs}
	if err != nil {
		res.Err = err // Only assigned here, since an error that contains a nil *Refusal is not nil.
	}
	if ref != (Ref{}) {
		res.Record, _ = m.get(ref)
	}
	return res
}

// put stores rec, which must not be modified any more, as the record of its ref.
func (m *Machine) put(rec *catalogv1.Record) { m.records.put(rec) }

// setPosition sets the position, and adds its sum to the recent sums. p must not be modified afterwards.
func (m *Machine) setPosition(p *catalogv1.Position) {
	m.position = p
	m.sums.Set(revisionSum{p.Revision, p.Sum})
	for m.sums.Len() > recentSums {
		m.sums.PopMin()
	}
}

// Snapshot returns the current state. It is cheap: trees are shared until they are modified.
func (m *Machine) Snapshot() *Snapshot {
	if m.snap == nil {
		s := &Snapshot{state: m.state, sums: m.sums.Copy()}
		s.records = m.records.copy()
		s.groups = m.groups.Copy()
		s.resyncSeen = m.resyncSeen.Copy()
		s.conflicts = m.conflicts.Copy()
		s.deletions = m.deletions.Copy()
		s.frozenTags = m.frozenTags.Copy()
		s.episodes = m.episodes.Copy()
		s.admissions = m.admissions.Copy()

		s.rollouts = m.rollouts.Copy()
		m.snap = s
	}
	return m.snap
}

func compareDescriptors(a, b *catalogv1.Descriptor) int {
	return cmp.Compare(a.GetDigest(), b.GetDigest())
}
