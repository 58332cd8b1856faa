package states

import transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

// DeltaSteps has the name in documents, and the text for people, of the work on a delta for which a blob may wait.
var DeltaSteps = map[transferv1.DeltaStep]struct{ Name, Text string }{
	transferv1.DeltaStep_DELTA_STEP_BASE:    {"base", "waiting for a base for a delta"},
	transferv1.DeltaStep_DELTA_STEP_MAKE:    {"make", "a delta is being made"},
	transferv1.DeltaStep_DELTA_STEP_REBUILD: {"rebuild", "it is being rebuilt from a delta"},
}
