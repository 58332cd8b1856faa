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

	var tried []*catalogv1.Check
	var warnings []string
	var mu sync.Mutex
	var tries errgroup.Group
	tries.SetLimit(maxConcurrentTries)

	for _, w := range p.GetWaves() {
		for _, g := range slices.Concat(w.GetBefore(), w.GetAfter()) {
			check := g.GetCheck()
			// A check that only stores a baseline (the answer from before the release) is skipped, since the
			// checks that compare with it fetch the same address.
			if !catalog.Conditional(check) || check.GetBaseline() == catalog.BaselineMeasure {
				continue
			}
			if slices.ContainsFunc(tried, func(c *catalogv1.Check) bool { return proto.Equal(c, check) }) {
				continue
			}

			tried = append(tried, check)
			tries.Go(func() error {
				if err := tryCheck(ctx, client, check); err != nil {
					mu.Lock()
					defer mu.Unlock()
					warnings = append(warnings,
						fmt.Sprintf("the gate of wave %s can't judge %s now: %v", w.GetName(), check.GetUrl(), err))
				}
				return nil
			})
		}
	}

	_ = tries.Wait()
	slices.Sort(warnings)
	return warnings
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
		return errors.New(cmp.Or(describeEmptyAnswer(result, nil /* baseline */), oneLine(err.Error())))
	}
	return nil
}
