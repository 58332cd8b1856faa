package view

import (
	"fmt"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// AcceptedClock is the document of `clock accept`, which makes an agent trust the clock of its machine.
type AcceptedClock struct {
	SchemaVersion int       `json:"schemaVersion"`
	Site          string    `json:"site"`
	Now           time.Time `json:"now"`
	// Changed is false if the agent already trusted the clock.
	Changed bool `json:"changed"`
}

// AcceptedClockOf converts the response of AcceptClock to its document.
func AcceptedClockOf(resp *adminv1.AcceptClockResponse) AcceptedClock {
	return AcceptedClock{
		SchemaVersion: SchemaVersion,
		Site:          resp.GetSite(),
		Now:           resp.GetNow().AsTime(),
		Changed:       resp.GetChanged(),
	}
}

// Text returns one line with the time that the agent uses from now on.
func (c AcceptedClock) Text(Style) string {
	when := "already"
	if c.Changed {
		when = "now"
	}
	return fmt.Sprintf("%s %s believes its clock, which shows %s\n", Clean(c.Site), when, c.Now.In(Zone).Format(time.RFC3339))
}
