package diagnose

import (
	"fmt"
	"time"

	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/sweep"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// CheckSweep describes when the registry's tags were last compared with the catalog, and what the sweeps cost.
// It warns if the last sweep could not read everything.
func (d *Doctor) CheckSweep() Check {
	const name = "sweep"
	state := d.Checks.State()
	cost := state.Sweep

	// After an error with only some tags, the sweep has still compared the other ones.
	tags := "all tags"
	if state.SweepErr != nil && !sweep.IsListingFailure(state.SweepErr) {
		tags = "all other tags"
	}
	text := "not all tags have been compared with the catalog yet"
	if !state.Compared.IsZero() {
		text = fmt.Sprintf("%s were compared with the catalog since %s; the last sweep took %s and %s", tags,
			overview.FormatTime(wording.Timestamp(state.Compared)), cost.Took.Round(time.Millisecond),
			phrase.Count(cost.Requests, "request"))
	}

	// If one sweep can't ask for all tags, several sweeps share the work. cost.Sweeps is their number.
	if cost.Sweeps > 1 {
		text += fmt.Sprintf(". The registry must be asked for each of %d tags, so %d sweeps take turns",
			cost.Tags, cost.Sweeps)
	}

	if err := state.SweepErr; err != nil {
		var noRef catalog.Ref
		t := d.Explainer.Explain(noRef, err)
		return Warn(name, "the last sweep could not read everything: "+t.GetSummary()+"; "+text, t.GetMend()).
			withError(err).withCause(causes.Exact(t))
	}
	return pass(name, text)
}

// hasListedRepositories reports whether a sweep has finished, and the last sweep could list the registry's
// repositories. Otherwise the registry may contain images and pushes that the agent has not seen.
func (d *Doctor) hasListedRepositories() bool {
	state := d.Checks.State()
	return state.Swept() && !sweep.IsListingFailure(state.SweepErr)
}
