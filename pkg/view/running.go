package view

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/reasons"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// workloads describes the health of the workloads that run an image at a cluster. In the document of a
// rollout, it sums up a whole group: it has the worst state of the group's clusters, and the counts of all of
// them.
type workloads struct {
	// State is healthy, starting, failing, not-deployed, unused or unknown.
	State   string `json:"state"`
	Cluster string `json:"cluster,omitempty"`
	Digest  string `json:"digest,omitempty"`
	Version string `json:"version,omitempty"`

	// Ready is the number of pods or containers that are ready.
	Ready uint32 `json:"ready"`
	// Total is the number that should be ready. It is 0 if the cluster does not count them.
	Total uint32 `json:"total"`
	// Reason explains a state other than healthy.
	Reason string `json:"reason,omitempty"`

	// Summary describes the state, the cluster, the counts and the reason in words.
	Summary string `json:"summary"`
	// Sentences contains Reason and Summary in a form that can be translated.
	Sentences Sentences `json:"sentences,omitzero"`
}

// groupWorkloads lists the images of one repository that run at the clusters of a group.
type groupWorkloads struct {
	Group string `json:"group"`
	// Images has an entry for each cluster and digest, the worst first.
	Images []workloads `json:"images"`
	// Reason explains why the group could not be asked. It is empty if the group has answered.
	Reason    string    `json:"reason,omitempty"`
	Sentences Sentences `json:"sentences,omitzero"`
}

// workloadsOf converts a report about a running image. It returns nil if r is nil.
func workloadsOf(r *catalogv1.Running) *workloads {
	if r == nil {
		return nil
	}

	w := &workloads{
		State:   r.GetState(),
		Cluster: r.GetCluster(),
		Digest:  r.GetDigest(),
		Ready:   r.GetReady(),
		Total:   r.GetTotal(),
		Reason:  r.GetReason(),
		Summary: reasons.Running(r).GetText(),
	}

	w.Sentences.Reason = sentenceOf(w.Reason, reasons.RunningReason(w.Reason))
	w.Sentences.Summary = sentenceOf(w.Summary, reasons.Running(r))
	return w
}

// groupWorkloadsOf converts the reports of groups about the images that run at their clusters.
func groupWorkloadsOf(groups []*adminv1.GroupRunning) (docs []groupWorkloads) {
	for _, g := range groups {
		doc := groupWorkloads{Group: g.GetGroup(), Images: []workloads{}, Reason: g.GetError()}
		doc.Sentences.Reason = sentenceOf(doc.Reason, reasons.NotAsked(doc.Reason))
		for _, r := range g.GetRunning() {
			w := workloadsOf(r)
			w.Version = g.GetVersions()[w.Digest]
			doc.Images = append(doc.Images, *w)
		}
		docs = append(docs, doc)
	}
	return docs
}

// state returns the state of the workloads, or "" if w is nil because nothing was reported.
func (w *workloads) state() string {
	if w == nil {
		return ""
	}
	return w.State
}

// readyText returns a text such as "2 of 3", or "" if the cluster does not count its pods or containers.
func (w *workloads) readyText() string {
	if w.Total == 0 {
		return ""
	}
	return fmt.Sprintf("%d of %d", w.Ready, w.Total)
}

// clusterRow is a row in the table of running images that `where` prints.
type clusterRow struct {
	workloads
	group string
	// isOtherImage means that the cluster's image differs from the image that the tag should have in this
	// group.
	isOtherImage bool
}

// concern returns how much attention the row needs.
func (r clusterRow) concern() concern {
	switch {
	case r.State == running.Failing:
		return concernFailed
	case r.State == running.Starting:
		return concernBusy
	case r.State != running.Healthy:
		return concernUnknown
	case r.isOtherImage:
		return concernIdle
	}
	return concernNone
}

// stateWhenHidden returns the state under which the row is counted if the table does not display it.
func (r clusterRow) stateWhenHidden() string {
	if r.isOtherImage {
		return r.State + " with another image"
	}
	return r.State
}

func (r clusterRow) cells() []cell {
	colors := map[string]string{running.Healthy: green, running.Starting: cyan, running.Failing: red}
	note := r.Reason
	if r.isOtherImage {
		note = strings.TrimPrefix(note+"; not the image of this tag", "; ")
	}

	return []cell{
		plain(r.Cluster),
		plain(r.group),
		{text: r.State, color: cmp.Or(colors[r.State], yellow)},
		plain(nonEmptyJoin(digests.Short(r.Digest), " ", r.Version)),
		number(r.readyText()),
		plain(note),
	}
}

// clusterRows returns a row for each image at each cluster, and a row for each group that could not be asked.
func (w Where) clusterRows() (rows []clusterRow) {
	wantedByGroup := w.wantedDigestByGroup()
	for _, g := range w.Running {
		if g.Reason != "" { // The group could not be asked.
			rows = append(rows, clusterRow{group: g.Group, workloads: workloads{State: running.Unknown, Reason: g.Reason}})
		}

		// A group that no longer subscribes to the tag has no wanted digest, but its clusters may still run
		// the image. So compare with the tag's digest in the catalog in that case.
		tagDigest := cmp.Or(wantedByGroup[g.Group], w.Digest)
		for _, image := range g.Images {
			isOtherImage := image.Digest != "" && image.Digest != tagDigest
			rows = append(rows, clusterRow{workloads: image, group: g.Group, isOtherImage: isOtherImage})
		}
	}
	return rows
}

// wantedDigestByGroup returns the digest that the tag should have in each group. It takes it from the first site
// of the group that has one.
func (w Where) wantedDigestByGroup() map[string]string {
	wanted := map[string]string{}
	for _, site := range w.Sites {
		if wanted[site.Group] == "" {
			// Want is the digest that the site should serve, and Digest is the one that it serves.
			wanted[site.Group] = cmp.Or(site.Want, site.Digest)
		}
	}
	return wanted
}

// runningText returns an empty line and a table of the images that the clusters run. It returns "" if no group
// has clusters that report.
func (w Where) runningText(s Style) string {
	if len(w.Running) == 0 {
		return ""
	}

	all := w.clusterRows()
	if len(all) == 0 {
		repository, _, _ := strings.Cut(w.Ref, ":")
		return "\nNo cluster reports an image of " + Clean(repository) + ".\n"
	}

	// A long table displays the rows that need attention, and only counts the others.
	displayed := all
	var hidden []clusterRow
	if s.shouldFold(len(all)) {
		displayed, hidden = triage(all, clusterRow.concern)
	}

	text := "\n"
	hasDisplayedRows := len(displayed) > 0
	if hasDisplayedRows {
		var rows [][]cell
		for _, r := range displayed {
			rows = append(rows, r.cells())
		}
		text += table(s, []string{"CLUSTER", "GROUP", "HEALTH", "RUNS", "READY", "REASON"}, rows)
	}

	var hiddenStates []string
	for _, r := range hidden {
		hiddenStates = append(hiddenStates, r.stateWhenHidden())
	}
	return text + foldedText("deployment", hiddenStates, hasDisplayedRows)
}
