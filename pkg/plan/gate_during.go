package plan

import (
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/placeholder"
)

// defaultDuringFailureLimit is how many bad answers a gate during a wave tolerates by default. Such a gate asks many
// times, so one bad answer must not fail a release.
const defaultDuringFailureLimit = 2

// duringGates reads the list of checks that are repeated during a wave.
func (o object) duringGates() (gates []*catalogv1.Gate) {
	v, ok := o.get("during")
	if !ok {
		return nil
	}

	items, _ := v.list(MaxGates, "write gates such as [{check: {url: …}}]")
	for _, item := range items {
		g, isObject := item.object("check", "prometheus")
		if !isObject {
			continue
		}
		if len(g.keys) != 1 {
			item.fail("must have exactly one of check and prometheus; write one per list entry")
		}
		gates = append(gates, &catalogv1.Gate{Kind: &catalogv1.Gate_Check{Check: g.duringCheck()}})
	}
	return gates
}

// duringCheck reads an entry in the list of checks during a wave. It returns nil if the entry is invalid.
func (o object) duringCheck() *catalogv1.Check {
	if v, ok := o.get("check"); ok {
		keys, isObject := v.object("url", "interval", "failureLimit", "timeout")
		if !isObject {
			return nil
		}
		c := &catalogv1.Check{}
		if u, found := keys.require("url", "write the address of the check, which must return a 2xx status"); found {
			c.Url = u.address()
		}
		keys.readRepetition(c)
		return c
	}

	if v, ok := o.get("prometheus"); ok {
		keys, isObject := v.object("url", "query", "successCondition", "failureCondition", "interval", "failureLimit", "timeout")
		if !isObject {
			return nil
		}
		c := keys.readPrometheus()
		keys.readRepetition(c)
		return c
	}
	return nil
}

// readRepetition reads into c the keys that both kinds of checks have during a wave, and checks c's placeholders.
func (o object) readRepetition(c *catalogv1.Check) {
	c.FailureLimit = defaultDuringFailureLimit
	if v, ok := o.get("failureLimit"); ok {
		c.FailureLimit = v.number(0, maxCount)
	}

	o.readTiming(c)
	if interval := c.Interval.AsDuration(); interval > 0 && interval == c.Timeout.AsDuration() {
		o.fail("interval %s is as long as timeout, so the check would fail between two answers; write a shorter interval",
			formatDuration(interval))
	}

	if v, ok := o.get("url"); ok {
		if _, err := placeholder.Example.FillURL(c.Url); err != nil {
			v.fail("%v", err)
		}
	}
	if v, ok := o.get("query"); ok {
		if _, err := placeholder.Example.FillQuery(c.Query); err != nil {
			v.fail("%v", err)
		}
	}
}
