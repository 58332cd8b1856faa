package main

import (
	"fmt"
	"regexp"
	"strconv"
	"time"

	"github.com/spf13/pflag"
)

// maxDays bounds a duration, well below what a time.Duration can hold.
const maxDays = 36500

var withDays = regexp.MustCompile(`^(\d+)d(\d.*)?$`)

// parseDuration reads a duration as Go writes it, which may begin with days: 90s, 1d, 1d12h.
func parseDuration(text string) (d time.Duration, err error) {
	count, rest := 0, text
	if m := withDays.FindStringSubmatch(text); m != nil {
		count, err = strconv.Atoi(m[1])
		rest = "0s" + m[2]
	}
	if err == nil {
		d, err = time.ParseDuration(rest)
	}
	if err != nil || count > maxDays || count > 0 && d > maxDays*24*time.Hour {
		return 0, fmt.Errorf("%q is not a valid duration, such as 30s, 12h or 1d", text)
	}
	return d + time.Duration(count)*24*time.Hour, nil
}

// duration is a flag of pflag's that also reads days.
type duration struct{ pflag.Value }

func (d duration) Set(text string) error {
	v, err := parseDuration(text)
	if err != nil {
		return err
	}
	return d.Value.Set(v.String())
}

// durationFlag adds a flag without a default.
func durationFlag(flags *pflag.FlagSet, to *time.Duration, name, help string) {
	flags.DurationVar(to, name, 0, help)
	f := flags.Lookup(name)
	f.Value, f.DefValue = duration{f.Value}, "0" // the help leaves that out
}
