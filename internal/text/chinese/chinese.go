// Package chinese translates sentences with the tables of the web page, so that a chat has the same words.
package chinese

import (
	"cmp"
	"fmt"
	"io/fs"
	"regexp"
	"strconv"
	"strings"

	"github.com/fanout-io/fanout/internal/text/sentence"
)

// Table has the Chinese texts. It never changes.
type Table struct {
	sentences, problems, words map[string]string
}

// tableEntry matches a key with its first text. words.js has its Chinese after its English, so the last match counts.
var tableEntry = regexp.MustCompile(`"([a-z.-]+)": \[?("(?:[^"\\]|\\.)*")`)

// Load reads the tables from the files of the page.
func Load(page fs.FS) (*Table, error) {
	t := &Table{}
	for name, texts := range map[string]*map[string]string{
		"translations.js": &t.sentences,
		"problems.js":     &t.problems,
		"words.js":        &t.words,
	} {
		source, err := fs.ReadFile(page, name)
		if err != nil {
			return nil, err
		}
		*texts = map[string]string{}
		for _, m := range tableEntry.FindAllStringSubmatch(string(source), -1) {
			text, err := strconv.Unquote(m[2])
			if err != nil {
				return nil, fmt.Errorf("%s in %s: %w", m[1], name, err)
			}
			(*texts)[m[1]] = text
		}
	}
	return t, nil
}

// Text translates a sentence. Quotes stay as they are, and so does a sentence of a newer agent.
func (t *Table) Text(s *sentence.Sentence) string {
	format, known := t.sentences[s.GetId()]
	args := map[string]string{}
	for i, arg := range s.GetArgs() {
		args[strconv.Itoa(i)] = t.Text(arg)
	}
	switch first := args["0"]; {
	case s.GetId() == "state":
		return cmp.Or(t.words["state."+first], t.words["needs."+first], first)
	case !known:
		return cmp.Or(s.GetText(), first)
	}
	return fill(format, args)
}

// Cause returns the general words for a problem, or "". They stand for a summary that has no ID.
func (t *Table) Cause(cause string, args map[string]string) string {
	return fill(cmp.Or(t.problems[cause], t.sentences["cause."+cause]), args)
}

var placeholder = regexp.MustCompile(`\{\w+\}`)

func fill(format string, args map[string]string) string {
	return placeholder.ReplaceAllStringFunc(format, func(name string) string { return args[strings.Trim(name, "{}")] })
}
