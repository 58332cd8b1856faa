package promotion

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// maxListedInWarning is the largest number of groups, clusters or refs that a message of this file names.
const maxListedInWarning = 40

// askTimeout limits the time for asking the groups of a wave which images they run.
const askTimeout = 2 * time.Second

// CheckReporters checks the waves of a plan that wait until the release is healthy. Such a wave needs
// reporters: a reporter sends a site the list of what runs at a cluster. CheckReporters warns of groups that
// have no reporter or do not run the images. It refuses a wave in which no group could report.
func (pl *Planner) CheckReporters(
	ctx context.Context, p *catalogv1.Plan, items []*catalogv1.RolloutItem,
) (warnings []string, err error) {
	if len(items) == 0 {
		return nil, nil
	}

	isFirstWave := true // of those that wait for health
	for _, wave := range p.GetWaves() {
		if !wave.GetAwaitHealthy() {
			continue
		}

		getsNothing := func(group string) bool { return !pl.subscribesToAny(group, items) }
		subscribed := slices.DeleteFunc(slices.Clone(wave.GetGroups()), getsNothing)
		if len(subscribed) == 0 {
			return nil, status.Errorf(codes.FailedPrecondition, "wave %s awaits health, but none of its groups subscribes to "+
				"these images, so it would test nothing: use a plan with other groups", wave.GetName())
		}

		lacking := pl.groupsWithoutReporter(subscribed)
		names := phrase.List(lacking, maxListedInWarning)
		if len(lacking) == len(subscribed) {
			return nil, status.Errorf(codes.FailedPrecondition, "wave %s awaits health, but none of its groups has a reporter: %s; "+
				"set one up (see 'fanoutctl report --help'), or write 'await: delivered' in that wave", wave.GetName(), names)
		}
		if len(lacking) > 0 {
			warnings = append(warnings, fmt.Sprintf("wave %s awaits health, and will wait for groups that have no reporter: %s; "+
				"set one up there, or move them to a wave with 'await: delivered'", wave.GetName(), names))
		}

		reporting := slices.DeleteFunc(subscribed, func(group string) bool { return slices.Contains(lacking, group) })
		usage := pl.askUsage(ctx, reporting, items)
		warnings = append(warnings, usage.warnings(wave.GetName(), isFirstWave)...)
		isFirstWave = false
	}
	return warnings, nil
}

// waveUsage describes which groups of a wave run images from the repositories of a release.
type waveUsage struct {
	// groupCount is the number of groups that were asked.
	groupCount int
	// silentClusters are the clusters whose reports have expired, each as "CLUSTER in GROUP".
	silentClusters []string
	// unusedGroups are the groups that run none of the repositories.
	unusedGroups []string
	// untestedRefs are the refs whose repositories no group runs. It is empty unless all groups have answered.
	untestedRefs []string
}

// askUsage asks some groups which repositories of a release they run. It leaves out the groups that do not
// answer in time, since Preflight reports the sites that do not answer.
func (pl *Planner) askUsage(ctx context.Context, groups []string, items []*catalogv1.RolloutItem) waveUsage {
	usage := waveUsage{groupCount: len(groups)}
	used := map[string]bool{}
	allAnswered := true
	for i, answer := range pl.askGroups(ctx, groups, items) {
		if answer == nil {
			allAnswered = false
			continue
		}

		for _, cluster := range answer.GetSilent() {
			usage.silentClusters = append(usage.silentClusters, running.ShortText(cluster)+" in "+groups[i])
		}

		usesAny := false
		for _, result := range answer.GetResults() {
			if result.GetRunning() != nil && result.GetRunning().GetState() != running.Unused {
				used[result.GetSubject().GetRepository()] = true
				usesAny = true
			}
		}
		if !usesAny {
			usage.unusedGroups = append(usage.unusedGroups, groups[i])
		}
	}

	for _, item := range items {
		if allAnswered && !used[item.GetRepository()] {
			usage.untestedRefs = append(usage.untestedRefs, destinationRef(item).String())
		}
	}
	return usage
}

// askGroups asks each group for the state that the items would have at its clusters. It returns the answers in
// the order of the groups. An answer is nil if the request fails or takes too long.
func (pl *Planner) askGroups(
	ctx context.Context, groups []string, items []*catalogv1.RolloutItem,
) []*adminv1.RunningAnswer {
	subjects := pl.runningSubjects(groups, items)

	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()

	answers := make([]*adminv1.RunningAnswer, len(groups))
	var asking sync.WaitGroup
	for i, group := range groups {
		asking.Go(func() {
			req := &adminv1.RunningRequest{Group: group, Subjects: subjects[i]}
			answers[i], _ = pl.Overview.Clusters.Ask(ctx, req) // after an error, the answer is nil
		})
	}
	asking.Wait()
	return answers
}

// runningSubjects returns, for each group, the images to ask it about: those of the items that it subscribes to.
func (pl *Planner) runningSubjects(groups []string, items []*catalogv1.RolloutItem) [][]*adminv1.RunningSubject {
	// ReleasedRevision is the revision at which the tag moved. The release has not started, so all workloads
	// must count as older than it.
	const notReleasedYet = math.MaxUint64

	subjects := make([][]*adminv1.RunningSubject, len(groups))
	for _, item := range items {
		// replacedIn returns the digest that the item replaces in a group, or "" for a first release.
		replacedIn := rollout.Replaced(pl.Node.Catalog(), pl.Env.Now(), item)
		for i, group := range groups {
			if !pl.subscribes(group, destinationRef(item)) {
				continue
			}
			subjects[i] = append(subjects[i], &adminv1.RunningSubject{
				Repository:       item.GetRepository(),
				Tag:              item.GetTag(),
				Digest:           item.GetTarget().GetDigest(),
				Replaced:         strings.Fields(replacedIn(group)), // one digest, or none
				ReleasedRevision: notReleasedYet,
			})
		}
	}
	return subjects
}

// warnings returns the warnings about a wave. isFirstWave is true for the first wave that waits for health. Only
// that wave gets a warning about untested refs.
func (u waveUsage) warnings(wave string, isFirstWave bool) (all []string) {
	// add leaves out a warning that would name nothing. format takes the wave and the list of names.
	add := func(format string, names []string) {
		if len(names) > 0 {
			all = append(all, fmt.Sprintf(format, wave, phrase.List(names, maxListedInWarning)))
		}
	}

	add("wave %s awaits health, and will wait for clusters whose reporters are silent: %s; "+
		"start them, or run 'fanoutctl report --cluster NAME --retire' there", u.silentClusters)
	if len(u.unusedGroups) == u.groupCount {
		add("no group of wave %s runs what this release replaces, so the wave will wait until one deploys it: %s", u.unusedGroups)
		return all
	}
	add("in wave %s, these groups do not run what this release replaces, and test it only if they deploy it: %s", u.unusedGroups)
	if isFirstWave {
		add("no group of wave %s runs these images now, so they may pass it untested: %s", u.untestedRefs)
	}
	return all
}

// groupsWithoutReporter returns the groups that are known to have no reporter. That is known only if at least
// one site of the group has finished starting and is in contact.
func (pl *Planner) groupsWithoutReporter(groups []string) (lacking []string) {
	isInContact := map[string]bool{}
	hasReporter := map[string]bool{}
	for _, h := range pl.Node.Health().Sites {
		if !overview.IsSilent(h) && !h.GetStarting() {
			isInContact[h.GetGroup()] = true
		}
		if h.GetHasClusters() { // a site knows a cluster only through its reporter
			hasReporter[h.GetGroup()] = true
		}
	}

	for _, group := range groups {
		if isInContact[group] && !hasReporter[group] {
			lacking = append(lacking, group)
		}
	}
	return lacking
}

// subscribesToAny reports whether a group subscribes to the ref of at least one item.
func (pl *Planner) subscribesToAny(group string, items []*catalogv1.RolloutItem) bool {
	return slices.ContainsFunc(items, func(it *catalogv1.RolloutItem) bool {
		return pl.subscribes(group, destinationRef(it))
	})
}

// subscribes reports whether a group subscribes to a ref's repository, and its filter subscribe.tags selects
// the tag.
func (pl *Planner) subscribes(group string, ref catalog.Ref) bool {
	return pl.Overview.Subscribes(group, ref.Repository) && pl.Desired.IsSelectedAt(group, ref)
}
