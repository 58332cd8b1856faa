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
	c.Publish.Exclude = v.checkSelection("publish", c.Publish.Repositories, c.Publish.Exclude)
	c.Subscribe.Exclude = v.checkSelection("subscribe", c.Subscribe.Repositories, c.Subscribe.Exclude)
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
// faulty pattern, and returns the exclusions that the agent should use in place of exclude.
func (v *validator) checkSelection(key string, include, exclude []string) (repairedExclude []string) {
	for _, path := range []string{key + ".repositories", key + ".exclude"} {
		if list := v.valueAt(path); list != nil && slices.ContainsFunc(list.Content, isNull) {
			v.fail(path, "has an entry without a value; write a pattern there, or remove the entry")
		}
	}

	// A faulty exclusion is replaced with the patterns that its author probably meant.
	isFaulty := func(p string) bool { return pattern.Repositories.Check(p) != nil }
	repairedExclude = slices.DeleteFunc(slices.Clone(exclude), isFaulty)
	for i, p := range exclude {
		if err := pattern.Repositories.Check(p); err != nil {
			intended := pattern.Repositories.GuessIntended(p)
			repairedExclude = appendMissing(repairedExclude, intended)
			v.failItem(key+".exclude", i, "%v%s", err, exclusionRemark(intended))
		}
	}

	// A faulty pattern in include stays as it is, so it selects no more than in older versions. But one that
	// begins with "!" was meant as an exclusion, and is also added as one.
	for i, p := range include {
		if strings.HasPrefix(p, "!") {
			intended := pattern.Repositories.GuessIntended(p)
			repairedExclude = appendMissing(repairedExclude, intended)
			v.failItem(key+".repositories", i, "%q has '!', but a pattern can't be negated; list it in %s.exclude%s",
				p, key, exclusionRemark(intended))
		} else if err := pattern.Repositories.Check(p); err != nil {
			v.failItem(key+".repositories", i, "%v", err)
		}
	}
	return repairedExclude
}

// appendMissing appends those of the patterns that list does not contain yet.
func appendMissing(list, patterns []string) []string {
	for _, p := range patterns {
		if !slices.Contains(list, p) {
			list = append(list, p)
		}
	}
	return list
}

// exclusionRemark returns the end of a fault's text, which says what the agent excludes until the fault is fixed.
func exclusionRemark(patterns []string) string {
	return " (until then the agent excludes " + strings.Join(patterns, ", ") + ")"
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
	valueNodes := valuesOf(v.valueAt("labels"))
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		if fault := labelFault(key, labels[key], valueNodes[key]); fault != "" {
			v.failAtLine("labels", lineOf(v.doc, []string{"labels", key}), fault)
		}
	}
}

// labelFault describes how a label is mistyped, or returns "" if it is not. valueNode is the YAML node of its value.
func labelFault(key, value string, valueNode *yaml.Node) string {
	if pair := pairInKey.FindStringSubmatch(key); pair != nil && value == "" {
		return fmt.Sprintf("%q is read as a label without a value; write a colon and a space: {%s: %s}",
			key, pair[1], pair[2])
	}
	if isNull(valueNode) {
		return fmt.Sprintf(`%q has no value; write one, or "" for an empty label`, key)
	}
	if pairInValue.MatchString(value) {
		return fmt.Sprintf("%q is read as one value; write ', ' between labels", value)
	}

	isStray := func(r rune) bool { return isSpaceOrInvisible(r) || strings.ContainsRune("“”„‘’，、", r) }
	if strings.TrimFunc(key, isStray) != key || strings.TrimFunc(value, isStray) != value {
		return fmt.Sprintf("%+q: %+q begins or ends with a quotation mark, a comma or an invisible character; remove it",
			key, value)
	}
	return ""
}

// valueAt returns the YAML node that the decoder uses for the key at a dotted path. It returns nil if the file
// does not have that key.
func (v *validator) valueAt(path string) *yaml.Node {
	n := unwrapDocument(v.doc)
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
