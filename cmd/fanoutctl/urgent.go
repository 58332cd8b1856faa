package main

import (
	"fmt"

	"github.com/spf13/cobra"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// addUrgentFlag adds --urgent, which has images sent before all other content.
func addUrgentFlag(cmd *cobra.Command, urgent *bool) {
	cmd.Flags().BoolVar(urgent, "urgent", false, "send the images before all other content, for 72 hours")
}

// isUrgent reports whether a publish has made its image urgent. An older agent reports that only in the text
// of its message, and an even older one ignores the request.
func isUrgent(r *adminv1.PublishResponse) bool {
	return r.GetUrgent() || isUrgentMessage(r.GetMessage())
}

// warnNotUrgent warns that --urgent had no effect on subject, which is a ref or a rollout. This is not an
// error, because the delivery of an urgent fix must not fail for lack of priority.
func (a *app) warnNotUrgent(subject string) {
	fmt.Fprintf(a.stderr, "Warning: %s is not urgent, and has the usual priority. For --urgent, upgrade all agents of "+
		"headquarters.\n", subject)
}
