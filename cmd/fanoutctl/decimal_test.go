package main

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

func TestReadDecimals(t *testing.T) {
	root, below := &cobra.Command{}, &cobra.Command{}
	root.AddCommand(below)
	port := below.Flags().Uint16("port", 0, "")
	useDecimalFlags(root)
	if err := below.Flags().Set("port", "010"); err != nil || *port != 10 {
		t.Errorf("010 is %d, %v", *port, err)
	}
	if err := below.Flags().Set("port", "0x10"); err == nil || !strings.Contains(flagError(below, err).Error(), "not a valid number") {
		t.Errorf("0x10: %v", err)
	}
}
