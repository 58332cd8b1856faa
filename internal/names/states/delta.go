package states

import (
	"github.com/fanout-io/fanout/internal/text/sentence"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// DeltaSteps describes the steps of the work on a delta, for which a blob may have to wait. A delta is the
// difference between a new layer and a similar layer that the site already has, the base.
var DeltaSteps = map[transferv1.DeltaStep]struct {
	Name     string             // the name of the step in documents
	Sentence *sentence.Sentence // the description for people
}{
	transferv1.DeltaStep_DELTA_STEP_BASE:    {"base", sentence.New("delta-base", "waiting for a base for a delta")},
	transferv1.DeltaStep_DELTA_STEP_MAKE:    {"make", sentence.New("delta-make", "a delta is being made")},
	transferv1.DeltaStep_DELTA_STEP_REBUILD: {"rebuild", sentence.New("delta-rebuild", "it is being rebuilt from a delta")},
}
