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

// Message is a chat message, with one sentence for each line. Empty lines are left out.
type Message []*sentence.Sentence

// maxMessageSize is the maximum size of a message in bytes. The lowest limit of a chat service is 2,048 bytes,
// and a late message needs room for one more line.
const maxMessageSize = 1900

// String returns the message in English.
func (m Message) String() string { return m.render(nil) }

// render returns the message in Chinese, or in English if table is nil.
func (m Message) render(table *chinese.Table) string { return m.renderBeside("" /* address */, table) }

// renderBeside is like render, but leaves room for the address of a link. If the message is too long, its longest
// lines are shortened, so that the short lines with commands stay whole.
func (m Message) renderBeside(address string, table *chinese.Table) string {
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

	// Clip the lines to a shrinking limit until the message fits.
	isTooLong := func() bool { return len(strings.Join(lines, "\n"))+len(address) > maxMessageSize }
	for limit := maxMessageSize / 2; isTooLong() && limit > 0; limit = limit * 3 / 4 {
		for i, line := range lines {
			lines[i] = phrase.Clip(line, limit)
		}
	}
	return strings.Join(lines, "\n")
}

// Names maps the paths of groups to their display names.
type Names map[string]string

// Of returns the display name and the path of a group, such as "Shenzhen (hq/gd/sz)". It returns only the path
// if the group has no display name.
func (n Names) Of(group string) string {
	if name := n[group]; name != "" {
		return name + " (" + group + ")"
	}
	return group
}

// maxDisplayedNames is the maximum number of groups or sites that one line names.
const maxDisplayedNames = 8

// List returns a list of groups for a message, each formatted by [Names.Of].
func (n Names) List(groups []string) *sentence.Sentence {
	var all []string
	for _, group := range groups {
		all = append(all, n.Of(group))
	}
	return sentence.List(all, maxDisplayedNames)
}

// localTime formats a time in the zone of the agent's machine.
func localTime(t time.Time) string { return t.Local().Format("2006-01-02 15:04 MST") }

// loadChineseTable returns the Chinese translations of the web page. It reads them only once.
var loadChineseTable = sync.OnceValues(func() (*chinese.Table, error) {
	page, err := web.Files()
	if err != nil {
		return nil, err
	}
	return chinese.Load(page)
})
