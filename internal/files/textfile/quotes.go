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

// maxSuspects bounds the values that are tried, since each try parses the file.
const maxSuspects = 32

var (
	// flowValue and blockValue match a value without quotes, inside and outside of brackets.
	flowValue  = regexp.MustCompile(`^(?:\[[^\[\]\s]*\]|\{[^{}\s]*\}|:\S|\S#|[^,\[\]{}#:])+`)
	blockValue = regexp.MustCompile(`^(?::\S|\S#|[^#:])+`)
	// continued matches brackets that begin a pattern, and not a list or a mapping.
	continued = regexp.MustCompile(`^(\[[^\[\]]*\]|\{[^{}]*\})[^\s,\]}:]`)
	// blockHeader matches what begins a text of several lines.
	blockHeader = regexp.MustCompile(`^[>|][-+0-9]{0,2}$`)
	quoted      = regexp.MustCompile(`^(?:"(?:\\.|[^"\\])*"?|'[^']*'?)`)
)

// suspect is a value with a character that YAML may read as syntax.
type suspect struct {
	line, at   int // at is its offset in the text
	key, value string
}

// Unquoted returns the first value that keeps a text from being YAML because it lacks quotes, or nil. The decoder names
// neither the value nor, for one that begins with *, its line.
func Unquoted(text []byte) *InvalidLine {
	all := suspects(string(text))
	if len(all) == 0 {
		return nil
	}
	// A value is to blame if it makes a difference whether it has quotes, while all others have them.
	rest := errorWithQuotes(text, all, -1)
	for i, s := range all {
		if errorWithQuotes(text, all, i) != rest {
			return &InvalidLine{s.line, fmt.Sprintf("%s%.80s needs quotes; write %.80q", s.key, s.value, s.value)}
		}
	}
	return nil
}

// errorWithQuotes returns the decoder's error after all suspects but one are put into quotes, or "".
func errorWithQuotes(text []byte, all []suspect, except int) string {
	var changed bytes.Buffer
	done := 0
	for i, s := range all {
		if i != except {
			changed.Write(text[done:s.at])
			changed.WriteString(strconv.Quote(s.value))
			done = s.at + len(s.value)
		}
	}
	changed.Write(text[done:])
	for dec := yaml.NewDecoder(&changed); ; {
		if err := dec.Decode(new(yaml.Node)); errors.Is(err, io.EOF) {
			return ""
		} else if err != nil {
			return err.Error()
		}
	}
}

// suspects returns the first values that may need quotes. It knows only as much of YAML as it takes to find values.
func suspects(text string) (all []suspect) {
	key := ""
	depth := 0
	number := 0
	end := 0
	for line := range strings.Lines(text) {
		number++
		end += len(line)
		for rest := line; rest != "" && rest[0] != '#' && len(all) < maxSuspects; {
			size := 1
			switch c := rest[0]; {
			case c == '"' || c == '\'':
				size = len(quoted.FindString(rest))
			case (c == '[' || c == '{') && !continued.MatchString(rest):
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
					all = append(all, suspect{number, end - len(rest), key, value})
				}
			}
			rest = rest[size:]
		}
	}
	return all
}

func needsQuotes(value string, inBrackets bool) bool {
	return strings.IndexAny(value, "*>|!@`%[{") == 0 && !blockHeader.MatchString(value) ||
		inBrackets && strings.ContainsAny(value, "[{?")
}
