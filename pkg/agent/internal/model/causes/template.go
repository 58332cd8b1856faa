package causes

import (
	"regexp"

	"github.com/fanout-io/fanout/internal/text/sentence"
)

// template is the text of a summary or a fix, with placeholders in braces such as {site}. The id identifies
// the sentence for translations.
type template struct{ id, text string }

// values maps a placeholder, including its braces, to its value. A value is a string or a *sentence.Sentence.
type values map[string]any

var (
	placeholderPattern = regexp.MustCompile(`\{[a-zA-Z]+\}`)
	// detailsPlaceholder matches the optional placeholder at the end of a text. If it has a value, that is
	// appended to the sentence in parentheses.
	detailsPlaceholder = regexp.MustCompile(`\{(figures|said)\}$`)
)

// withoutDetails returns the text without the optional placeholder at its end.
func (t template) withoutDetails() string { return detailsPlaceholder.ReplaceAllString(t.text, "") }

// format returns the format string for sentence.New, which has a %s in place of each placeholder.
func (t template) format() string {
	return placeholderPattern.ReplaceAllString(t.withoutDetails(), "%s")
}

// fill replaces the placeholders with their values, and returns the resulting sentence.
func (t template) fill(v values) *sentence.Sentence {
	var args []any
	for _, name := range placeholderPattern.FindAllString(t.withoutDetails(), -1) {
		args = append(args, v[name])
	}

	details, _ := v[detailsPlaceholder.FindString(t.text)].(*sentence.Sentence)
	return sentence.Detailed(sentence.New(t.id, t.format(), args...), details)
}

func (c Cause) summaryTemplate() template { return template{c.Name, c.summary} }
func (c Cause) fixTemplate() template     { return template{"fix-" + c.Name, c.fix} }
