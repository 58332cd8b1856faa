package agent

import (
	"slices"
	"testing"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"golang.org/x/time/rate"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/audit"
	"github.com/fanout-io/fanout/pkg/registry"
)

// TestScrubByRepository: a pass can go on at any item. A blob of several repositories is read once,
// and if it is lost, all of them are repaired at the turn of the first.
func TestScrubByRepository(t *testing.T) { inWorld(t, testScrubByRepository) }

func testScrubByRepository(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	base, repos := make([]byte, 100_000), []string{"app/a", "app/b", "app/c"}
	for _, repo := range repos {
		gd.waitServes(repo+":1", hq.putArtifact(repo, "1", nil, layerWithRightSize(base), layerWithRightSize([]byte(repo))).GetDigest())
		gd.waitRefState(repo+":1", "")
	}
	x := gd.auditor
	scrubbing := func() *audit.ItemChecker {
		return &audit.ItemChecker{Auditor: x, Limiter: rate.NewLimiter(audit.ScrubRate, audit.MinBurst), Metrics: gd.Counts.Scrub}
	}

	all, w := slices.Collect(x.ScrubList(t.Context(), "", "")), scrubbing()
	for i, item := range all {
		if rest := slices.Collect(x.ScrubList(t.Context(), item.Prefix+item.Digest, "")); len(rest) != len(all)-i-1 {
			t.Errorf("%d of %d items follow item %d", len(rest), len(all), i)
		}
		if item.Due >= 1 || i > 0 && item.Due <= all[i-1].Due {
			t.Errorf("item %d has no time of its own: %v", i, item.Due)
		}
		if len(item.Repos) != 1 || !w.Check(t.Context(), item) {
			t.Errorf("%+v was not checked", item)
		}
	}
	if read := testutil.ToFloat64(gd.Counts.Scrub.Bytes); int(read)/len(base) != 1 {
		t.Errorf("%.0f bytes were read", read)
	}

	digest := registry.DigestOf(base)
	for _, repo := range repos {
		must(t, gd.Registry.DeleteBlob(t.Context(), repo, digest))
	}
	for _, item := range all {
		if item.Digest == digests.Hex(digest) {
			scrubbing().Check(t.Context(), item)
			break
		}
	}
	for _, repo := range repos {
		gd.waitBlob(repo, digest)
	}
}
