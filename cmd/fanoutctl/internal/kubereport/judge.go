package kubereport

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/rules/running"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// verdict is a state with its reason.
type verdict struct {
	state, reason string
	// since is when the attempt began that has failed. It is zero if that is not known.
	since time.Time
}

var healthy = verdict{state: running.Healthy}

func starting(format string, args ...any) verdict {
	return verdict{state: running.Starting, reason: fmt.Sprintf(format, args...)}
}

func failing(since time.Time, format string, args ...any) verdict {
	return verdict{state: running.Failing, reason: fmt.Sprintf(format, args...), since: since}
}

func (v verdict) fails() bool { return v.state == running.Failing }

// worse returns the worse verdict, or the first of two equal ones.
func worse(a, b verdict) verdict {
	if a.state == running.Healthy || b.fails() && !a.fails() {
		return b
	}
	return a
}

// explain joins the reason and the message that Kubernetes gives for something.
func explain(reason, message string) string { return strings.TrimSuffix(reason+": "+message, ": ") }

// image is a name without a digest, and the digest if it is known.
type image struct{ name, digest string }

// digestOf returns the digest in NAME@DIGEST, or "".
func digestOf(text string) string {
	if _, digest, _ := strings.Cut(text, "@"); digests.Valid(digest) {
		return digest
	}
	return ""
}

// finding is what one container or one artifact says about its image.
type finding struct {
	image
	verdict
	ready, total uint32
	// onlyPresent means that the image is in use, but proves nothing. Any other finding on the image replaces this one.
	onlyPresent bool
}

// judge returns the report on some objects.
func judge(all *objects, now time.Time) []*adminv1.ReportedImage {
	var found []finding
	workloads := findWorkloads(all)
	for _, w := range workloads {
		w.findings = w.judge(now)
		found = append(found, w.findings...)
	}
	return entries(append(found, newFlux(all, workloads, now).judge()...))
}

// oddName replaces a name that a site would refuse. A digest counts under any name.
const oddName = "invalid-name"

// entries returns one valid entry for each image.
func entries(found []finding) (report []*adminv1.ReportedImage) {
	sums := sumUp(found)
	byName := func(a, b image) int { return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.digest, b.digest)) }
	for _, im := range slices.SortedFunc(maps.Keys(sums), byName) {
		f := sums[im]
		entry := &adminv1.ReportedImage{
			Name: f.name, Digest: f.digest, State: f.state, Ready: f.ready, Total: f.total, Reason: running.ShortText(f.reason),
		}
		if _, err := running.ReadImage(entry); err != nil {
			if entry.Digest == "" {
				continue
			}
			entry.Name = oddName
		}
		report = append(report, entry)
	}
	return report
}

func sumUp(found []finding) map[image]finding {
	judged := map[string]bool{}
	for _, f := range found {
		if !f.onlyPresent {
			judged[f.name], judged[f.digest] = true, true
		}
	}
	sums := map[image]finding{}
	for _, f := range found {
		if f.onlyPresent && judged[cmp.Or(f.digest, f.name)] {
			continue
		}
		if sum, ok := sums[f.image]; ok {
			f.verdict = worse(sum.verdict, f.verdict)
			f.ready += sum.ready
			f.total += sum.total
		}
		sums[f.image] = f
	}
	return sums
}
