package feature

// Latest is the highest level that this version supports. Level 11 was released with version 0.7.0. A released
// level never changes. So if Latest has been released, a changed rule needs a new level.
const Latest = 12

// Each constant is the lowest level that has the feature. Levels are stored in logs and snapshots, so a released
// value never changes.
const (
	// FirstRelease is the level of a group that applies only the rules of the first version of fanout.
	FirstRelease = 0

	// CommandTime lets a command's own time count if it is clearly behind the clock of the catalog's state
	// machine.
	CommandTime = 1

	// Access lets a group store who may do what, and also join tokens, revocations and the certificate
	// authority.
	Access = 2
	// ReplaceRecords lets a group replace records whose signatures it can't verify.
	ReplaceRecords = 2

	// FlexibleRollouts lets a rollout continue after another rollout has taken over some of its refs, continue
	// past a gate, include groups that join while it runs, list refs that it does not change, and wait for
	// signatures.
	FlexibleRollouts = 3
	// GateConditions lets a gate evaluate conditions on the answer to its check.
	GateConditions = 3
	// RolloutArchive lets headquarters keep ended rollouts for a year, in compressed form.
	RolloutArchive = 3
	// Plans lets headquarters store plans and remember release files.
	Plans = 3
	// FreezeExceptions lets a rollback change tags in spite of a freeze.
	FreezeExceptions = 3

	// TypedRollouts gives rollouts typed fields for facts that were only in the text of their steps.
	TypedRollouts = 4

	// Lifecycle allows expiry, pins and purges of records, and also budgets and urgent records. It also allows
	// partial catalogs, in which a group stores only the records that it needs.
	Lifecycle = 5

	// TypedReasons lets a rollout store what blocks each group (its Obstacle), and the reason of each step.
	TypedReasons = 6

	// ClockCorrection lets the clock of the catalog's state machine go back if it is far ahead of the leader's
	// time.
	ClockCorrection = 7

	// GroupConfigs lets headquarters store settings for groups, and makes a group obey them.
	GroupConfigs = 8
	// LastMonthTraffic lets a site report last month's traffic. It needs a level because an older leader would
	// not sum up the reports, but pass on the traffic of one site, the carrier, as that of the whole group.
	LastMonthTraffic = 8

	// LiveImages lets a record store when it was promoted, and a group fetch its live images however old they
	// are.
	LiveImages = 9
	// Canaries makes a wave wait for its canaries, the first groups to get a release, instead of skipping them
	// all.
	Canaries = 9
	// LeftBehindGroups lets a rollback notice that a skipped group has returned, or that a group has received the
	// same images from a later release.
	LeftBehindGroups = 9
	// ApplySettings lets one command change settings of several kinds.
	ApplySettings = 9
	// FreezeMemory lets a catalog store the freezes of the groups below it, and the images of their frozen
	// tags.
	FreezeMemory = 9
	// Episodes lets a group store the history of its problems.
	Episodes = 9
	// PullAccounts lets headquarters store pull accounts and the list of its public projects.
	PullAccounts = 9

	// Recovery lets a restored headquarters take back the newer records that its groups have. A group stores
	// the progress of that in a Recovery, and its sites keep the newer tags.
	Recovery = 10
	// Clusters lets a group store its clusters, and a rollout wait for their reports.
	Clusters = 10

	// UndecidedTags lets a restored headquarters keep the tags for which a person must choose an image, and
	// store whether a group has followed it since the restore.
	UndecidedTags = 11
	// RecoverKeptImages lets a restore take back a record although a purge lists its image.
	RecoverKeptImages = 11
	// Workloads lets a group store its workloads and have its own soak.
	Workloads = 11
	// TextIDs lets a rollout store its texts with their IDs, so that they can be translated.
	TextIDs = 11
	// ResumePurge lets the end of a pin resume a purge, and a repeated purge end the rollbacks that keep its
	// image.
	ResumePurge = 11
	// PolicyPlans lets a policy name a plan.
	PolicyPlans = 11
	// NothingToStage means that a group does not count as a canary if it had no images to receive.
	NothingToStage = 11

	// WaveFailureCause adds the causes of the first failed groups to the reason of a failed wave.
	WaveFailureCause = 12
	// ContinuousChecks makes a rollout decide about each group when that group can take the release, stop all
	// its clocks during a pause, and repeat checks during a wave. Its reasons carry the group that they are about.
	ContinuousChecks = 12
	// LimitPasswords lets the roles limit the passwords for pushes.
	LimitPasswords = 12
	// RevisionRanges makes a restored headquarters continue in a range of revisions that was never used.
	RevisionRanges = 12
	// RecoverWaves lets a restored rollout take back the groups that it has reached after the backup, and an undecided
	// tag the time of its last promotion.
	RecoverWaves = 12
	// RecoverStagedPushes makes a staged push that a restore takes back count as made before the restore.
	RecoverStagedPushes = 12
	// CheckAskedBy makes the reason of a failed check name the member that has sent its last request.
	CheckAskedBy = 12
	// SuspendedPurges makes the record of a purge say whether another record still keeps its image.
	SuspendedPurges = 12
	// ConfirmedSoaks keeps a group that is away from finishing its own soak.
	ConfirmedSoaks = 12
	// Verifiers lets a policy require verifiers, and headquarters store their admissions.
	Verifiers = 12
	// Upgrades gives a rollout of fanout itself its own rules.
	Upgrades = 12
)
