package main

import (
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// decimalValue wraps the value of an integer flag so that it is always parsed in base 10. pflag itself would
// read 010 as the octal number 8.
type decimalValue struct{ pflag.Value }

func (d decimalValue) Set(text string) error {
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return err // flagError turns this into a readable message.
	}
	return d.Value.Set(strconv.FormatInt(n, 10))
}

// useDecimalFlags wraps all integer flags of cmd and its subcommands in decimalValue.
func useDecimalFlags(cmd *cobra.Command) {
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		kind := strings.TrimRight(f.Value.Type(), "0123456789") // For example, "uint16" becomes "uint".
		if kind == "int" || kind == "uint" {
			f.Value = decimalValue{f.Value}
		}
	})
	for _, child := range cmd.Commands() {
		useDecimalFlags(child)
	}
}
