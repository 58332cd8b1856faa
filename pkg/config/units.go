package config

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Rate is a speed in bits per second. Zero means unlimited.
type Rate int64

// BytesPerSecond returns the rate in bytes per second. Zero means unlimited.
func (r Rate) BytesPerSecond() int64 { return int64(r) / 8 }

// Size is a number of bytes.
type Size int64

// quantityPattern matches a decimal number and an optional unit.
var quantityPattern = regexp.MustCompile(`^([0-9]+(?:\.[0-9]+)?)\s*([A-Za-z/]*)$`)

// rateUnits maps each unit of a rate, in lower case, to its value in bits per second.
var rateUnits = map[string]float64{
	"bps":    1,
	"kbps":   1e3,
	"mbps":   1e6,
	"gbps":   1e9,
	"bit/s":  1,
	"kbit/s": 1e3,
	"mbit/s": 1e6,
	"gbit/s": 1e9,
}

// sizeUnits maps each unit of a size, in lower case, to its value in bytes.
var sizeUnits = map[string]float64{
	"":    1,
	"b":   1,
	"kb":  1e3,
	"mb":  1e6,
	"gb":  1e9,
	"tb":  1e12,
	"kib": 1 << 10,
	"mib": 1 << 20,
	"gib": 1 << 30,
	"tib": 1 << 40,
}

// ParseRate parses "unlimited", or a number with one of the units bps, kbps, Mbps and Gbps. An empty string
// also means unlimited. The units count bits in powers of 1000, and can also be written like Mbit/s. ParseRate
// refuses a unit with a capital B, such as MBps, because that stands for bytes.
func ParseRate(s string) (Rate, error) {
	r, err := parseBits(s)
	if err != nil {
		return 0, err
	}
	if hasByteUnit(s) {
		return 0, bytesError(s, r)
	}
	return r, nil
}

// hasByteUnit reports whether the valid rate s has a unit that stands for bytes, such as MBps. A valid unit with a
// slash spells out "bit", as in MBit/s, so its capital B does not count.
func hasByteUnit(s string) bool { return strings.Contains(s, "B") && !strings.Contains(s, "/") }

// bytesError returns the error for the rate s, whose unit stands for bytes. parsed is the value of s when it
// is read as bits.
func bytesError(s string, parsed Rate) error {
	mbps := func(bits float64) string { return strconv.FormatFloat(bits/1e6, 'f', -1, 64) + "Mbps" }
	return fmt.Errorf("%q has a capital B, which means bytes, but rates are in bits; write %s if you mean bytes, or %s",
		s, mbps(8*float64(parsed)), mbps(float64(parsed)))
}

// parseBits parses a rate. It ignores the case of the unit, so it always reads the rate as bits.
func parseBits(s string) (Rate, error) {
	if s == "unlimited" || s == "" {
		return 0, nil
	}

	// Less than one byte per second would be rounded to 0 bytes, which means unlimited.
	n, err := parseQuantity(s, rateUnits)
	if err != nil || n < 8 {
		return 0, fmt.Errorf("%q is not a rate; write unlimited, or a number with bps, kbps, Mbps or Gbps, such as 200Mbps", s)
	}
	return Rate(n), nil
}

// ParseSize parses a number of bytes with an optional unit. The units kB, MB, GB and TB are powers of 1000,
// and KiB, MiB, GiB and TiB are powers of 1024. It refuses a size below one byte.
func ParseSize(s string) (Size, error) {
	n, err := parseQuantity(s, sizeUnits)
	if err != nil || n < 1 {
		return 0, fmt.Errorf("%q is not a size; write a number of bytes, or one with MB, GB, MiB or GiB, such as 20GiB", s)
	}
	return Size(n), nil
}

// parseQuantity parses a number with one of the given units, and returns the number times the value of its
// unit.
func parseQuantity(s string, units map[string]float64) (int64, error) {
	m := quantityPattern.FindStringSubmatch(strings.TrimSpace(s))
	if m == nil {
		return 0, fmt.Errorf("%q is not a quantity", s)
	}

	unit, ok := units[strings.ToLower(m[2])]
	if !ok {
		return 0, fmt.Errorf("%q has no known unit", s)
	}

	n, err := strconv.ParseFloat(m[1], 64)
	if err != nil || n*unit >= math.MaxInt64 {
		return 0, fmt.Errorf("%q is out of range", s)
	}
	return int64(n * unit), nil
}

// UnmarshalYAML implements yaml.Unmarshaler.
func (r *Rate) UnmarshalYAML(n *yaml.Node) error {
	// Unlike ParseRate, this accepts a unit in bytes, because older versions did. It reads the rate as bits,
	// and Config.Faults reports it.
	v, err := parseBits(n.Value)
	if err != nil || n.Kind != yaml.ScalarNode {
		return wrongTypeError(n, "Rate")
	}
	*r = v
	return nil
}

// UnmarshalYAML implements yaml.Unmarshaler.
func (s *Size) UnmarshalYAML(n *yaml.Node) error {
	v, err := ParseSize(n.Value)
	if err != nil || n.Kind != yaml.ScalarNode {
		return wrongTypeError(n, "Size")
	}
	*s = v
	return nil
}
