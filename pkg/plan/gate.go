package plan

import (
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/condition"
	"github.com/fanout-io/fanout/pkg/catalog"
)

const (
	// maxQueryBytes is the largest size of a PromQL query. The catalog has the same limit.
	maxQueryBytes = 2 << 10
	// maxCount is the largest value of a gate's count and failureLimit.
	maxCount = 1000
)

// gates reads the list of gates under a key. A gate is an approval or an automatic check that a rollout must
// pass before or after a wave.
func (o object) gates(key string) []*catalogv1.Gate {
	v, ok := o.get(key)
	if !ok {
		return nil
	}

	items, _ := v.list(MaxGates, "write gates such as [{approval: {}}]")
	var gates []*catalogv1.Gate
	for _, item := range items {
		if g, isObject := item.object("approval", "check", "prometheus", "http"); isObject {
			if len(g.keys) != 1 {
				item.fail("must have exactly one of approval, check, prometheus and http; write approval: {} or check: {url: …}, one per list entry")
			}
			gates = append(gates, g.gate())
		}
	}
	return gates
}

// gate reads an entry in a list of gates. If the entry has several kinds of gates, which is an error, it reads
// only one of them.
func (o object) gate() *catalogv1.Gate {
	if v, ok := o.get("approval"); ok {
		if pairs, isMapping := v.pairs("write approval: {}"); isMapping && len(pairs) > 0 {
			pairs[0].fail("is an unknown key; write approval: {}")
		}
		return &catalogv1.Gate{Kind: &catalogv1.Gate_Approval{Approval: &catalogv1.Approval{}}}
	}

	var c *catalogv1.Check
	if v, ok := o.get("check"); ok {
		c = v.statusCheck()
	} else if v, ok := o.get("prometheus"); ok {
		c = v.prometheusCheck()
	} else if v, ok := o.get("http"); ok {
		c = v.httpCheck()
	}
	return &catalogv1.Gate{Kind: &catalogv1.Gate_Check{Check: c}}
}

// statusCheck reads a gate of the kind check, which passes when an address returns a status of 2xx.
func (v value) statusCheck() *catalogv1.Check {
	o, ok := v.object("url", "interval", "timeout")
	if !ok {
		return nil
	}

	c := &catalogv1.Check{}
	if u, found := o.require("url", "write the address of the check, which must return a 2xx status"); found {
		c.Url = u.address()
	}
	o.readTiming(c)
	return c
}

// conditionKeys are the keys that the gates of the kinds prometheus and http have in common. These gates
// evaluate conditions on the answers that they get.
var conditionKeys = []string{"successCondition", "failureCondition", "interval", "count", "failureLimit", "timeout"}

// prometheusCheck reads a gate of the kind prometheus, which evaluates conditions on the result of a query.
func (v value) prometheusCheck() *catalogv1.Check {
	o, ok := v.object(append([]string{"url", "query"}, conditionKeys...)...)
	if !ok {
		return nil
	}

	c := o.readPrometheus()
	o.readCounts(c)
	o.readTiming(c)
	return c
}

// readPrometheus reads the address, the query and the conditions of a gate of the kind prometheus.
func (o object) readPrometheus() *catalogv1.Check {
	c := &catalogv1.Check{}
	if u, found := o.require("url", "write the address of the Prometheus server, such as http://prometheus:9090"); found {
		c.Url = u.address()
	}
	if q, found := o.require("query", "write a query in PromQL"); found {
		c.Query = q.query()
	}

	o.readConditions(c, "result[0] < 0.01", func(text string) error { return checkQueryCondition(text, c.Query) })
	return c
}

// checkQueryCondition returns an error unless text is a valid condition on the result of a query. That result
// is a list of values, or a single number if the query uses scalar().
func checkQueryCondition(text, query string) error {
	_, listErr := condition.Parse(text, condition.Values)
	if listErr == nil {
		return nil
	}
	if _, numberErr := condition.Parse(text, condition.Number); numberErr != nil {
		return listErr
	}

	// The condition is valid only for a single number.
	if !strings.Contains(query, "scalar(") {
		return fmt.Errorf("the result of a query is a list, even of one number")
	}
	return nil
}

// httpCheck reads a gate of the kind http, which evaluates conditions on the JSON document at an address.
func (v value) httpCheck() *catalogv1.Check {
	o, ok := v.object(append([]string{"url"}, conditionKeys...)...)
	if !ok {
		return nil
	}

	c := &catalogv1.Check{}
	if u, found := o.require("url", "write the address, which must return JSON"); found {
		c.Url = u.address()
	}

	o.readConditions(c, "result.errors == 0", func(text string) error {
		parsed, err := condition.Parse(text, condition.Document)
		// The baseline is the document that the same address returned before the release.
		if parsed.UsesBaseline() {
			c.Baseline = catalog.BaselineCompare
		}
		return err
	})
	o.readCounts(c)
	o.readTiming(c)
	return c
}

// readConditions reads the conditions of a gate into c. check returns an error if the text of a condition is
// not valid. example is a valid condition, for the error message.
func (o object) readConditions(c *catalogv1.Check, example string, check func(text string) error) {
	success, hasSuccess := o.get("successCondition")
	if hasSuccess {
		c.SuccessCondition = success.gateCondition(example, check)
	}
	failure, hasFailure := o.get("failureCondition")
	if hasFailure {
		c.FailureCondition = failure.gateCondition(example, check)
	}

	if !hasSuccess && !hasFailure {
		o.fail("has neither successCondition nor failureCondition; write one of them")
	}
}

// gateCondition reads one condition, and returns it on a single line. The parameters are those of
// readConditions.
func (v value) gateCondition(example string, check func(text string) error) string {
	text, ok := v.text()
	if !ok {
		return ""
	}

	line := strings.ReplaceAll(strings.TrimSpace(text), "\n", " ")
	if err := check(line); err != nil {
		v.fail("%s is not a valid condition: %v; write one such as %s", quote(text), err, example)
	}
	return line
}

// readCounts reads count and failureLimit into c. The gate asks for count answers, one per interval, of which
// failureLimit may be bad.
func (o object) readCounts(c *catalogv1.Check) {
	c.Count = 1
	if v, ok := o.get("count"); ok {
		c.Count = v.number(1, maxCount)
	}

	if v, ok := o.get("failureLimit"); ok {
		c.FailureLimit = v.number(0, maxCount)
		// A Count of 0 means that the count is invalid, and already has its error.
		if c.Count > 0 && c.FailureLimit >= c.Count {
			v.fail("%d of %d answers may be bad, so the gate would always pass; write a lower limit", c.FailureLimit, c.Count)
		}
	}
}

// readTiming reads the interval and the timeout of a check into c, whose Count must already be set.
func (o object) readTiming(c *catalogv1.Check) {
	// laterAnswers is the number of answers after the first one. It has the type Duration only so that it can be
	// multiplied by the interval.
	var laterAnswers time.Duration
	if c.Count > 1 {
		laterAnswers = time.Duration(c.Count - 1)
	}
	interval, timeout := o.intervalAndTimeout(laterAnswers)

	switch {
	case timeout == 0 || interval == 0: // the value is invalid, and its error was already added
	case interval > timeout:
		o.fail("interval %s is longer than timeout %s, so the check would run only once; write a shorter interval",
			formatDuration(interval), formatDuration(timeout))
	case laterAnswers*interval >= timeout && laterAnswers > 0:
		o.fail("%d answers, one every %s, take longer than timeout %s; write a shorter interval, a lower count or a longer timeout",
			c.Count, formatDuration(interval), formatDuration(timeout))
	}

	c.Interval = durationpb.New(interval)
	c.Timeout = durationpb.New(timeout)
}

// intervalAndTimeout reads the interval and the timeout of a check, and chooses defaults for missing ones. An
// invalid value is returned as 0. laterAnswers is the number of answers after the first one.
func (o object) intervalAndTimeout(laterAnswers time.Duration) (interval, timeout time.Duration) {
	timeoutValue, hasTimeout := o.get("timeout")
	if hasTimeout {
		timeout = timeoutValue.duration(time.Second, MaxTimeout)
	}
	hasValidTimeout := timeout > 0

	intervalValue, hasInterval := o.get("interval")
	switch {
	case hasInterval:
		interval = intervalValue.duration(time.Second, MaxInterval)
	case hasValidTimeout:
		// Shorten the default interval, so that all answers fit into the timeout and the check runs at least twice.
		timePerAnswer := max(time.Second, timeout/(laterAnswers+1))
		interval = min(DefaultCheckInterval, timePerAnswer)
	default:
		interval = DefaultCheckInterval
	}

	if hasTimeout {
		return interval, timeout
	}
	// The default timeout grows by the time that the later answers take.
	return interval, min(DefaultCheckTimeout+laterAnswers*interval, MaxTimeout)
}

// address reads an HTTP or HTTPS URL without a user name or password. It returns "" if the URL is invalid.
func (v value) address() string {
	s, ok := v.text()
	if !ok {
		return ""
	}

	u, err := url.Parse(s)
	isHTTP := err == nil && (u.Scheme == "http" || u.Scheme == "https")
	switch {
	case !isHTTP || u.Hostname() == "":
		v.fail("%s is not a valid address; write one such as https://HOST/PATH", quote(s))
	case u.User != nil:
		// The error does not include the address, because everyone can read plans and errors.
		v.fail("contains a user name or password, and everyone can read plans; remove it")
	default:
		return s
	}
	return ""
}

// query reads a PromQL query, which may have several lines. It returns "" if the value is invalid.
func (v value) query() string {
	s := strings.TrimSpace(v.node.Value)
	switch {
	case !isString(v.node):
		v.fail("%s is not a string; write a query in PromQL, in quotes if necessary", v.display())
	case s == "":
		v.fail("is empty; write a query in PromQL")
	case len(s) > maxQueryBytes:
		v.fail("has %d bytes; at most %d are allowed", len(s), maxQueryBytes)
	default:
		return s
	}
	return ""
}

// number reads a whole number from minimum to maximum. It returns 0 if the value is invalid.
func (v value) number(minimum, maximum uint32) uint32 {
	n, err := strconv.ParseUint(v.node.Value, 10, 32)
	isNumber := err == nil && v.node.Kind == yaml.ScalarNode && v.node.ShortTag() == "!!int"
	if !isNumber || n < uint64(minimum) || n > uint64(maximum) {
		v.fail("%s is not a whole number from %d to %d; write one such as 5", v.display(), minimum, maximum)
		return 0
	}
	return uint32(n)
}
