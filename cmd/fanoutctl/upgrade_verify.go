package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/internal/upgrade/layout"
	"github.com/fanout-io/fanout/pkg/view"
)

func (a *app) upgradeVerifyCommand() *cobra.Command {
	var keyFile string
	cmd := &cobra.Command{
		Use:   "verify DIR --key FILE",
		Short: "Verify a build for upgrades",
		Long: `Check that a site with the public keys in FILE would accept the build in DIR: one of the keys has signed it,
itself or through endorsements, and its programs are unchanged. Otherwise the exit code is 1.`,
		Example:           `  fanoutctl upgrade verify dist/upgrade --key upgrade.pub`,
		Args:              argsBetween(1, 1, "one DIR"),
		ValidArgsFunction: completeFiles,
		RunE:              func(_ *cobra.Command, args []string) error { return a.verifyBuild(args[0], keyFile) },
	}

	cmd.Flags().StringVar(&keyFile, "key", "", "file with public keys, or - for stdin (required)")
	requireFlags(cmd, "key")
	return cmd
}

// verifyBuild implements "upgrade verify".
func (a *app) verifyBuild(dir, keyFile string) error {
	data, err := a.readInput(keyFile)
	if err != nil {
		return fmt.Errorf("--key: %w", err)
	}
	keys, err := upgrade.ParseKeys(data)
	if err != nil {
		return fmt.Errorf("--key %s: %w", keyFile, err)
	}

	build, err := layout.Read(dir)
	if err == nil {
		err = build.Verify(keys)
	}
	if err != nil {
		return fmt.Errorf("a site would refuse %s: %w", dir, err)
	}

	return a.print(verifiedBuild{
		SchemaVersion: view.SchemaVersion,
		Dir:           dir,
		Version:       build.Version,
		Platforms:     slices.Sorted(maps.Keys(build.Programs)),
	})
}

// verifiedBuild is the document that "upgrade verify" prints.
type verifiedBuild struct {
	SchemaVersion int      `json:"schemaVersion"`
	Dir           string   `json:"dir"`
	Version       string   `json:"version"`
	Platforms     []string `json:"platforms"`
}

// Text describes the build.
func (b verifiedBuild) Text(view.Style) string {
	return fmt.Sprintf("Version %s for %s is signed and unchanged.\n", b.Version, screen.Clean(strings.Join(b.Platforms, ", ")))
}
