package view

import (
	"fmt"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// AcceptedClock is the document of `clock accept`.
type AcceptedClock struct {
	SchemaVersion int       `json:"schemaVersion"`
	Site          string    `json:"site"`
	Now           time.Time `json:"now"`
	// Changed is false if the agent believed its clock already.
	Changed bool `json:"changed"`
}

// AcceptedClockOf converts a response.
func AcceptedClockOf(resp *adminv1.AcceptClockResponse) AcceptedClock {
	return AcceptedClock{SchemaVersion: SchemaVersion, Site: resp.GetSite(), Now: resp.GetNow().AsTime(), Changed: resp.GetChanged()}
}

// Text returns one line.
func (c AcceptedClock) Text(Style) string {
	when := "already"
	if c.Changed {
		when = "now"
	}
	return fmt.Sprintf("%s %s believes its clock, which shows %s\n", Clean(c.Site), when, c.Now.In(Zone).Format(time.RFC3339))
}
