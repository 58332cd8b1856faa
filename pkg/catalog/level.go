package catalog

import (
	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// FeatureLevel is the newest set of rules that this version can apply. During an upgrade, the members of a
// group run different versions, and an entry of the raft log must have the same effect on each of them. So
// the group has a feature level, which the leader raises when all members support the next one.
const FeatureLevel = feature.Latest

// These levels are for programs that use this package, to compare with Snapshot.Level. The code of this module
// uses the names in internal/feature, which declares all levels.
const (
	// AccessLevel is the feature level at which a group can store who may do what.
	AccessLevel = feature.Access
	// ReplaceLevel is the feature level at which a group can replace records that it can't verify.
	ReplaceLevel = feature.ReplaceRecords
	// RolloutLevel is the feature level from which a rollout can continue after another rollout has taken over
	// some of its refs, continue past a gate, include groups that join while it runs, list refs that it does
	// not change, and wait for signatures.
	RolloutLevel = feature.FlexibleRollouts
	// GateLevel is the feature level from which gates have conditions.
	GateLevel = feature.GateConditions
	// ArchiveLevel is the feature level from which headquarters keeps ended rollouts for a year, in compressed
	// form.
	ArchiveLevel = feature.RolloutArchive
	// PlanLevel is the feature level at which headquarters keeps plans, and remembers release files.
	PlanLevel = feature.Plans
	// ExceptionLevel is the feature level at which a rollback can change tags in spite of a freeze.
	ExceptionLevel = feature.FreezeExceptions
	// LifecycleLevel is the feature level from which records can expire, be pinned and be purged.
	LifecycleLevel = feature.Lifecycle
	// GroupConfigLevel is the feature level from which headquarters stores settings for groups, and a group obeys
	// them.
	GroupConfigLevel = feature.GroupConfigs
	// CanaryLevel is the feature level from which a wave waits for its canaries.
	CanaryLevel = feature.Canaries
	// LeftBehindLevel is the feature level from which a rollback notices that a skipped group has returned, or
	// that a group has got the same images from a later release.
	LeftBehindLevel = feature.LeftBehindGroups
	// ApplySettingsLevel is the feature level from which the machine changes settings of several kinds in one
	// step.
	ApplySettingsLevel = feature.ApplySettings
	// FreezeMemoryLevel is the feature level from which a catalog stores the freezes of the groups below it,
	// and the images of their frozen tags.
	FreezeMemoryLevel = feature.FreezeMemory
	// EpisodeLevel is the feature level from which a group stores the history of its problems.
	EpisodeLevel = feature.Episodes
	// PullLevel is the feature level from which headquarters stores pull accounts and the list of its public
	// projects.
	PullLevel = feature.PullAccounts
)

// checkLevel refuses a command whose rules this version doesn't support.
func checkLevel(cmd *catalogv1.Command) error {
	level := cmd.GetLevel()
	for _, c := range cmd.GetChanges() {
		level = max(level, c.GetSetLevel().GetLevel())
	}

	if level > feature.Latest {
		return refuse(ErrUnknown, "written at feature level %d, and this version knows %d: upgrade this agent",
			level, feature.Latest)
	}
	return nil
}

// levelAdvice says how headquarters gets a feature level that it lacks. It is for refusals, which are never stored.
func (m *Machine) levelAdvice(needed uint32) string {
	return feature.Advice(m.members, needed, "upgrade all members of headquarters first")
}

// Level returns the group's feature level. It never decreases. All further commands are written at this
// level.
func (s *Snapshot) Level() uint32 { return s.groupLevel }

// Portable returns a copy of the snapshot in the form in which catalogs are saved. It has the lowest feature
// level, so that a group at any level can restore it, and every version can read it. It also lacks the state
// that a restore should not bring back.
func (s *Snapshot) Portable() *Snapshot {
	portable := *s
	portable.groupLevel = feature.FirstRelease
	portable.episodes = newEpisodes()
	portable.clusters = nil
	portable.admissions = newAdmissions()

	// A restore must not bring back a token that was deleted.
	portable.reporterTokens = nil

	// The groups report their freezes again.
	portable.freezesBelow = nil
	portable.frozenTags = newFrozenTags()
	return &portable
}
