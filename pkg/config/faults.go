package config

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/auth/origin"
	"github.com/fanout-io/fanout/internal/names/pattern"
)

// This file contains the rules for Config.Faults. A fault is a setting that can't do what its author meant.
// Older versions accepted such settings, so an agent must still start with them. If the faulty setting is a
// restriction, a rule may make it stricter than it was in those versions, but never looser.
//
// The rules run only after the configuration has been found free of errors. So here v.fail and its variants
// record a fault, and not an error.

// findFaults fills c.Faults for a configuration that has no errors. Where a fault would make a restriction
// ineffective, it also changes c so that the restriction applies.
func (c *Config) findFaults(v *validator) {
	v.checkSelection("publish", c.Publish.Repositories, &c.Publish.Exclude)
	v.checkSelection("subscribe", c.Subscribe.Repositories, &c.Subscribe.Exclude)
	v.checkRate("limits.download", c.Limits.Download)
	v.checkRate("limits.upload", c.Limits.Upload)
	v.checkNumber("subscribe.keep", c.Subscribe.Keep)
	v.checkNumber("publish.deleteLimit", c.Publish.DeleteLimit)
	v.checkNumber("publish.copies", c.Publish.Copies)
	v.checkLabels(c.Labels)

	// A key without a value is decoded as nil, which would allow all addresses. Replace it with the empty
	// list, which allows none.
	if isNull(v.valueAt("rollouts.checks")) && c.Headquarters() {
		v.fail("rollouts.checks", "has no value, so checks may ask no address; list the addresses, or write []")
		c.Rollouts.Checks = []string{}
	}

	for i, name := range c.HTTP.Hosts.List() {
		if strings.ContainsAny(origin.Host(name), ",;") {
			v.failItem("http.hosts", i, "%q is not one host name; write each as an entry of its own", name)
		}
	}

	c.Faults = v.sortedTexts()
}

// checkSelection checks the repository patterns below key, which is publish or subscribe. It reports each
// faulty pattern, and may change exclude:
//
//   - A faulty pattern in exclude is replaced with the patterns that its author probably meant.
//   - A faulty pattern in include stays as it is, so it selects no more than in older versions.
//   - If a pattern in include begins with "!", the patterns that it probably meant are added to exclude.
func (v *validator) checkSelection(key string, include []string, exclude *[]string) {
	for _, path := range []string{key + ".repositories", key + ".exclude"} {
		if list := v.valueAt(path); list != nil && slices.ContainsFunc(list.Content, isNull) {
			v.fail(path, "has an entry without a value; write a pattern there, or remove the entry")
		}
	}

	// Keep the valid exclusions. The loops below add the probable meanings of the faulty patterns.
	written := *exclude
	isFaulty := func(p string) bool { return pattern.Repositories.Check(p) != nil }
	*exclude = slices.DeleteFunc(slices.Clone(written), isFaulty)

	// excludeIntended adds the probable meaning of the faulty pattern p to exclude. It returns a remark about
	// that for the text of the fault.
	excludeIntended := func(p string) string {
		intended := pattern.Repositories.GuessIntended(p)
		for _, m := range intended {
			if !slices.Contains(*exclude, m) {
				*exclude = append(*exclude, m)
			}
		}
		return " (until then the agent excludes " + strings.Join(intended, ", ") + ")"
	}

	for i, p := range written {
		if err := pattern.Repositories.Check(p); err != nil {
			remark := excludeIntended(p)
			v.failItem(key+".exclude", i, "%v%s", err, remark)
		}
	}

	for i, p := range include {
		err := pattern.Repositories.Check(p)
		switch {
		case strings.HasPrefix(p, "!"):
			remark := excludeIntended(p)
			v.failItem(key+".repositories", i, "%q has '!', but a pattern can't be negated; list it in %s.exclude%s",
				p, key, remark)
		case err != nil:
			v.failItem(key+".repositories", i, "%v", err)
		}
	}
}

// checkRate reports a fault if the rate at path has no value, or has a unit in bytes, such as 10MBps. The
// decoder ignores the case of the unit, so it has read such a rate as bits. parsed is the decoded value.
func (v *validator) checkRate(path string, parsed Rate) {
	n := v.valueAt(path)
	if n == nil {
		return
	}

	switch {
	case isNull(n):
		v.fail(path, "has no value, so nothing is limited; write a rate such as 200Mbps, or unlimited")
	case hasByteUnit(n.Value):
		v.fail(path, "%v", bytesError(n.Value, parsed))
	}
}

// plainDecimal matches a whole decimal number without leading zeros.
var plainDecimal = regexp.MustCompile(`^\+?(0|[1-9][0-9]*)$`)

// checkNumber checks the whole number at path. parsed is its decoded value, which may differ from what the
// author meant: YAML reads 010 as 8, and the decoder cuts off fractions.
func (v *validator) checkNumber(path string, parsed int) {
	n := v.valueAt(path)
	if n == nil {
		return
	}

	switch {
	case isNull(n):
		v.fail(path, "has no value, and is read as %d; write a number", parsed)
	case !plainDecimal.MatchString(n.Value):
		v.fail(path, "%s is read as %d; write a whole number with only digits, and without a leading zero", n.Value, parsed)
	case parsed > math.MaxInt32:
		v.fail(path, "%s is too large; write at most %d", n.Value, math.MaxInt32)
	}
}

var (
	// pairInKey matches a key such as "tier:province", which YAML does not split into a key and a value.
	pairInKey = regexp.MustCompile(`^(.+?)\s*[:=：]\s*(.+)$`)
	// pairInValue matches a value that contains another label after a Chinese comma.
	pairInValue = regexp.MustCompile(`[，、].+[:=：]`)
)

// checkLabels finds mistyped labels, by which no rollout plan would select the group.
func (v *validator) checkLabels(labels map[string]string) {
	isStray := func(r rune) bool { return isSpaceOrInvisible(r) || strings.ContainsRune("“”„‘’，、", r) }
	written := valuesOf(v.valueAt("labels"))

	for _, key := range slices.Sorted(maps.Keys(labels)) {
		value := labels[key]
		problem := ""
		pair := pairInKey.FindStringSubmatch(key)
		switch {
		case pair != nil && value == "":
			problem = fmt.Sprintf("%q is read as a label without a value; write a colon and a space: {%s: %s}",
				key, pair[1], pair[2])
		case isNull(written[key]):
			problem = fmt.Sprintf(`%q has no value; write one, or "" for an empty label`, key)
		case pairInValue.MatchString(value):
			problem = fmt.Sprintf("%q is read as one value; write ', ' between labels", value)
		case strings.TrimFunc(key, isStray) != key || strings.TrimFunc(value, isStray) != value:
			problem = fmt.Sprintf("%+q: %+q begins or ends with a quotation mark, a comma or an invisible character; remove it",
				key, value)
		default:
			continue
		}
		v.failAtLine("labels", lineOf(v.doc, []string{"labels", key}), problem)
	}
}

// valueAt returns the YAML node that the decoder uses for the key at a dotted path. It returns nil if the file
// does not have that key.
func (v *validator) valueAt(path string) *yaml.Node {
	n := v.doc
	if n.Kind == yaml.DocumentNode && len(n.Content) > 0 {
		n = n.Content[0]
	}
	for key := range strings.SplitSeq(path, ".") {
		n = valuesOf(n)[key]
	}
	return n
}

// valuesOf returns the values of a mapping by their keys. It follows aliases and merge keys, as the decoder does.
func valuesOf(n *yaml.Node) map[string]*yaml.Node {
	var values map[string]yaml.Node
	if n == nil || n.Decode(&values) != nil {
		return nil
	}

	out := map[string]*yaml.Node{}
	for key, value := range values {
		out[key] = cmp.Or(value.Alias, &value)
	}
	return out
}

// isNull reports whether n is an explicit or implicit YAML null, such as the value of a key that has no value.
func isNull(n *yaml.Node) bool { return n != nil && n.ShortTag() == "!!null" }
