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
	// blockValue matches an unquoted key or value outside brackets and braces. It ends at a colon before white
	// space, or at a comment.
	blockValue = regexp.MustCompile(`^(?::\S|\S#|[^#:])+`)
	// flowValue is like blockValue, inside brackets or braces. It also ends at a comma, a bracket or a brace,
	// unless that is a part of a pair without spaces, such as [0-9] or {a,b}.
	flowValue = regexp.MustCompile(`^(?:\[[^\[\]\s]*\]|\{[^{}\s]*\}|:\S|\S#|[^,\[\]{}#:])+`)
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
	suspects := findSuspects(string(text))
	if len(suspects) == 0 {
		return nil
	}

	// First decode the text with all suspects in quotes. Then remove the quotes from one suspect at a time. If
	// the decoder's result changes, that suspect needs its quotes.
	errorIfAllQuoted := errorWithQuotes(text, suspects, noException)
	for i, s := range suspects {
		if errorWithQuotes(text, suspects, i) != errorIfAllQuoted {
			return &InvalidLine{s.line, fmt.Sprintf("%s%.80s needs quotes; write %.80q", s.key, s.value, s.value)}
		}
	}
	return nil
}

// noException makes errorWithQuotes quote all suspects.
const noException = -1

// errorWithQuotes puts all suspects into quotes, apart from the suspect with the index except, and decodes the
// result. It returns the text of the decoder's error, or "" if there is none.
func errorWithQuotes(text []byte, suspects []suspect, except int) string {
	var changed bytes.Buffer
	copied := 0 // the offset up to which text has been copied
	for i, s := range suspects {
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

// findSuspects returns the first values that may need quotes, at most maxSuspects.
func findSuspects(text string) []suspect {
	var s scanner
	for line := range strings.Lines(text) {
		s.scanLine(line)
	}
	return s.suspects
}

// scanner finds suspects. It is rough, and understands only enough of YAML to find the values.
type scanner struct {
	line       int    // the number of the current line
	lineOffset int    // where the current line begins in the text
	depth      int    // the number of open brackets and braces
	key        string // the last key that was scanned, in the form of suspect.key
	suspects   []suspect
}

// scanLine scans the next line, up to its end or its comment.
func (s *scanner) scanLine(line string) {
	s.line++
	for i := 0; i < len(line) && line[i] != '#' && len(s.suspects) < maxSuspects; {
		i += s.scanToken(line[i:], s.lineOffset+i)
	}
	s.lineOffset += len(line)
}

// scanToken scans the first token in the rest of a line, and returns its size. offset is where rest begins in
// the text.
func (s *scanner) scanToken(rest string, offset int) (size int) {
	c := rest[0]
	switch {
	case c == '"' || c == '\'':
		return len(quotedValue.FindString(rest))
	case (c == '[' || c == '{') && !patternBrackets.MatchString(rest):
		s.depth++
	case c == ']' || c == '}':
		s.depth = max(s.depth-1, 0)
	case beginsPlainText(rest):
		return s.scanPlainText(rest, offset)
	}
	return 1
}

// scanPlainText is like scanToken, for an unquoted key or value.
func (s *scanner) scanPlainText(rest string, offset int) (size int) {
	inBrackets := s.depth > 0
	valuePattern := blockValue
	if inBrackets {
		valuePattern = flowValue
	}
	size = max(1, len(valuePattern.FindString(rest))) // the scanner must advance even without a match
	token := strings.TrimSpace(rest[:size])

	isKey := strings.HasPrefix(rest[size:], ":")
	if isKey {
		s.key = fmt.Sprintf("%.80s: ", token)
	} else if mayNeedQuotes(token, inBrackets) {
		s.suspects = append(s.suspects, suspect{line: s.line, offset: offset, key: s.key, value: token})
	}
	return size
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
