package refs

import (
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A cluster deploys a Helm chart or a Flux artifact as soon as its tag appears. Both are called charts here. A chart is small,
// so it would overtake the images that its pipeline has pushed before it. Nothing says which those are, so it waits for all
// that came shortly before it in its project. It never waits for another chart, so no two wait for each other.

const (
	// chartLookback is how long before a chart an image may have come, if the chart is to wait for it.
	chartLookback = 30 * time.Minute
	// maxChartWait bounds the wait, from when the site learned of the chart.
	maxChartWait = 30 * time.Minute
	// chartRecheckInterval is how soon a chart notices that a budget has stopped its image. Other changes wake it.
	chartRecheckInterval = time.Minute
	// stalledAttempts is the number of failures in a row after which an image makes no progress.
	stalledAttempts = 3
	// maxScanned bounds the pending refs of a project that a chart looks at.
	maxScanned = 10_000
)

// WaitsForImages reports whether a manifest is that of a Helm chart or a Flux artifact.
func WaitsForImages(m registry.Manifest) bool {
	parsed, _ := registry.ParseManifest(m) // an invalid one is no chart
	return parsed.ArtifactType == "application/vnd.cncf.helm.config.v1+json" ||
		parsed.ArtifactType == "application/vnd.cncf.flux.config.v1+json"
}

// isArriving reports whether a pending ref can be expected to get its tag soon.
func isArriving(p *treev1.PendingRef) bool {
	if p == nil || isLeftAsIs(p.GetState()) {
		return false
	}
	return !p.GetAhead() && !p.GetRefused() && p.GetAttempts() < stalledAttempts
}

// CheckImages returns a *Wait if the tag of a pushed chart, whose content is here, must wait for an image.
func (t *Table) CheckImages(chart *catalogv1.Record) error {
	ref := catalog.RefOf(chart)
	waitLeft := maxChartWait - t.deps.Env.Since(t.Pending(ref).GetSince().AsTime())
	if waitLeft <= 0 || catalog.Urgent(chart, t.deps.Env.Now()) {
		return nil
	}
	t.mu.Lock()
	pending := t.pending.all.Copy()
	isReadingCatalog := t.expectsOlder || t.reached < chart.GetRevision()
	t.mu.Unlock()
	if isReadingCatalog { // its images may not be pending yet
		return &Wait{For: queue.OlderTags, After: time.Second}
	}

	var image *treev1.PendingRef
	project := ref.Repository[:strings.Index(ref.Repository, "/")+1] // with its slash; empty if there is none
	scanned := 0
	pending.Ascend(&treev1.PendingRef{Repository: project}, func(p *treev1.PendingRef) bool {
		rest, inProject := strings.CutPrefix(p.GetRepository(), project)
		isInOtherProject := project == "" && strings.Contains(rest, "/")
		if inProject && !isInOtherProject && t.blocksChart(p, chart) {
			image = p
		}
		scanned++
		return inProject && image == nil && scanned < maxScanned
	})
	if image == nil {
		return nil
	}
	t.addWaitingChart(refOf(image), ref)
	return &Wait{
		For:   queue.OlderTags,
		After: min(waitLeft, chartRecheckInterval),
		Reason: sentence.New("wait-image",
			"its content is here; it waits for the image %s, which was published before it, for at most %s minutes",
			refOf(image).String(), int(maxChartWait.Minutes())),
	}
}

// blocksChart reports whether a chart should wait for a pending ref.
func (t *Table) blocksChart(p *treev1.PendingRef, chart *catalogv1.Record) bool {
	ref := refOf(p)
	if !isArriving(p) || !catalog.IsRelease(ref.Tag) || ref == catalog.RefOf(chart) {
		return false
	}
	_, image := t.deps.Desired.Record(ref)
	// A signature publishes an image again, so the time of the push counts, too.
	cameBefore := isShortlyBefore(image.GetPublishedAt(), chart.GetPublishedAt()) || isShortlyBefore(image.GetPushedAt(), chart.GetPushedAt())
	if !cameBefore || image.GetDeleted() || t.deps.Queue.WaitsFor(queue.KeyOf(ref), queue.Link) {
		return false
	}
	m, _ := t.deps.Store.PeekManifest(image.GetTarget().GetDigest())
	return !WaitsForImages(registry.Manifest(m))
}

func isShortlyBefore(first, second *timestamppb.Timestamp) bool {
	if first == nil || second == nil {
		return false
	}
	between := second.AsTime().Sub(first.AsTime())
	return between >= 0 && between <= chartLookback
}

// addWaitingChart makes a chart's wait end when an image no longer arrives.
func (t *Table) addWaitingChart(image, chart catalog.Ref) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.waitingCharts[image] == nil {
		t.waitingCharts[image] = map[catalog.Ref]bool{}
	}
	t.waitingCharts[image][chart] = true
	t.wakeCharts(image)
}

// wakeCharts queues the charts that wait for an image, unless that still arrives.
func (t *Table) wakeCharts(image catalog.Ref) {
	if len(t.waitingCharts) == 0 {
		return
	}
	if e := t.entries[image]; e != nil && isArriving(e.pending) {
		return
	}
	for chart := range t.waitingCharts[image] {
		t.deps.Queue.WakeKey(queue.OlderTags, queue.KeyOf(chart))
	}
	delete(t.waitingCharts, image)
}
