// Package chinese translates sentences into Chinese. It reads the translation tables of the web page, so that
// chat messages use the same words as the page.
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

// Table holds the Chinese texts. It is immutable.
type Table struct {
	sentences map[string]string // formats by the ID of a sentence, from translations.js
	problems  map[string]string // formats by the cause of a problem, from problems.js
	words     map[string]string // single words, such as the names of states, from words.js
}

// tableEntry matches an entry of a table in JavaScript. It captures the key and the text, or the first text if
// the value is a list. words.js has its Chinese table after its English one, so the last match of a key
// counts.
var tableEntry = regexp.MustCompile(`"([a-z.-]+)": \[?("(?:[^"\\]|\\.)*")`)

// Load reads the tables from the JavaScript files of the web page.
func Load(page fs.FS) (*Table, error) {
	sentences, err := readTexts(page, "translations.js")
	if err != nil {
		return nil, err
	}
	problems, err := readTexts(page, "problems.js")
	if err != nil {
		return nil, err
	}
	words, err := readTexts(page, "words.js")
	if err != nil {
		return nil, err
	}
	return &Table{sentences: sentences, problems: problems, words: words}, nil
}

// readTexts returns the entries of the tables in one JavaScript file, by key.
func readTexts(page fs.FS, name string) (map[string]string, error) {
	source, err := fs.ReadFile(page, name)
	if err != nil {
		return nil, err
	}

	texts := map[string]string{}
	for _, match := range tableEntry.FindAllStringSubmatch(string(source), -1) {
		key, quoted := match[1], match[2]
		text, err := strconv.Unquote(quoted)
		if err != nil {
			return nil, fmt.Errorf("%s in %s: %w", key, name, err)
		}
		texts[key] = text
	}
	return texts, nil
}

// Text translates a sentence and its arguments. Two kinds of text stay in English: a quote, which wraps a text
// such as an error, and a sentence with an unknown ID, which may come from a newer agent.
func (t *Table) Text(s *sentence.Sentence) string {
	// The placeholders of a format are {0}, {1}, and so on.
	args := map[string]string{}
	for i, arg := range s.GetArgs() {
		args[strconv.Itoa(i)] = t.Text(arg)
	}

	if s.GetId() == "state" {
		// The only argument is the name of a state or a phase. The page lists such words under two prefixes.
		word := args["0"]
		return cmp.Or(t.words["state."+word], t.words["needs."+word], word)
	}

	format, known := t.sentences[s.GetId()]
	if !known {
		// Rollouts store a nested sentence without its English text. A quote still has it as its only argument.
		return cmp.Or(s.GetText(), args["0"])
	}
	return fill(format, args)
}

// Cause returns the general Chinese description of a problem with the given cause, or "" if there is none.
// Callers use the description in place of a summary that can't be translated because it has no ID. args has
// the values for the description's placeholders.
func (t *Table) Cause(cause string, args map[string]string) string {
	return fill(cmp.Or(t.problems[cause], t.sentences["cause."+cause]), args)
}

var placeholder = regexp.MustCompile(`\{\w+\}`)

// fill replaces each placeholder in format, such as {0} or {site}, with its value in args.
func fill(format string, args map[string]string) string {
	return placeholder.ReplaceAllStringFunc(format, func(name string) string { return args[strings.Trim(name, "{}")] })
}
