package view

import (
	"strings"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Calls is the document of `audit`.
type Calls struct {
	SchemaVersion int    `json:"schemaVersion"`
	Calls         []Call `json:"calls"`
	// Missing are members that could not be asked.
	Missing []MissingMember `json:"missing,omitempty"`
}

// Call is a call that changed something, or tried to.
type Call struct {
	Time     *time.Time `json:"time"`
	Site     string     `json:"site"`
	User     string     `json:"user"`
	Identity string     `json:"identity,omitempty"`
	Action   string     `json:"action"`
	Subjects []string   `json:"subjects,omitempty"`
	From     string     `json:"from"`
	Result   string     `json:"result"`
	Message  string     `json:"message,omitempty"`
}

// MissingMember is a member that could not be asked.
type MissingMember struct {
	Site   string `json:"site"`
	Reason string `json:"reason"`
}

// Add adds the calls in a response to the document.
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

// Text lists the calls.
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
			rows = append(rows, []cell{plain(stamp(c.Time)), plain(c.User), plain(c.Action), plain(strings.Join(c.Subjects, ", ")), plain(c.From), plain(result)})
		}
		out.WriteString(table(style, []string{"TIME", "USER", "ACTION", "ABOUT", "FROM", "RESULT"}, rows))
	}
	for _, m := range d.Missing {
		out.WriteString("Not asked: " + m.Site + ": " + m.Reason + "\n")
	}
	return out.String()
}
