package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/rules/placeholder"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

const (
	// tryTimeout limits the total time for trying the checks of a plan.
	tryTimeout = 5 * time.Second
	// maxConcurrentTries is the maximum number of checks that are tried at the same time.
	maxConcurrentTries = 8
)

// TryChecks runs a plan's checks with conditions once, before a rollout starts. It returns a warning for each
// check whose conditions can't be evaluated. An error in a query would otherwise stop the rollout after its
// first wave, or roll it back.
//
// Whether the conditions hold is ignored, because no group has the release yet.
func TryChecks(ctx context.Context, e *env.Env, c config.Rollouts, p *catalogv1.Plan) []string {
	ctx, cancel := context.WithTimeout(ctx, tryTimeout)
	defer cancel()
	client := newMeasureClient(e, c.Checks, c.Logins...)

	var warnings []string
	var mu sync.Mutex
	var tries errgroup.Group
	tries.SetLimit(maxConcurrentTries)

	for _, t := range checksToTry(p) {
		tries.Go(func() error {
			if err := t.try(ctx, client); err != nil {
				mu.Lock()
				defer mu.Unlock()
				warnings = append(warnings,
					fmt.Sprintf("the gate of wave %s can't judge %s now: %v", t.wave, t.check.GetUrl(), err))
			}
			return nil
		})
	}

	_ = tries.Wait() // The group only limits the concurrency. No try returns an error.
	slices.Sort(warnings)
	return warnings
}

// checkToTry is a check, with the name of the first wave that has it.
type checkToTry struct {
	wave  string
	check *catalogv1.Check
	// isDuring is true for a check that is repeated during the wave.
	isDuring bool
}

// try returns an error if the check can't be evaluated now. A query with placeholders has no data before the release,
// so it only has to be answered.
func (t checkToTry) try(ctx context.Context, client *http.Client) error {
	if !t.isDuring || !placeholder.In(t.check.GetUrl()+t.check.GetQuery()) {
		return tryCheck(ctx, client, t.check)
	}

	filled, err := fillPlaceholders(t.check, placeholder.Example)
	if err != nil {
		return err
	}
	atPresent := time.Time{}
	_, _, err = fetchValue(ctx, client, filled, atPresent, tryTimeout)
	return err
}

// checksToTry returns the checks of a plan that have conditions, each once.
func checksToTry(p *catalogv1.Plan) (list []checkToTry) {
	for _, w := range p.GetWaves() {
		for _, g := range slices.Concat(w.GetBefore(), w.GetDuring(), w.GetAfter()) {
			check := g.GetCheck()
			// A check that only stores a baseline (the answer from before the release) is skipped, since the
			// checks that compare with it fetch the same address.
			if !catalog.Conditional(check) || check.GetBaseline() == catalog.BaselineMeasure {
				continue
			}
			isDuplicate := slices.ContainsFunc(list, func(t checkToTry) bool { return proto.Equal(t.check, check) })
			if !isDuplicate {
				list = append(list, checkToTry{wave: w.GetName(), check: check, isDuring: slices.Contains(w.GetDuring(), g)})
			}
		}
	}
	return list
}

// tryCheck returns an error if the conditions of a check can't be evaluated now. The rollout has not started,
// so the current answer serves as both the result and the baseline.
func tryCheck(ctx context.Context, client *http.Client, check *catalogv1.Check) error {
	atPresent := time.Time{}
	result, form, err := fetchValue(ctx, client, check, atPresent, tryTimeout)
	if err != nil {
		return err
	}

	if check.GetBaseline() == catalog.BaselineCompare {
		// baselineFor evaluates the conditions, and also checks that the baseline is small enough to be stored.
		if _, err := baselineFor(result, check); err != nil {
			return errors.New(oneLine(err.Error()))
		}
		return nil
	}

	success, failure, err := parseConditions(check, form)
	if err != nil {
		return err
	}
	if _, _, err := evaluate(success, failure, result, result); err != nil {
		// If a query has returned no value, the hint about that helps more than the error.
		hint := describeEmptyAnswer(result, nil /* baseline */)
		return errors.New(cmp.Or(hint, oneLine(err.Error())))
	}
	return nil
}
