package flaghelp

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

func TestInstall(t *testing.T) {
	root := &cobra.Command{Use: "root"}
	root.PersistentFlags().Bool("quiet", false, "print less")
	child := &cobra.Command{Use: "child", Run: func(*cobra.Command, []string) {}}
	child.Flags().Bool("watch", false, "keep running")
	root.AddCommand(child)
	Install(root)

	var help strings.Builder
	root.SetOut(&help)
	root.SetArgs([]string{"child", "--help"})
	if err := root.Execute(); err != nil {
		t.Fatal(err)
	}

	for _, line := range []string{"--watch   keep running\n", "--quiet   print less\n", "--help    help for child\n"} {
		if !strings.Contains(help.String(), line) {
			t.Errorf("the help lacks %q:\n%s", line, &help)
		}
	}
}
