package main

import (
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// decimal is a flag with a whole number that reads 010 as ten. pflag itself reads it as eight.
type decimal struct{ pflag.Value }

func (d decimal) Set(text string) error {
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return err // flagError explains it
	}
	return d.Value.Set(strconv.FormatInt(n, 10))
}

// readDecimals makes all whole numbers in the flags of a command and its subcommands decimal.
func readDecimals(cmd *cobra.Command) {
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if kind := strings.TrimRight(f.Value.Type(), "0123456789"); kind == "int" || kind == "uint" {
			f.Value = decimal{f.Value}
		}
	})
	for _, below := range cmd.Commands() {
		readDecimals(below)
	}
}
