package kubereport

import (
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/rules/running"
)

// This file evaluates the OCI artifacts with manifests that Argo CD applies. Each artifact is reported like an image.
// It is healthy if its Application has synced it, and all workloads of that Application are healthy.
//
// The Application's own health is ignored. Argo CD updates it some time after a sync, so it may still describe the
// pods of the previous revision.

// evaluateApplications returns the observations of the artifacts of all Applications that deploy to this cluster. The
// workloads must already have their observations.
func evaluateApplications(applications []application, workloads []*workload, now time.Time) (observations []observation) {
	// An Application lists either a workload, or the custom resource from which an operator has created it.
	workloadsByResource := map[ref][]*workload{}
	for _, w := range workloads {
		workloadsByResource[w.ref] = append(workloadsByResource[w.ref], w)
		if w.controller != nil && w.ref.Kind != kindJob && w.controller.owner() != w.ref {
			owner := w.controller.owner()
			workloadsByResource[owner] = append(workloadsByResource[owner], w)
		}
	}

	for _, app := range applications {
		if app.deploysHere() {
			observations = append(observations, app.evaluate(workloadsByResource, now)...)
		}
	}
	return observations
}

// deploysHere reports whether the Application deploys to the cluster in which Argo CD itself runs.
func (app *application) deploysHere() bool {
	destination := app.Spec.Destination
	return destination.Server == "https://kubernetes.default.svc" || destination.Name == "in-cluster"
}

// evaluate returns the observations of the Application's artifacts.
func (app *application) evaluate(workloadsByResource map[ref][]*workload, now time.Time) (observations []observation) {
	result, syncedAt := app.checkSync()
	var lastLoss time.Time
	if result == healthy {
		result, lastLoss = app.checkWorkloads(workloadsByResource, syncedAt, now)
	}

	// If Argo CD can't read the newest manifests, it does not name their digest. The deployed ones then stand for the
	// Application. Otherwise the group would seem not to run the product, and no wave would wait for it.
	deployed, _ := app.lastDeployed()
	current := app.artifacts(app.Status.Sync.revisions)
	if len(current) == 0 {
		current = app.artifacts(deployed)
		result = starting("%s: %s", app.ref(), joinReason("can't read the manifests", app.comparisonError()))
	}

	for _, artifact := range current {
		observations = append(observations, observation{
			image:    artifact,
			verdict:  result,
			workload: app.ref(),
			lastLoss: lastLoss,
		})
	}

	// The cluster may still have the manifests of the last attempted and the last successful sync.
	for _, artifact := range slices.Concat(app.artifacts(app.Status.OperationState.SyncResult), app.artifacts(deployed)) {
		observations = append(observations, observation{
			image:    artifact,
			verdict:  starting("%s has not replaced these manifests yet", app.ref()),
			workload: app.ref(),
			role:     running.Present,
		})
	}
	return observations
}

// comparisonError returns why Argo CD can't read the newest manifests, or "" if it does not say.
func (app *application) comparisonError() string {
	message := app.Status.Conditions.get("ComparisonError").Message

	// The cause comes after several nested errors of gRPC, which would fill the whole reason.
	parts := strings.Split(message, " desc = ")
	return parts[len(parts)-1]
}

// list returns the revision of each source.
func (r revisions) list() []string {
	if len(r.Revisions) > 0 {
		return r.Revisions
	}
	return []string{r.Revision}
}

// artifacts returns the OCI artifacts among some revisions of the Application's sources. It leaves out the sources of
// other kinds, such as Git, whose revisions are no digests.
func (app *application) artifacts(of revisions) (artifacts []image) {
	sources := app.Status.Sync.ComparedTo.Sources
	if len(sources) == 0 {
		sources = []applicationSource{app.Status.Sync.ComparedTo.Source}
	}

	for i, revision := range of.list() {
		digest := revisionDigest(revision)
		if digest != "" && i < len(sources) {
			artifacts = append(artifacts, image{strings.TrimPrefix(sources[i].RepoURL, "oci://"), digest})
		}
	}
	return artifacts
}

// lastDeployed returns the revisions and the time of the last successful sync, or zero values if there was none.
func (app *application) lastDeployed() (revisions, time.Time) {
	if len(app.Status.History) == 0 {
		return revisions{}, time.Time{}
	}
	last := app.Status.History[len(app.Status.History)-1]
	return last.revisions, last.DeployedAt
}

// checkSync returns healthy if the cluster has the manifests of the newest revisions. syncedAt is then the time of
// the last successful sync.
func (app *application) checkSync() (_ verdict, syncedAt time.Time) {
	newest := app.Status.Sync.list()
	deployed, deployedAt := app.lastDeployed()
	operation := app.Status.OperationState
	wasAttempted := slices.Equal(operation.SyncResult.list(), newest)

	// The history omits a sync that has failed or still runs, although it may have applied some of its manifests.
	attemptedOthers := !wasAttempted && len(app.artifacts(operation.SyncResult)) > 0
	if slices.Equal(deployed.list(), newest) && !attemptedOthers {
		// A later sync of the same revisions only repairs drift. If it fails, the cluster may be the cause.
		return healthy, deployedAt
	}

	hasFailed := operation.Phase == "Failed" || operation.Phase == "Error"
	switch {
	case wasAttempted && hasFailed:
		return failing(operation.FinishedAt, "%s: %s", app.ref(), joinReason("the sync has failed", operation.Message)), time.Time{}
	case wasAttempted && operation.Phase == "Running" && operation.RetryCount > 0:
		// By default, Argo CD retries for five minutes before the sync fails.
		return starting("%s: %s", app.ref(), joinReason("the sync is being retried", operation.Message)), time.Time{}
	case wasAttempted && operation.Phase != "Succeeded":
		return starting("%s is syncing", app.ref()), time.Time{}
	case app.Status.Sync.Status == "Synced":
		// Argo CD does not sync a revision whose manifests the cluster already has.
		return healthy, deployedAt
	}
	return starting("not synced yet by %s", app.ref()), time.Time{}
}

// checkWorkloads returns the worst verdict of the Application's workloads, and when one of them last lost a pod.
func (app *application) checkWorkloads(
	workloadsByResource map[ref][]*workload, syncedAt, now time.Time,
) (result verdict, lastLoss time.Time) {
	result = healthy
	for _, resource := range app.Status.Resources {
		workloads := workloadsByResource[resource]
		mustBeListed := slices.Contains([]string{kindDeployment, kindStatefulSet, kindDaemonSet}, resource.Kind)
		if mustBeListed && len(workloads) == 0 {
			result = worse(result, notListed(resource))
		}

		for _, w := range workloads {
			for _, obs := range w.observations {
				if obs.role != running.Present {
					result = worse(result, excuseOldFailure(obs.verdict, syncedAt, now))
				}
				if obs.lastLoss.After(lastLoss) {
					lastLoss = obs.lastLoss
				}
			}
		}
	}
	return result, lastLoss
}
