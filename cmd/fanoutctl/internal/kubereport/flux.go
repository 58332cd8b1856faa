package kubereport

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/rules/running"
)

const (
	// reapplyGrace is how long Flux may take to apply the same revision again. It does that at each of its
	// intervals, and the condition Ready is unknown in the meantime.
	reapplyGrace = 30 * time.Second
	// repairGrace is how long new manifests get to repair a pod that was already failing before they were
	// applied. The kubelet restarts a failed container within five minutes.
	repairGrace = 6 * time.Minute
)

// These are reasons that Flux gives in the condition Ready of an applier.
var (
	// applyErrors may be caused by the cluster, so they don't fail a revision that was applied before.
	applyErrors = []string{"BuildFailed", "ReconciliationFailed", "PruneFailed"}
	// releaseErrors always fail a revision. Helm rolls back or uninstalls a chart only after it has failed.
	releaseErrors = []string{
		"HealthCheckFailed", "InstallFailed", "UpgradeFailed", "TestFailed",
		"RollbackSucceeded", "RollbackFailed", "UninstallSucceeded", "UninstallFailed",
	}
)

// fluxEvaluator evaluates the OCI artifacts with manifests that Flux applies. Each artifact is reported like
// an image.
//
// In Flux, a source (an OCIRepository) fetches the artifact, and an applier (a Kustomization or a HelmRelease)
// applies its manifests. The artifact is healthy if the applier has applied it, and everything that the
// applier has created is healthy.
//
// In this file, a revision is Flux's name for one version of an artifact, and a ref identifies an object of
// Kubernetes. A verdict is healthy, starting (a rollout waits) or failing (it may be rolled back). An
// observation is a verdict on one image or artifact.
//
// An artifact passes three steps, each with its own digest: the source has fetched it, the applier has
// attempted it, and the applier has applied it. The three digests are equal when Flux has caught up.
type fluxEvaluator struct {
	now      time.Time
	appliers []applier
	sources  map[ref]source

	// listed contains all workloads and appliers that the reporter has read.
	listed map[ref]bool
	// observationsByApplier maps each applier to the observations of the workloads that it has applied.
	observationsByApplier map[ref][]observation
	// children maps each applier to the other appliers that it has applied.
	children map[ref][]*applier
}

// newFluxEvaluator assigns each workload and each applier to the applier that has created it. The workloads
// must already have their observations.
func newFluxEvaluator(all *objects, workloads []*workload, now time.Time) *fluxEvaluator {
	eval := &fluxEvaluator{
		now:                   now,
		appliers:              all.appliers,
		sources:               map[ref]source{},
		listed:                map[ref]bool{},
		observationsByApplier: map[ref][]observation{},
		children:              map[ref][]*applier{},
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
		applierRef := w.findApplier(inventoryOwner)
		eval.listed[w.ref] = true
		eval.observationsByApplier[applierRef] = append(eval.observationsByApplier[applierRef], w.observations...)
	}

	for _, a := range all.appliers {
		parent := applierFromLabels(a.Metadata.Labels)
		eval.listed[a.ref()] = true
		eval.children[parent] = append(eval.children[parent], &a)
	}
	return eval
}

// findApplier returns the applier that has created the workload, or the zero ref if none is known.
// An applier's inventory lists the objects that it has applied. inventoryOwner maps each of them to its applier.
func (w *workload) findApplier(inventoryOwner map[ref]ref) ref {
	if labeled := applierFromLabels(w.labels); labeled.Name != "" {
		return labeled
	}

	// A Job counts only if an inventory lists the Job itself. So the runs of a CronJob are left out.
	if w.controller == nil || w.ref.Kind == kindJob {
		return inventoryOwner[w.ref]
	}

	// A workload lacks Flux's labels if a Kubernetes operator has created it for a custom resource. The inventory
	// then lists that custom resource, which is the workload's owner.
	return inventoryOwner[w.controller.owner()]
}

// applierFromLabels returns the applier that has created an object, according to the labels that Flux gives to
// the object. The name in the result is empty if there are no such labels.
func applierFromLabels(labels map[string]string) ref {
	if name := labels["helm.toolkit.fluxcd.io/name"]; name != "" {
		return ref{kindHelmRelease, labels["helm.toolkit.fluxcd.io/namespace"], name}
	}
	return ref{
		Kind:      kindKustomization,
		Namespace: labels["kustomize.toolkit.fluxcd.io/namespace"],
		Name:      labels["kustomize.toolkit.fluxcd.io/name"],
	}
}

// revisionDigest returns the digest in a revision of Flux, which has the form [TAG@]DIGEST. It returns "" if
// there is none.
func revisionDigest(revision string) string {
	if digest := digestOf(revision); digest != "" {
		return digest
	}
	return digestOf("@" + revision) // digestOf needs the "@", which a revision without a tag lacks
}

// sourceRef returns the source whose artifact the applier applies.
func (a *applier) sourceRef() ref {
	r := cmp.Or(a.Spec.SourceRef, a.Spec.ChartRef) // a Kustomization sets the first, and a HelmRelease the second
	r.Namespace = cmp.Or(r.Namespace, a.Metadata.Namespace)
	return r
}

// lastAttempt returns the newest entry of the applier's history, or the zero value if the history is empty.
func (a *applier) lastAttempt() attempt {
	if len(a.Status.History) == 0 {
		return attempt{}
	}
	return a.Status.History[0]
}

// attemptedDigest returns the digest of the artifact that the applier has last tried to apply, or "".
func (a *applier) attemptedDigest() string {
	return revisionDigest(cmp.Or(a.Status.LastAttemptedRevisionDigest, a.Status.LastAttemptedRevision))
}

// appliedDigest returns the digest of the artifact that the applier has last applied, or "".
func (a *applier) appliedDigest() string {
	return revisionDigest(cmp.Or(a.lastAttempt().OCIDigest, a.Status.LastAppliedRevision))
}

// fetchedDigest returns the digest that the applier's source has fetched, and that the applier should
// therefore apply. It returns "" if the source is not an OCIRepository with an artifact.
func (e *fluxEvaluator) fetchedDigest(a *applier) string {
	return revisionDigest(e.sources[a.sourceRef()].Status.Artifact.Revision)
}

// evaluate returns the observations of the artifacts of all appliers whose source is an OCIRepository.
func (e *fluxEvaluator) evaluate() (observations []observation) {
	for _, a := range e.appliers {
		src, ok := e.sources[a.sourceRef()]
		if !ok {
			continue
		}
		name := strings.TrimPrefix(src.Spec.URL, "oci://")

		// Only the newest artifact of the source is evaluated.
		if digest := e.fetchedDigest(&a); digest != "" {
			observations = append(observations, e.observeNewest(&a, image{name, digest}))
		}

		// The cluster may still have the manifests of the last attempted and the last applied artifact.
		for _, digest := range []string{a.attemptedDigest(), a.appliedDigest()} {
			if digest != "" {
				observations = append(observations, a.observePresent(image{name, digest}))
			}
		}
	}
	return observations
}

// observeNewest returns the observation of the artifact that the applier's source has fetched last.
func (e *fluxEvaluator) observeNewest(a *applier, artifact image) observation {
	visited := map[ref]bool{}
	result := e.evaluateApplier(a, visited)
	return observation{image: artifact, verdict: result, workload: a.ref(), lastLoss: e.latestPodLoss(visited)}
}

// observePresent returns an observation with the role Present, which says that an artifact is in the cluster,
// and proves nothing about its health.
func (a *applier) observePresent(artifact image) observation {
	return observation{
		image:    artifact,
		verdict:  starting("%s has not replaced these manifests yet", a.ref()),
		workload: a.ref(),
		role:     running.Present,
	}
}

// latestPodLoss returns the latest time at which a workload of one of the given appliers has lost a pod.
func (e *fluxEvaluator) latestPodLoss(appliers map[ref]bool) (last time.Time) {
	for r := range appliers {
		for _, obs := range e.observationsByApplier[r] {
			if obs.lastLoss.After(last) {
				last = obs.lastLoss
			}
		}
	}
	return last
}

// inventory returns the objects that the applier has applied, according to its status.
func (a *applier) inventory() (all []ref) {
	for _, entry := range a.Status.Inventory.Entries {
		// An ID has the form NAMESPACE_NAME_GROUP_KIND.
		if parts := strings.Split(entry.ID, "_"); len(parts) == 4 {
			all = append(all, ref{Kind: parts[3], Namespace: parts[0], Name: parts[1]})
		}
	}
	return all
}

// evaluateApplier returns the worst verdict of an applier and of all workloads and appliers that it has
// applied. It adds each applier that it evaluates to visited, and evaluates none twice. Otherwise an applier
// that applies itself would cause an endless recursion.
func (e *fluxEvaluator) evaluateApplier(a *applier, visited map[ref]bool) verdict {
	visited[a.ref()] = true

	// Until the newest revision is known to be applied, the workloads may still belong to the previous one.
	if e.isBehind(a) {
		return a.behindVerdict()
	}
	result, appliedAt := a.checkAttempt(e.now)
	if appliedAt.IsZero() {
		return result
	}

	for _, obs := range e.observationsByApplier[a.ref()] {
		if obs.role == running.Present {
			continue // its pod proves nothing, for example because it has an earlier template
		}
		result = worse(result, excuseOldFailure(obs.verdict, appliedAt, e.now))
	}
	for _, child := range e.children[a.ref()] {
		if !visited[child.ref()] {
			childVerdict := e.evaluateApplier(child, visited)
			result = worse(result, excuseOldFailure(childVerdict, appliedAt, e.now))
		}
	}
	return worse(result, e.checkCoverage(a))
}

// excuseOldFailure lowers a failure to "starting" if it began before the revision was applied, since the new
// manifests may be the fix. After repairGrace, the failure counts again. Other verdicts are returned unchanged.
func excuseOldFailure(v verdict, appliedAt, now time.Time) verdict {
	if !v.isFailing() || v.since.IsZero() {
		return v
	}

	failedBeforeApply := appliedAt.Sub(v.since) > statusLag // closer times may belong to the same event
	if failedBeforeApply && now.Sub(appliedAt) < repairGrace {
		return starting("since before these manifests, %s", v.reason)
	}
	return v
}

// behindVerdict returns the starting verdict for an applier that has yet to try the newest artifact or spec.
func (a *applier) behindVerdict() verdict {
	if a.Spec.Suspend {
		return starting("%s is suspended", a.ref())
	}
	if a.Status.Conditions.get("Ready").isFalse() {
		return starting("not applied yet by %s", a.readyText())
	}
	return starting("not applied yet by %s", a.ref())
}

// checkAttempt returns the verdict on the applier's last attempt, according to its own status and without its
// workloads. appliedAt is when the attempted revision was applied. It is zero unless the cluster is known to
// have the objects of that revision.
func (a *applier) checkAttempt(now time.Time) (_ verdict, appliedAt time.Time) {
	ready := a.Status.Conditions.get("Ready")
	if ready.isFalse() && a.failsRevision(ready.Reason) {
		return failing(ready.LastTransitionTime, "%s", a.readyText()), time.Time{}
	}

	countsAsReady := ready.isTrue() || a.isReapplying(now)
	if a.hasAppliedLastAttempt() && countsAsReady {
		// A HelmRelease has no FirstReconciled.
		return healthy, cmp.Or(a.lastAttempt().FirstReconciled, ready.LastTransitionTime)
	}

	if since, ok := a.runsHealthChecks(); ok {
		return starting("%s runs its health checks", a.ref()), since
	}
	return starting("%s", a.readyText()), time.Time{}
}

// runsHealthChecks reports whether Flux has applied the revision and now checks the health of its objects, and
// since when. With "wait: true", the condition Ready becomes unknown when an attempt begins, and the condition
// Healthy once the revision is applied.
func (a *applier) runsHealthChecks() (since time.Time, ok bool) {
	ready := a.Status.Conditions.get("Ready")
	health := a.Status.Conditions.get("Healthy")
	if !ready.isUnknown() || !health.isUnknown() {
		return time.Time{}, false
	}
	if health.LastTransitionTime.Before(ready.LastTransitionTime) {
		return time.Time{}, false // Healthy is left from an earlier attempt
	}
	return health.LastTransitionTime, true
}

// readyText returns the applier's name, followed by the reason and the message of its condition Ready.
func (a *applier) readyText() string {
	ready := a.Status.Conditions.get("Ready")
	return joinReason(a.ref().String(), joinReason(ready.Reason, ready.Message))
}

// isBehind reports whether the applier has yet to try the newest artifact, or the newest version of its spec.
func (e *fluxEvaluator) isBehind(a *applier) bool {
	fetched := e.fetchedDigest(a)
	hasUntriedArtifact := fetched != "" && fetched != a.attemptedDigest()
	hasUntriedSpec := a.Status.Conditions.get("Ready").ObservedGeneration != a.Metadata.Generation
	return hasUntriedArtifact || hasUntriedSpec
}

// hasAppliedLastAttempt reports whether the last attempted artifact is also the last applied one, according to
// a status that is up to date.
func (a *applier) hasAppliedLastAttempt() bool {
	return a.appliedDigest() == a.attemptedDigest() && a.Status.ObservedGeneration == a.Metadata.Generation
}

// failsRevision reports whether the reason for which the applier is not ready fails the revision.
func (a *applier) failsRevision(reason string) bool {
	if slices.Contains(releaseErrors, reason) {
		return true
	}
	// If the revision was applied before, the cluster may have caused the error.
	return slices.Contains(applyErrors, reason) && !a.hasAppliedLastAttempt()
}

// isReapplying reports whether Flux is applying a successful revision again. The condition Ready is unknown
// for a short time then. That must not interrupt a soak, the period for which a release must stay healthy.
func (a *applier) isReapplying(now time.Time) bool {
	last := a.lastAttempt()
	lastSucceeded := last.LastReconciledStatus == "ReconciliationSucceeded" &&
		last.Metadata.Revision == a.Status.LastAttemptedRevision

	ready := a.Status.Conditions.get("Ready")
	return lastSucceeded && ready.isUnknown() && now.Sub(ready.LastTransitionTime) < reapplyGrace
}

// checkCoverage returns a starting verdict if nobody checks a workload or an applier in a's inventory, and healthy
// otherwise. The reporter checks the objects that it has read. With "wait: true", Flux checks all of them.
func (e *fluxEvaluator) checkCoverage(a *applier) verdict {
	if a.Spec.Wait {
		return healthy
	}

	kinds := []string{kindDeployment, kindStatefulSet, kindDaemonSet, kindKustomization, kindHelmRelease}
	for _, r := range a.inventory() {
		if slices.Contains(kinds, r.Kind) && !e.listed[r] {
			return notListed(r)
		}
	}
	return healthy
}

// notListed returns the verdict on manifests that contain an object which the reporter has not read.
func notListed(r ref) verdict {
	return starting("the reporter does not see %s: check that reporter.namespaces has its namespace", r)
}
