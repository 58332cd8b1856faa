package main

import (
	"time"

	"github.com/spf13/pflag"

	"github.com/fanout-io/fanout/internal/text/duration"
)

// durationValue wraps the value of a pflag duration flag so that it also accepts days, such as 7d.
type durationValue struct{ pflag.Value }

func (d durationValue) Set(text string) error {
	v, err := duration.Parse(text)
	if err != nil {
		return err
	}
	return d.Value.Set(v.String())
}

// durationFlag adds a duration flag that accepts days, and whose default is zero.
func durationFlag(flags *pflag.FlagSet, to *time.Duration, name, help string) {
	flags.DurationVar(to, name, 0, help)
	f := flags.Lookup(name)
	f.Value = durationValue{f.Value}
}
