package view

import (
	"strings"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Calls is the document of `audit`. It contains entries of the audit logs of a group's members.
type Calls struct {
	SchemaVersion int    `json:"schemaVersion"`
	Calls         []Call `json:"calls"`
	// Missing lists the members that could not be asked for their logs.
	Missing []MissingMember `json:"missing,omitempty"`
}

// Call is an entry of the audit log: a call to an agent that changed something, or tried to.
type Call struct {
	Time *time.Time `json:"time"`
	Site string     `json:"site"`
	User string     `json:"user"`
	// Identity is the identity in the user's certificate or login. It is empty for a call through the agent's
	// socket.
	Identity string `json:"identity,omitempty"`
	Action   string `json:"action"`
	// Subjects are the refs, groups, sites or rollouts that the call named.
	Subjects []string `json:"subjects,omitempty"`
	// From is the address of the caller, or "socket".
	From string `json:"from"`
	// Result is done, denied, failed, or unknown if the agent stopped before the call ended.
	Result string `json:"result"`
	// Message explains a refusal or a failure, or is the reason that the user gave.
	Message string `json:"message,omitempty"`
}

// MissingMember is a member that could not be asked.
type MissingMember struct {
	Site   string `json:"site"`
	Reason string `json:"reason"`
}

// Add adds one response to the document. A response is either a call, or a member that could not be asked.
func (d *Calls) Add(resp *adminv1.CallsResponse) {
	if resp.GetMissing() {
		d.Missing = append(d.Missing, MissingMember{resp.GetSite(), resp.GetMessage()})
		return
	}

	d.Calls = append(d.Calls, Call{
		Time:     timeOrNil(resp.GetTime()),
		Site:     resp.GetSite(),
		User:     resp.GetUser(),
		Identity: resp.GetIdentity(),
		Action:   resp.GetAction(),
		Subjects: resp.GetSubjects(),
		From:     resp.GetFrom(),
		Result:   resp.GetResult(),
		Message:  resp.GetMessage(),
	})
}

// Text lists the calls, and then the members that could not be asked.
func (d *Calls) Text(style Style) string {
	var out strings.Builder
	if len(d.Calls) == 0 {
		out.WriteString("No calls.\n")
	} else {
		rows := make([][]cell, 0, len(d.Calls))
		for _, c := range d.Calls {
			result := c.Result
			if c.Message != "" {
				result += ": " + c.Message
			}
			rows = append(rows, []cell{
				plain(timeText(c.Time)),
				plain(c.User),
				plain(c.Action),
				plain(strings.Join(c.Subjects, ", ")),
				plain(c.From),
				plain(result),
			})
		}
		out.WriteString(table(style, []string{"TIME", "USER", "ACTION", "ABOUT", "FROM", "RESULT"}, rows))
	}

	for _, m := range d.Missing {
		out.WriteString("Not asked: " + m.Site + ": " + m.Reason + "\n")
	}
	return out.String()
}
