// Package feature declares the feature levels.
//
// During an upgrade, the members of a group run different versions, and an entry of the raft log must have the
// same effect on each of them. So the group has a feature level, which the leader raises when all members support
// the next one, and writes into each command. A changed rule applies only if the command's level allows it:
//
//	if m.level >= feature.CommandTime {
//		// the new rule
//	}
//
// Texts that are stored in the state, such as the steps and reasons of rollouts, are rules, too. The old rule
// stays in the code, since old entries are applied again after a restart. Rollouts have too many such rules for
// branches, so they keep the old ones apart: see pkg/catalog/rules.go.
//
// # What each level changes
//
// The files and names in this list are those of pkg/catalog.
//
//   - 0: the rules of the first release.
//   - 1: a command's own time counts if it is clearly behind the machine's clock: see Machine.time.
//   - 2: who may do what is stored: see SetAccess. So are tokens, revocations and the authority: see AddToken.
//     Records that can't be verified are replaced: see ReplaceRecords.
//   - 3: a rollback moves all groups at once; a rollout can lose a ref to another and continue, and take in groups
//     that join; gates have conditions; ended rollouts are archived, and plans are stored; a rollback can be an
//     exception from a freeze: see the fields of feature level 3 in catalog.proto.
//   - 4: rollouts store in typed fields what only the text of their steps said before: see migrate.go. An
//     unapproved release for headquarters alone does not become the base: see Snapshot.Withholds.
//   - 5: records have a lifecycle: see lifecycle.go. The reason for too many failed groups has other words.
//     Links have budgets, and deadlines wait for them: see budget.go. Records can be urgent: see urgent.go.
//     A resync can be a difference, and a catalog can be partial: see resync.go and partial.go.
//   - 6: the groups of a rollout store their obstacle, and its steps their reason: see ObstacleOf and StepReason.
//   - 7: a clock that is far ahead goes back, and a time that the leader doubts counts less: see setClock.
//   - 8: headquarters stores settings for groups, and a group obeys them: see group_config.go.
//   - 9: a record remembers its promotion, and subscribe.keep spares live and pinned images: see live.go.
//     A registry's deletion of a live release waits for an approval: see deletion_live.go.
//     A wave waits for its canaries: see rollout_canary.go. A rollback notices that a skipped group has returned.
//     Settings of several kinds change in one step: see apply_settings.go.
//     A catalog remembers the freezes below it, and what frozen tags show: see freeze_memory.go.
//     A group stores the history of its problems: see episodes.go. Headquarters stores pull accounts: see pull.go.
//   - 10: a restored headquarters takes back what its groups know, and dates older images: see recovery.go and decisions.go.
//     A group stores its clusters: see clusters.go. Waves await health, and a soak needs contact: see rollout_running.go.
//   - 11: a restore can take back a tag although a purge lists its image: see recovery.go.
//     The reasons and steps of rollouts have IDs: see edit.store. The end of a pin resumes a purge: see edit.resumePurge.
//     A repeated purge ends the rollbacks that keep its image: see edit.repeatPurge.
//     A policy can name a plan. A group stores its workloads, and has its own soak: see rollout_soak.go.
//     A restore keeps undecided tags, takes late answers, and awaits a follower. The rollback of a restored rollout
//     waits for all its groups. A group with nothing to stage replaces no canary: see servesRelease.
//   - 12: the reason of a failed wave has the cause: see walk.failures.
package feature
