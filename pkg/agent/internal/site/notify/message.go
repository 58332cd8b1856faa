package notify

import (
	"strings"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/text/chinese"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/web"
)

// Message is the lines of a message for people. Empty lines are left out.
type Message []*sentence.Sentence

// maxMessageSize is in bytes. The smallest message that a chat takes has 2,048, and a late one gets another line.
const maxMessageSize = 1900

// String returns the English.
func (m Message) String() string { return m.render(nil) }

// render returns the message in Chinese, or in English if there is no table. If it is too long, its longest lines are shortened,
// so that the commands stay whole.
func (m Message) render(table *chinese.Table) string {
	var lines []string
	for _, s := range m {
		text := s.GetText()
		if table != nil {
			text = table.Text(s)
		}
		if text != "" {
			lines = append(lines, phrase.PrintableLine(text, maxMessageSize))
		}
	}
	for limit := maxMessageSize / 2; len(strings.Join(lines, "\n")) > maxMessageSize && limit > 0; limit = limit * 3 / 4 {
		for i, line := range lines {
			lines[i] = phrase.Clip(line, limit)
		}
	}
	return strings.Join(lines, "\n")
}

// Names has the display names of groups by their paths.
type Names map[string]string

// Of returns "Shenzhen (hq/gd/sz)", or only the path.
func (n Names) Of(group string) string {
	if name := n[group]; name != "" {
		return name + " (" + group + ")"
	}
	return group
}

// maxDisplayedNames is how many groups or sites a line names.
const maxDisplayedNames = 8

// List names some groups.
func (n Names) List(groups []string) *sentence.Sentence {
	var all []string
	for _, group := range groups {
		all = append(all, n.Of(group))
	}
	return sentence.List(all, maxDisplayedNames)
}

// localTime formats a time in the zone of the agent's machine.
func localTime(t time.Time) string { return t.Local().Format("2006-01-02 15:04 MST") }

var loadChineseTable = sync.OnceValues(func() (*chinese.Table, error) {
	page, err := web.Files()
	if err != nil {
		return nil, err
	}
	return chinese.Load(page)
})
