package main

import (
	"time"

	"github.com/spf13/pflag"

	"github.com/fanout-io/fanout/internal/text/duration"
)

// durationValue is a flag of pflag's that also reads days.
type durationValue struct{ pflag.Value }

func (d durationValue) Set(text string) error {
	v, err := duration.Parse(text)
	if err != nil {
		return err
	}
	return d.Value.Set(v.String())
}

// durationFlag adds a flag without a default.
func durationFlag(flags *pflag.FlagSet, to *time.Duration, name, help string) {
	flags.DurationVar(to, name, 0, help)
	f := flags.Lookup(name)
	f.Value = durationValue{f.Value}
}
