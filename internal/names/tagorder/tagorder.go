// Package tagorder orders tags by their versions. The catalog uses this order, and all members of a group must
// agree on it. So a change of the order needs a new feature level.
package tagorder

import (
	"cmp"
	"strings"
)

// Compare orders tags by version, the lowest first: 1.9, 1.10-rc2, 1.10-rc10, 1.10. Tags that are not versions
// are equal to each other and lower than all versions. The exception is "latest", which is higher than all
// versions.
func Compare(a, b string) int {
	aNumbers, aSuffix := splitVersion(a)
	bNumbers, bSuffix := splitVersion(b)
	return cmp.Or(
		compareBools(a == "latest", b == "latest"),
		compareNatural(aNumbers, bNumbers),
		compareBools(aSuffix == "", bSuffix == ""), // 1.10-rc2 is lower than 1.10
		compareNatural(aSuffix, bSuffix),
	)
}

// IsVersion reports whether Compare treats a tag as a version. That includes "latest".
func IsVersion(tag string) bool { return Compare(tag, "") > 0 }

// splitVersion returns the numbers and the suffix of a tag such as 1.2, v1.2.3-rc1 or build-17. Both are empty for other
// tags, such as main or sha-3fa9c1e.
func splitVersion(tag string) (numbers, suffix string) {
	start := strings.IndexFunc(tag, isDigit)
	if start < 0 {
		return "", ""
	}

	prefix := strings.TrimSuffix(tag[:start], "v")
	suffix = strings.TrimLeftFunc(tag[start:], func(r rune) bool { return isDigit(r) || r == '.' })
	numbers = tag[start : len(tag)-len(suffix)]

	// Digits in the middle of a word, as in the hash of a commit, are not a version. Numbers with a dot are a
	// version even if letters follow directly, as in 1.2rc1.
	isSeparator := func(c byte) bool { return c == '-' || c == '_' || c == '.' }
	touchesPrefix := prefix != "" && !isSeparator(prefix[len(prefix)-1])
	touchesSuffix := suffix != "" && !isSeparator(suffix[0]) && !strings.Contains(numbers, ".")
	if touchesPrefix || touchesSuffix {
		return "", ""
	}
	return numbers, suffix
}

// compareNatural compares two texts byte by byte, except that it compares runs of digits by their numeric
// value. The numbers may have any length.
func compareNatural(a, b string) int {
	for a != "" && b != "" {
		restA := strings.TrimLeftFunc(a, isDigit)
		restB := strings.TrimLeftFunc(b, isDigit)
		bothBeginWithDigit := len(restA) != len(a) && len(restB) != len(b)

		order := 0
		if !bothBeginWithDigit {
			order = cmp.Compare(a[0], b[0])
			restA = a[1:]
			restB = b[1:]
		} else {
			// Without leading zeros, the longer number is the greater one.
			numberA := strings.TrimLeft(a[:len(a)-len(restA)], "0")
			numberB := strings.TrimLeft(b[:len(b)-len(restB)], "0")
			order = cmp.Or(cmp.Compare(len(numberA), len(numberB)), strings.Compare(numberA, numberB))
		}
		if order != 0 {
			return order
		}

		a = restA
		b = restB
	}
	return cmp.Compare(len(a), len(b))
}

func isDigit(r rune) bool { return '0' <= r && r <= '9' }

// compareBools orders false before true.
func compareBools(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}
