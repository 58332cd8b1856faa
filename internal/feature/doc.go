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
// Texts that are stored in the state, such as the steps and reasons of rollouts, count as rules, too. The old
// rule stays in the code, since old entries are applied again after a restart. Rollouts have so many changed
// rules that if statements would hide their logic, so their old rules are in files of their own: see
// pkg/catalog/rules.go.
//
// A member can also limit the level, so that its previous version still opens all that the group stores. A refusal
// for the lack of a level above LowestLimit must therefore get its advice from Advice.
//
// # What each level changes
//
// The files and names in this list are in pkg/catalog. "The machine" is its state machine, which applies the
// commands of the log. The machine's clock is a time in that state, not the clock of a computer.
// docs/reference/glossary.md explains the other terms.
//
// Level 0 has the rules of the first version of fanout.
//
// Level 1 uses the time of a command, and not the machine's clock, if that time is clearly behind the clock:
// see Machine.time.
//
// Level 2:
//   - A group stores the access table, which defines who may do what: see SetAccess.
//   - It stores join tokens, revocations and the certificate authority: see AddToken.
//   - It replaces records whose signatures can't be verified: see ReplaceRecords.
//
// Level 3 (see the fields of feature level 3 in catalog.proto):
//   - A rollback moves all groups at once, and can be an exception from a freeze.
//   - A rollout can continue after another rollout has taken over some of its refs.
//   - A rollout includes groups that join while it runs, and its gates can have conditions.
//   - Headquarters archives ended rollouts, and stores plans.
//
// Level 4:
//   - Rollouts have typed fields for facts that were only in the text of their steps: see migrate.go.
//   - An unapproved release for headquarters alone does not become the base of a record, which is the image that
//     all groups would serve: see Snapshot.Withholds.
//
// Level 5:
//   - Records can expire, be pinned and be purged: see lifecycle.go. They can be urgent: see urgent.go.
//   - The reason that a rollout stores when too many groups have failed has a new wording.
//   - Links have budgets, and a deadline does not run while a budget stops the content: see budget.go.
//   - A resync can leave out the records that the child already has: see resync.go.
//   - A group can store only the records that it needs: see partial.go.
//
// Level 6 adds typed fields for what blocks each group of a rollout, and for the reason of each step: see
// ObstacleOf and StepReason.
//
// Level 7 turns the machine's clock back if it is far ahead of the leader's time, unless the leader doubts
// its own time: see Machine.setClock.
//
// Level 8 lets headquarters store settings for groups, which these groups obey: see group_config.go.
//
// Level 9:
//   - A record stores when it was promoted, and subscribe.keep spares live and pinned images: see live.go.
//   - If a registry deletes a live release, the deletion waits for an approval: see deletion_live.go.
//   - A wave waits for its canaries, the first groups to get a release: see rollout_canary.go.
//   - A rollback notices that a skipped group has returned.
//   - Settings of several kinds change in one step: see apply_settings.go.
//   - A catalog stores the freezes of the groups below it, and the images of their frozen tags: see
//     freeze_memory.go.
//   - A group stores the history of its problems: see episodes.go.
//   - Headquarters stores pull accounts: see pull.go.
//
// Level 10:
//   - A restored headquarters takes back the newer records that its groups have: see recovery.go.
//   - After a restore, a record stores when its older images were chosen: see decisions.go.
//   - A group stores its clusters: see clusters.go.
//   - A wave can wait until the release is healthy, and its soak requires contact with the groups: see
//     rollout_health.go.
//
// Level 11:
//   - A restore can take back a tag although a purge lists its image: see recovery.go.
//   - A restored headquarters keeps the tags for which a person must choose an image, accepts late answers
//     of its groups, and waits until a group follows it.
//   - The rollback of a restored rollout waits for all its groups.
//   - The reasons and steps of rollouts have IDs, so that they can be translated: see edit.textFields.
//   - The end of a pin resumes the purge of its image: see edit.resumePurge.
//   - A repeated purge ends the rollbacks that keep its image: see edit.repeatPurge.
//   - A policy can name a plan.
//   - A group stores its workloads, and has its own soak: see rollout_soak.go.
//   - A group that had no images to receive does not count as a canary: see servesRelease.
//
// Level 12:
//   - A table of roles counts as changed if only its limit for passwords differs: see Machine.hasSameRules.
//   - The reason of a failed wave has the cause of the failure: see advancer.tooManyFailures.
//   - An absent group gets the release only when it is back, and no group starts while an earlier wave is in doubt:
//     see rollout_permit.go.
//   - A wave can have checks that are repeated while it runs: see rollout_during.go.
//   - A pause stops deadlines, and a failure during a pause ends if the group recovers: see advancer.staysFailed.
//   - If an earlier wave stops a rollout, that wave is the one that has failed: see edit.closeWaves.
//   - The reason of a failed check names the member that has asked: see gateReason.
//   - A group that is away does not finish its own soak: see advancer.keepUpWhileAway.
//   - A policy can require that verifiers admit an image: see admission.go.
//   - A rollout can upgrade fanout itself: see upgrade.go.
package feature
