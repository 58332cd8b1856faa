package main

import (
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// decimalValue is a flag with a whole number that reads 010 as ten. pflag itself reads it as eight.
type decimalValue struct{ pflag.Value }

func (d decimalValue) Set(text string) error {
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return err // flagError explains it
	}
	return d.Value.Set(strconv.FormatInt(n, 10))
}

// useDecimalFlags makes all whole numbers in the flags of a command and its subcommands decimal.
func useDecimalFlags(cmd *cobra.Command) {
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if kind := strings.TrimRight(f.Value.Type(), "0123456789"); kind == "int" || kind == "uint" {
			f.Value = decimalValue{f.Value}
		}
	})
	for _, child := range cmd.Commands() {
		useDecimalFlags(child)
	}
}
