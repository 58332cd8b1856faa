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
func IsVersion(tag string) bool {
	const noVersion = "" // only versions are higher than this
	return Compare(tag, noVersion) > 0
}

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

	// Digits that continue a word, as in fa9c1e, are not a version.
	if prefix != "" && !isSeparator(prefix[len(prefix)-1]) {
		return "", ""
	}
	// Neither are digits that begin a word, as in 3fa9c1e. Numbers with a dot, as in 1.2rc1, are an exception.
	beginsWord := suffix != "" && !isSeparator(suffix[0])
	if beginsWord && !strings.Contains(numbers, ".") {
		return "", ""
	}
	return numbers, suffix
}

// compareNatural compares two texts byte by byte, except that it compares runs of digits by their numeric
// value. The numbers may have any length.
func compareNatural(a, b string) int {
	for a != "" && b != "" {
		digitsA := leadingDigits(a)
		digitsB := leadingDigits(b)
		if digitsA != "" && digitsB != "" {
			if order := compareNumbers(digitsA, digitsB); order != 0 {
				return order
			}
			a = a[len(digitsA):]
			b = b[len(digitsB):]
			continue
		}

		if order := cmp.Compare(a[0], b[0]); order != 0 {
			return order
		}
		a = a[1:]
		b = b[1:]
	}
	return cmp.Compare(len(a), len(b))
}

// leadingDigits returns the digits at the start of s.
func leadingDigits(s string) string {
	rest := strings.TrimLeftFunc(s, isDigit)
	return s[:len(s)-len(rest)]
}

// compareNumbers compares two runs of digits by their value. Without leading zeros, the longer one is greater.
func compareNumbers(a, b string) int {
	a = strings.TrimLeft(a, "0")
	b = strings.TrimLeft(b, "0")
	return cmp.Or(cmp.Compare(len(a), len(b)), strings.Compare(a, b))
}

func isSeparator(c byte) bool { return c == '-' || c == '_' || c == '.' }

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
