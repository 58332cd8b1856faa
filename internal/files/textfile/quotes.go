package textfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// maxSuspects limits how many values FindUnquoted tries, since each try parses the whole file.
const maxSuspects = 32

var (
	// flowValue matches an unquoted value inside brackets or braces, and blockValue an unquoted value outside
	// them.
	flowValue  = regexp.MustCompile(`^(?:\[[^\[\]\s]*\]|\{[^{}\s]*\}|:\S|\S#|[^,\[\]{}#:])+`)
	blockValue = regexp.MustCompile(`^(?::\S|\S#|[^#:])+`)
	// patternBrackets matches brackets or braces that are directly followed by more text, as in {a,b}/**. They
	// begin a pattern, and not a list or a mapping.
	patternBrackets = regexp.MustCompile(`^(\[[^\[\]]*\]|\{[^{}]*\})[^\s,\]}:]`)
	// blockHeader matches the indicator that begins a text of several lines, such as "|" or ">-".
	blockHeader = regexp.MustCompile(`^[>|][-+0-9]{0,2}$`)
	// quotedValue matches a value in quotes, even if the closing quote is missing.
	quotedValue = regexp.MustCompile(`^(?:"(?:\\.|[^"\\])*"?|'[^']*'?)`)
)

// suspect is an unquoted value with a character that YAML may read as syntax.
type suspect struct {
	line   int
	offset int    // where the value begins in the text
	key    string // the last key before the value, with a colon and a space, or ""
	value  string
}

// FindUnquoted returns the first value that makes text invalid YAML because it lacks quotes, such as **/web in
// "repositories: **/web". It returns nil if it finds none.
//
// It is needed because the decoder's own error does not mention the value. For a value that begins with *,
// that error does not even mention the line.
func FindUnquoted(text []byte) *InvalidLine {
	candidates := findSuspects(string(text))
	if len(candidates) == 0 {
		return nil
	}

	// First decode the text with all suspects in quotes. Then remove the quotes from one suspect at a time. If
	// the decoder's result changes, that suspect needs its quotes.
	errorIfAllQuoted := errorWithQuotes(text, candidates, noException)
	for i, s := range candidates {
		if errorWithQuotes(text, candidates, i) != errorIfAllQuoted {
			return &InvalidLine{s.line, fmt.Sprintf("%s%.80s needs quotes; write %.80q", s.key, s.value, s.value)}
		}
	}
	return nil
}

// noException makes errorWithQuotes quote all suspects.
const noException = -1

// errorWithQuotes puts all suspects into quotes, apart from the suspect with the index except, and decodes the
// result. It returns the text of the decoder's error, or "" if there is none.
func errorWithQuotes(text []byte, candidates []suspect, except int) string {
	var changed bytes.Buffer
	copied := 0
	for i, s := range candidates {
		if i != except {
			changed.Write(text[copied:s.offset])
			changed.WriteString(strconv.Quote(s.value))
			copied = s.offset + len(s.value)
		}
	}
	changed.Write(text[copied:])

	decoder := yaml.NewDecoder(&changed)
	for {
		err := decoder.Decode(new(yaml.Node))
		if errors.Is(err, io.EOF) {
			return ""
		}
		if err != nil {
			return err.Error()
		}
	}
}

// findSuspects returns the first values that may need quotes, at most maxSuspects. It is a rough scanner,
// which understands only enough of YAML to find the values.
func findSuspects(text string) (found []suspect) {
	key := ""  // the last key that was scanned
	depth := 0 // the number of open brackets and braces
	lineNumber := 0
	lineEnd := 0 // the offset in text at which the current line ends

	for line := range strings.Lines(text) {
		lineNumber++
		lineEnd += len(line)

		// Each round consumes one token of size bytes. A comment ends the line.
		for rest := line; rest != "" && rest[0] != '#' && len(found) < maxSuspects; {
			size := 1
			c := rest[0]
			opensBracket := c == '[' || c == '{'
			switch {
			case c == '"' || c == '\'':
				size = len(quotedValue.FindString(rest))
			case opensBracket && !patternBrackets.MatchString(rest):
				depth++
			case c == ']' || c == '}':
				depth = max(depth-1, 0)
			case beginsPlainText(rest):
				valuePattern := blockValue
				if depth > 0 {
					valuePattern = flowValue
				}
				size = max(1, len(valuePattern.FindString(rest)))

				value := strings.TrimSpace(rest[:size])
				if strings.HasPrefix(rest[size:], ":") {
					key = fmt.Sprintf("%.80s: ", value)
				} else if mayNeedQuotes(value, depth > 0) {
					found = append(found, suspect{line: lineNumber, offset: lineEnd - len(rest), key: key, value: value})
				}
			}
			rest = rest[size:]
		}
	}
	return found
}

// beginsPlainText reports whether rest, which must not be empty, can begin with an unquoted key or value. That
// excludes white space, a separator, and the dash of a list entry.
func beginsPlainText(rest string) bool {
	c := rest[0]
	isSeparator := c <= ' ' || c == ',' || c == ':'
	return !isSeparator && !strings.HasPrefix(rest, "- ")
}

// mayNeedQuotes reports whether YAML may read a character of an unquoted value as syntax.
func mayNeedQuotes(value string, inBrackets bool) bool {
	beginsWithIndicator := strings.IndexAny(value, "*>|!@`%[{") == 0
	if beginsWithIndicator && !blockHeader.MatchString(value) {
		return true
	}
	return inBrackets && strings.ContainsAny(value, "[{?")
}
