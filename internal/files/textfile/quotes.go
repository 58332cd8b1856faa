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
	line, offset int // offset is its offset in the text
	key, value   string
}

// FindUnquoted returns the first value that makes text invalid YAML because it lacks quotes, or nil if there
// is none. The decoder's own error does not mention the value. For a value that begins with *, it does not
// even mention the line.
func FindUnquoted(text []byte) *InvalidLine {
	candidates := findSuspects(string(text))
	if len(candidates) == 0 {
		return nil
	}

	// Put all suspects into quotes, and then leave out one at a time. A suspect is to blame if that changes
	// the decoder's error.
	errorIfAllQuoted := errorWithQuotes(text, candidates, -1)
	for i, s := range candidates {
		if errorWithQuotes(text, candidates, i) != errorIfAllQuoted {
			return &InvalidLine{s.line, fmt.Sprintf("%s%.80s needs quotes; write %.80q", s.key, s.value, s.value)}
		}
	}
	return nil
}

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
	for dec := yaml.NewDecoder(&changed); ; {
		if err := dec.Decode(new(yaml.Node)); errors.Is(err, io.EOF) {
			return ""
		} else if err != nil {
			return err.Error()
		}
	}
}

// findSuspects returns the first values that may need quotes, at most maxSuspects. It is a rough scanner,
// which understands only enough of YAML to find the values.
func findSuspects(text string) (found []suspect) {
	key := ""
	depth := 0
	lineNumber := 0
	lineEnd := 0
	for line := range strings.Lines(text) {
		lineNumber++
		lineEnd += len(line)

		// Each round consumes one token of size bytes. A comment ends the line.
		for rest := line; rest != "" && rest[0] != '#' && len(found) < maxSuspects; {
			size := 1
			switch c := rest[0]; {
			case c == '"' || c == '\'':
				size = len(quotedValue.FindString(rest))
			case (c == '[' || c == '{') && !patternBrackets.MatchString(rest):
				depth++
			case c == ']' || c == '}':
				depth = max(depth-1, 0)
			case c > ' ' && c != ',' && c != ':' && !strings.HasPrefix(rest, "- "):
				plain := blockValue
				if depth > 0 {
					plain = flowValue
				}
				size = max(1, len(plain.FindString(rest)))
				if value := strings.TrimSpace(rest[:size]); strings.HasPrefix(rest[size:], ":") {
					key = fmt.Sprintf("%.80s: ", value)
				} else if needsQuotes(value, depth > 0) {
					found = append(found, suspect{lineNumber, lineEnd - len(rest), key, value})
				}
			}
			rest = rest[size:]
		}
	}
	return found
}

func needsQuotes(value string, inBrackets bool) bool {
	return strings.IndexAny(value, "*>|!@`%[{") == 0 && !blockHeader.MatchString(value) ||
		inBrackets && strings.ContainsAny(value, "[{?")
}
