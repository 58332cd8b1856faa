package plan

import (
	"slices"

	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// comparesBaseline reports whether a gate compares a JSON document with the one before the release.
func comparesBaseline(g *catalogv1.Gate) bool {
	return g.GetCheck().GetBaseline() == catalog.BaselineCompare
}

// baselineGates returns a gate for each address whose documents are compared. Unlike Prometheus, it can't be asked later for
// what it answered before the release, so the gate keeps that. It passes right before the first group gets the release.
func baselineGates(waves []Wave) (gates []*catalogv1.Gate) {
	seen := map[string]bool{}
	for _, w := range waves {
		for _, g := range slices.Concat(w.Before, w.After) {
			if url := g.GetCheck().GetUrl(); comparesBaseline(g) && !seen[url] {
				seen[url] = true
				gates = append(gates, &catalogv1.Gate{Kind: &catalogv1.Gate_Check{Check: &catalogv1.Check{
					Url:      url,
					Baseline: catalog.BaselineMeasure,
					Interval: durationpb.New(DefaultCheckInterval),
					Timeout:  durationpb.New(DefaultCheckTimeout),
					Count:    1,
				}}})
			}
		}
	}
	return gates
}

// checkBaselines adds an error if baselines can't be measured before the first wave.
func (p *Plan) checkBaselines(src *source) {
	if len(p.Waves) == 0 {
		return
	}
	first := p.Waves[0]
	at := first.place.child("gates.before")
	if slices.ContainsFunc(first.Before, comparesBaseline) {
		src.fail(at.line, at.key, "compares with the baseline before anything is released; move the gate to after, or to a later wave")
	}
	if own, more := len(first.Before), len(baselineGates(p.Waves)); more > 0 && own+more > MaxGates {
		src.fail(at.line, at.key, "has %d gates, and %d more will measure the baselines of http gates; at most %d are allowed together",
			own, more, MaxGates)
	}
}
