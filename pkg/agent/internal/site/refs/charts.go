package refs

import (
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/sorted"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A cluster deploys a Helm chart or a Flux artifact as soon as its tag appears. This file calls both "charts".
// A chart is small, so it would arrive before the images that its pipeline has pushed before it. The agent
// does not know which images a chart uses. So the tag of a chart waits for all images of its project that were
// pushed shortly before it. A chart never waits for another chart, so two refs never wait for each other.

const (
	// chartLookback is how long before a chart an image may have been pushed or published, for the chart to
	// wait for it.
	chartLookback = 30 * time.Minute
	// maxChartWait is how long a chart waits at most, counted from when it became pending at this site.
	maxChartWait = 30 * time.Minute
	// chartRecheckInterval is how often a waiting chart checks its images again. This is how it notices that a
	// budget has stopped an image. All other changes wake the chart at once.
	chartRecheckInterval = time.Minute
	// stalledAttempts is the number of consecutive failed attempts after which an image counts as stalled.
	stalledAttempts = 3
	// maxScanned is the maximum number of pending refs that CheckImages examines for one chart.
	maxScanned = 10_000
)

// WaitsForImages reports whether a manifest is that of a Helm chart or a Flux artifact.
func WaitsForImages(m registry.Manifest) bool {
	// An invalid manifest has no artifact type, so it does not count as a chart.
	parsed, _ := registry.ParseManifest(m)
	return parsed.ArtifactType == "application/vnd.cncf.helm.config.v1+json" ||
		parsed.ArtifactType == "application/vnd.cncf.flux.config.v1+json"
}

// isArriving reports whether a pending ref can be expected to get its tag soon. p may be nil.
func isArriving(p *treev1.PendingRef) bool {
	switch {
	case p == nil, isLeftAsIs(p.GetState()):
		return false // the site does not intend to move the tag
	case p.GetAhead():
		return false // only the content is being fetched
	case p.GetRefused():
		return false // the registry has refused the ref
	}
	return p.GetAttempts() < stalledAttempts
}

// CheckImages returns a *Wait if the tag of a chart must wait for an image that was pushed before it, and nil
// if the tag may be put now. A *Wait is no failure: it tells the worker when to try again. Call CheckImages when the
// content of the chart has arrived at this site.
func (t *Table) CheckImages(chart *catalogv1.Record) error {
	ref := catalog.RefOf(chart)
	remainingWait := maxChartWait - t.deps.Env.Since(t.Pending(ref).GetSince().AsTime())
	if remainingWait <= 0 || catalog.Urgent(chart, t.deps.Env.Now()) {
		return nil
	}

	t.mu.Lock()
	pending := t.pending.all.Copy()
	isReadingCatalog := t.expectsOlder || t.reached < chart.GetRevision()
	t.mu.Unlock()

	// Until the site has read all records up to the chart's, the chart's images may not be pending yet.
	if isReadingCatalog {
		return &Wait{For: queue.OlderTags, After: time.Second}
	}

	blockingImage := t.firstBlockingImage(pending, chart)
	if blockingImage == nil {
		return nil
	}

	t.addWaitingChart(refOf(blockingImage), ref)
	return &Wait{
		For:   queue.OlderTags,
		After: min(remainingWait, chartRecheckInterval),
		Reason: sentence.New("wait-image",
			"its content is here; it waits for the image %s, which was published before it, for at most %s minutes",
			refOf(blockingImage).String(), int(maxChartWait.Minutes())),
	}
}

// firstBlockingImage returns the first image of a chart's project for which the chart must wait, or nil.
func (t *Table) firstBlockingImage(
	pending sorted.Set[*treev1.PendingRef], chart *catalogv1.Record,
) (blocking *treev1.PendingRef) {
	prefix := projectPrefix(catalog.RefOf(chart).Repository)

	// The pending refs are sorted by name, so the scan starts at the project's prefix.
	scanned := 0
	pending.Ascend(&treev1.PendingRef{Repository: prefix}, func(p *treev1.PendingRef) bool {
		if !strings.HasPrefix(p.GetRepository(), prefix) {
			return false // the scan has passed the project
		}

		// An empty prefix also matches the repositories of all projects, so compare again.
		if projectPrefix(p.GetRepository()) == prefix && t.blocksChart(p, chart) {
			blocking = p
			return false
		}
		scanned++
		return scanned < maxScanned
	})
	return blocking
}

// projectPrefix returns the project of a repository with its slash, such as "shop/" for "shop/web". It returns ""
// if the repository is in no project.
func projectPrefix(repo string) string {
	return repo[:strings.Index(repo, "/")+1]
}

// blocksChart reports whether a chart must wait for the pending ref p. That is the case if p is an image, was
// pushed shortly before the chart, and is expected to arrive soon.
func (t *Table) blocksChart(p *treev1.PendingRef, chart *catalogv1.Record) bool {
	ref := refOf(p)
	// IsRelease is false for the tags of signatures and pins.
	if !isArriving(p) || !catalog.IsRelease(ref.Tag) || ref == catalog.RefOf(chart) {
		return false
	}

	_, image := t.deps.Desired.Record(ref)
	// A new signature publishes an image again, which changes the time of its publication. So the times of the
	// pushes are compared, too.
	cameBefore := isShortlyBefore(image.GetPublishedAt(), chart.GetPublishedAt()) ||
		isShortlyBefore(image.GetPushedAt(), chart.GetPushedAt())
	if !cameBefore || image.GetDeleted() {
		return false
	}

	// An image that waits for the link is stopped by a budget, so it will not arrive soon.
	if t.deps.Queue.WaitsFor(queue.KeyOf(ref), queue.Link) {
		return false
	}

	// If the manifest is not in the cache, the ref counts as an image.
	m, _ := t.deps.Store.PeekManifest(image.GetTarget().GetDigest())
	isChart := WaitsForImages(registry.Manifest(m))
	return !isChart
}

// isShortlyBefore reports whether first is at most chartLookback before second. It returns false if a time is
// nil.
func isShortlyBefore(first, second *timestamppb.Timestamp) bool {
	if first == nil || second == nil {
		return false
	}
	between := second.AsTime().Sub(first.AsTime())
	return between >= 0 && between <= chartLookback
}

// addWaitingChart notes that a chart waits for an image. The chart is woken when the image has arrived, or is
// no longer expected to arrive soon.
func (t *Table) addWaitingChart(image, chart catalog.Ref) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.waitingCharts[image] == nil {
		t.waitingCharts[image] = map[catalog.Ref]bool{}
	}
	t.waitingCharts[image][chart] = true

	// If the image has arrived since the caller examined it, wake the chart at once.
	t.wakeCharts(image)
}

// wakeCharts queues the charts that wait for an image, unless the image is still arriving. The caller must
// hold t.mu.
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
