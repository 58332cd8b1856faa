package kubereport

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/rules/running"
)

const (
	// reapplyGrace is how long Flux may take to apply a revision again, which it does at each interval.
	reapplyGrace = 30 * time.Second
	// repairGrace is how long new manifests get to repair a pod that failed before them. The kubelet retries within five minutes.
	repairGrace = 6 * time.Minute
)

// These are reasons of the condition Ready.
var (
	// applyErrors may be the cluster's fault, so they don't fail a revision that was applied before.
	applyErrors = []string{"BuildFailed", "ReconciliationFailed", "PruneFailed"}
	// releaseErrors always fail a revision. Helm rolls back or uninstalls a chart only after it has failed.
	releaseErrors = []string{
		"HealthCheckFailed", "InstallFailed", "UpgradeFailed", "TestFailed",
		"RollbackSucceeded", "RollbackFailed", "UninstallSucceeded", "UninstallFailed",
	}
)

// fluxEvaluator judges the artifacts that Flux applies.
type fluxEvaluator struct {
	now      time.Time
	appliers []applier
	sources  map[ref]source
	listed   map[ref]bool
	// observations and children are those of what an applier has applied.
	observations map[ref][]observation
	children     map[ref][]*applier
}

func newFluxEvaluator(all *objects, workloads []*workload, now time.Time) *fluxEvaluator {
	eval := &fluxEvaluator{
		now:          now,
		appliers:     all.appliers,
		sources:      map[ref]source{},
		listed:       map[ref]bool{},
		observations: map[ref][]observation{},
		children:     map[ref][]*applier{},
	}
	for _, s := range all.sources {
		eval.sources[s.ref()] = s
	}
	inventoryOwner := map[ref]ref{}
	for _, a := range all.appliers {
		for _, r := range a.inventory() {
			inventoryOwner[r] = a.ref()
		}
	}
	for _, w := range workloads {
		// Flux labels a custom resource, but neither its pods nor the services that an operator makes for it.
		top := w.ref
		if w.controller != nil && top.Kind != kindJob {
			top = w.controller.owner()
		}
		by := applierFromLabels(w.labels)
		if by.Name == "" {
			by = inventoryOwner[top]
		}
		eval.listed[w.ref] = true
		eval.observations[by] = append(eval.observations[by], w.observations...)
	}
	for _, a := range all.appliers {
		by := applierFromLabels(a.Metadata.Labels)
		eval.listed[a.ref()] = true
		eval.children[by] = append(eval.children[by], &a)
	}
	return eval
}

// applierFromLabels reads the labels that Flux gives to what it applies.
func applierFromLabels(labels map[string]string) ref {
	if name := labels["helm.toolkit.fluxcd.io/name"]; name != "" {
		return ref{kindHelmRelease, labels["helm.toolkit.fluxcd.io/namespace"], name}
	}
	return ref{kindKustomization, labels["kustomize.toolkit.fluxcd.io/namespace"], labels["kustomize.toolkit.fluxcd.io/name"]}
}

// revisionDigest returns the digest in [TAG@]DIGEST, or "".
func revisionDigest(revision string) string {
	return cmp.Or(digestOf(revision), digestOf("@"+revision))
}

func (a *applier) sourceRef() ref {
	r := cmp.Or(a.Spec.SourceRef, a.Spec.ChartRef)
	r.Namespace = cmp.Or(r.Namespace, a.Metadata.Namespace)
	return r
}

func (a *applier) lastAttempt() attempt {
	if len(a.Status.History) == 0 {
		return attempt{}
	}
	return a.Status.History[0]
}

func (a *applier) attemptedDigest() string {
	return revisionDigest(cmp.Or(a.Status.LastAttemptedRevisionDigest, a.Status.LastAttemptedRevision))
}

func (a *applier) appliedDigest() string {
	return revisionDigest(cmp.Or(a.lastAttempt().OCIDigest, a.Status.LastAppliedRevision))
}

// fetchedDigest returns the digest that an applier should apply, or "" if it has no OCIRepository with an artifact.
func (e *fluxEvaluator) fetchedDigest(a *applier) string {
	return revisionDigest(e.sources[a.sourceRef()].Status.Artifact.Revision)
}

func (e *fluxEvaluator) evaluate() (observations []observation) {
	for _, a := range e.appliers {
		repo, ok := e.sources[a.sourceRef()]
		if !ok {
			continue
		}
		name := strings.TrimPrefix(repo.Spec.URL, "oci://")
		if digest := e.fetchedDigest(&a); digest != "" {
			visited := map[ref]bool{}
			v := e.evaluateApplier(&a, visited)
			observations = append(observations, observation{
				image:    image{name, digest},
				verdict:  v,
				workload: a.ref(),
				lastLoss: e.lastLoss(visited),
			})
		}
		for _, digest := range []string{a.attemptedDigest(), a.appliedDigest()} {
			if digest != "" {
				outdated := starting("%s has not replaced these manifests yet", a.ref())
				observations = append(observations, observation{
					image:    image{name, digest},
					verdict:  outdated,
					workload: a.ref(),
					role:     running.Present,
				})
			}
		}
	}
	return observations
}

// lastLoss returns the latest loss in the workloads of some appliers.
func (e *fluxEvaluator) lastLoss(appliers map[ref]bool) (last time.Time) {
	for r := range appliers {
		for _, obs := range e.observations[r] {
			if obs.lastLoss.After(last) {
				last = obs.lastLoss
			}
		}
	}
	return last
}

// inventory returns what an applier has applied.
func (a *applier) inventory() (all []ref) {
	for _, entry := range a.Status.Inventory.Entries {
		if id := strings.Split(entry.ID, "_"); len(id) == 4 { // NAMESPACE_NAME_GROUP_KIND
			all = append(all, ref{id[3], id[0], id[1]})
		}
	}
	return all
}

// evaluateApplier judges an applier with all that it has applied. That may include the applier itself.
func (e *fluxEvaluator) evaluateApplier(a *applier, visited map[ref]bool) verdict {
	visited[a.ref()] = true
	result, appliedAt := e.ownVerdict(a)
	if appliedAt.IsZero() { // the workloads may still be those of the revision before
		return result
	}
	add := func(part verdict) {
		failedBefore := part.isFailing() && !part.since.IsZero() && appliedAt.Sub(part.since) > statusLag
		if failedBefore && e.now.Sub(appliedAt) < repairGrace {
			part = starting("since before these manifests, %s", part.reason)
		}
		result = worse(result, part)
	}
	for _, f := range e.observations[a.ref()] {
		if f.role != running.Present {
			add(f.verdict)
		}
	}
	for _, child := range e.children[a.ref()] {
		if !visited[child.ref()] {
			add(e.evaluateApplier(child, visited))
		}
	}
	return worse(result, e.checkCoverage(a))
}

// ownVerdict returns what Flux itself says. appliedAt is zero unless the cluster has the objects of the newest revision.
func (e *fluxEvaluator) ownVerdict(a *applier) (_ verdict, appliedAt time.Time) {
	ready := a.Status.Conditions.get("Ready")
	healthCheck := a.Status.Conditions.get("Healthy")
	readyText := joinReason(a.ref().String(), joinReason(ready.Reason, ready.Message))
	isBehind := e.fetchedDigest(a) != "" && e.fetchedDigest(a) != a.attemptedDigest() || ready.ObservedGeneration != a.Metadata.Generation
	wasApplied := a.appliedDigest() == a.attemptedDigest() && a.Status.ObservedGeneration == a.Metadata.Generation
	last := a.lastAttempt()
	succeededLast := last.LastReconciledStatus == "ReconciliationSucceeded" && last.Metadata.Revision == a.Status.LastAttemptedRevision
	rechecks := succeededLast && ready.isUnknown() && e.now.Sub(ready.LastTransitionTime) < reapplyGrace
	hasError := slices.Contains(releaseErrors, ready.Reason) || !wasApplied && slices.Contains(applyErrors, ready.Reason)

	switch {
	case isBehind && a.Spec.Suspend:
		return starting("%s is suspended", a.ref()), time.Time{}
	case isBehind && ready.isFalse():
		return starting("not applied yet by %s", readyText), time.Time{}
	case isBehind:
		return starting("not applied yet by %s", a.ref()), time.Time{}
	case ready.isFalse() && hasError:
		return failing(ready.LastTransitionTime, "%s", readyText), time.Time{}
	case wasApplied && (ready.isTrue() || rechecks):
		return healthy, cmp.Or(last.FirstReconciled, ready.LastTransitionTime)
	case ready.isUnknown() && healthCheck.isUnknown() && !healthCheck.LastTransitionTime.Before(ready.LastTransitionTime):
		return starting("%s runs its health checks", a.ref()), healthCheck.LastTransitionTime
	}
	return starting("%s", readyText), time.Time{}
}

// checkCoverage is healthy if the reporter or Flux has checked the workloads that an applier has applied.
func (e *fluxEvaluator) checkCoverage(a *applier) verdict {
	if a.Spec.Wait {
		return healthy
	}
	kinds := []string{kindDeployment, kindStatefulSet, kindDaemonSet, kindKustomization, kindHelmRelease}
	for _, r := range a.inventory() {
		if slices.Contains(kinds, r.Kind) && !e.listed[r] {
			return starting("the reporter does not see %s: check that reporter.namespaces has its namespace", r)
		}
	}
	return healthy
}
