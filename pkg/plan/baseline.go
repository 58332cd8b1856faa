package plan

import (
	"slices"

	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// comparesBaseline reports whether a gate compares a JSON document with its baseline. The baseline is the
// document that the same address returned before the release.
func comparesBaseline(g *catalogv1.Gate) bool {
	return g.GetCheck().GetBaseline() == catalog.BaselineCompare
}

// baselineGates returns the gates that record the baselines, one for each address that some gate compares with
// its baseline. They run right before the first group gets the release.
//
// Prometheus can be asked about the past, but such an address cannot, so its answer must be recorded in
// advance.
func baselineGates(waves []Wave) (gates []*catalogv1.Gate) {
	seen := map[string]bool{}
	for _, w := range waves {
		for _, g := range slices.Concat(w.Before, w.After) {
			url := g.GetCheck().GetUrl()
			if !comparesBaseline(g) || seen[url] {
				continue
			}
			seen[url] = true

			check := &catalogv1.Check{
				Url:      url,
				Baseline: catalog.BaselineMeasure,
				Interval: durationpb.New(DefaultCheckInterval),
				Timeout:  durationpb.New(DefaultCheckTimeout),
				Count:    1,
			}
			gates = append(gates, &catalogv1.Gate{Kind: &catalogv1.Gate_Check{Check: check}})
		}
	}
	return gates
}

// checkBaselines adds an error if the baselines can't be measured before the first wave. That is the case if a
// gate before that wave already needs a baseline, or if there is no room for more gates.
func (p *Plan) checkBaselines(src *source) {
	if len(p.Waves) == 0 {
		return
	}

	first := p.Waves[0]
	at := first.place.child("gates.before")
	if slices.ContainsFunc(first.Before, comparesBaseline) {
		src.fail(at.line, at.key, "compares with the baseline before anything is released; move the gate to after, or to a later wave")
	}

	ownCount := len(first.Before)
	baselineCount := len(baselineGates(p.Waves))
	if baselineCount > 0 && ownCount+baselineCount > MaxGates {
		src.fail(at.line, at.key, "has %d gates, and %d more will measure the baselines of http gates; at most %d are allowed together",
			ownCount, baselineCount, MaxGates)
	}
}
