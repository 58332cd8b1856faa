package main

import (
	"fmt"

	"github.com/spf13/cobra"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func addUrgentFlag(cmd *cobra.Command, urgent *bool) {
	cmd.Flags().BoolVar(urgent, "urgent", false, "send the images before all other content, for 72 hours")
}

// isUrgent reports whether a publish has made its image urgent. An older agent ignores the request for that.
func isUrgent(r *adminv1.PublishResponse) bool {
	return r.GetUrgent() || isUrgentMessage(r.GetMessage())
}

// warnNotUrgent says that --urgent had no effect. The command continues, since a fix must not fail for that.
func (a *app) warnNotUrgent(what string) {
	fmt.Fprintf(a.stderr, "Warning: %s is not urgent, and has the usual priority. For --urgent, upgrade all agents of "+
		"headquarters.\n", what)
}
