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

// workloads says how an image runs at a cluster. In a rollout, it has the worst state in a group, and the counts of all its
// clusters.
type workloads struct {
	// State is healthy, starting, failing, not-deployed, unused or unknown.
	State   string `json:"state"`
	Cluster string `json:"cluster,omitempty"`
	Digest  string `json:"digest,omitempty"`
	Version string `json:"version,omitempty"`
	Ready   uint32 `json:"ready"`
	Total   uint32 `json:"total"` // 0 means that the cluster does not count
	Reason  string `json:"reason,omitempty"`
	// Summary has the state, the cluster, the counts and the reason in words.
	Summary string `json:"summary"`
	// Sentences has Reason and Summary for translations.
	Sentences Sentences `json:"sentences,omitzero"`
}

// groupWorkloads is what the clusters of a group run of a repository.
type groupWorkloads struct {
	Group string `json:"group"`
	// Images has an entry for each cluster and digest, the worst first.
	Images []workloads `json:"images"`
	// Reason says why the group could not be asked.
	Reason    string    `json:"reason,omitempty"`
	Sentences Sentences `json:"sentences,omitzero"`
}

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

// state is empty if nothing was reported.
func (w *workloads) state() string {
	if w == nil {
		return ""
	}
	return w.State
}

func (w *workloads) readyText() string {
	if w.Total == 0 {
		return ""
	}
	return fmt.Sprintf("%d of %d", w.Ready, w.Total)
}

// clusterRow is a line in the table of what runs.
type clusterRow struct {
	workloads
	group        string
	isOtherImage bool // the tag has another image in that group
}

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

func (r clusterRow) cells() []cell {
	colors := map[string]string{running.Healthy: green, running.Starting: cyan, running.Failing: red}
	note := r.Reason
	if r.isOtherImage {
		note = strings.TrimPrefix(note+"; not the image of this tag", "; ")
	}
	return []cell{
		plain(r.Cluster), plain(r.group), {text: r.State, color: cmp.Or(colors[r.State], yellow)},
		plain(nonEmptyJoin(digests.Short(r.Digest), " ", r.Version)), number(r.readyText()), plain(note),
	}
}

func (w Where) clusterRows() (rows []clusterRow) {
	wantedByGroup := map[string]string{}
	for _, x := range w.Sites {
		wantedByGroup[x.Group] = cmp.Or(wantedByGroup[x.Group], x.Want, x.Digest)
	}
	for _, g := range w.Running {
		if g.Reason != "" {
			rows = append(rows, clusterRow{group: g.Group, workloads: workloads{State: running.Unknown, Reason: g.Reason}})
		}

		// A group that no longer subscribes to the tag wants no digest, but its clusters may still run the image.
		tagDigest := cmp.Or(wantedByGroup[g.Group], w.Digest)
		for _, x := range g.Images {
			isOtherImage := x.Digest != "" && x.Digest != tagDigest
			rows = append(rows, clusterRow{workloads: x, group: g.Group, isOtherImage: isOtherImage})
		}
	}
	return rows
}

// runningText returns a table of what the clusters run, after an empty line. It is empty if no cluster reports.
func (w Where) runningText(s Style) string {
	if len(w.Running) == 0 {
		return ""
	}
	displayed := w.clusterRows()
	hidden := []clusterRow(nil)
	if len(displayed) == 0 {
		repository, _, _ := strings.Cut(w.Ref, ":")
		return "\nNo cluster reports an image of " + Clean(repository) + ".\n"
	}
	if s.folds(len(displayed)) {
		displayed, hidden = triage(displayed, clusterRow.concern)
	}
	var rows [][]cell
	for _, r := range displayed {
		rows = append(rows, r.cells())
	}
	var hiddenStates []string
	for _, r := range hidden {
		if r.isOtherImage {
			r.State += " with another image"
		}
		hiddenStates = append(hiddenStates, r.State)
	}
	text := "\n"
	if len(rows) > 0 {
		text += table(s, []string{"CLUSTER", "GROUP", "HEALTH", "RUNS", "READY", "REASON"}, rows)
	}
	return text + foldedText("deployment", hiddenStates, len(rows) > 0)
}
