// Package textfile decodes text files that people write by hand, whichever way their editor has saved them. It
// also explains common mistakes in YAML files.
package textfile

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"regexp"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// InvalidLine describes an error in a line of a file.
type InvalidLine struct {
	Line int    // counted from 1
	Text string // what is wrong, and how to fix it
}

// Decode returns a file's text as UTF-8 without a byte-order mark. It decodes UTF-16 only with that mark. Any
// other encoding is an error, because guessing it could change the text. The result may share memory with data.
func Decode(data []byte) ([]byte, *InvalidLine) {
	text := DecodeByMark(data)
	if invalid := findInvalidCharacter(text); invalid != nil {
		return nil, invalid
	}
	return text, nil
}

// DecodeByMark is like Decode, but does not check the characters of the result.
func DecodeByMark(data []byte) []byte {
	text := decodeByFirstMark(data)

	// If several files were concatenated, each of them may begin with a byte-order mark. Remove those marks,
	// too.
	innerMark := []byte("\n\uFEFF")
	if bytes.Contains(text, innerMark) {
		text = bytes.ReplaceAll(text, innerMark, []byte("\n"))
	}
	return text
}

// decodeByFirstMark removes the byte-order mark at the start of data, and converts the rest to UTF-8 if the mark is
// that of UTF-16. Without a mark, it returns data unchanged.
func decodeByFirstMark(data []byte) []byte {
	if rest, ok := bytes.CutPrefix(data, []byte("\xFF\xFE")); ok {
		return fromUTF16(rest, binary.LittleEndian)
	}
	if rest, ok := bytes.CutPrefix(data, []byte("\xFE\xFF")); ok {
		return fromUTF16(rest, binary.BigEndian)
	}
	return bytes.TrimPrefix(data, []byte("\xEF\xBB\xBF")) // the mark of UTF-8
}

// findInvalidCharacter returns the first line that is not UTF-8 or has a forbidden control character. It
// returns nil if there is none.
func findInvalidCharacter(text []byte) *InvalidLine {
	for i := 0; i < len(text); {
		r, size := utf8.DecodeRune(text[i:])
		reason := ""
		switch {
		case r == utf8.RuneError && size == 1:
			reason = "is not UTF-8, and may be GBK or another code page; save the file as UTF-8"
		case r == 0:
			reason = "has a zero byte, as files in UTF-16 do; save the file as UTF-8"
		case isForbiddenControl(r):
			reason = fmt.Sprintf("has the control character %U; remove it, and save the file as UTF-8", r)
		}
		if reason != "" {
			line := bytes.Count(text[:i], []byte("\n")) + 1
			return &InvalidLine{Line: line, Text: reason}
		}
		i += size
	}
	return nil
}

// isForbiddenControl reports whether r is a control character other than a tab or a line break.
func isForbiddenControl(r rune) bool {
	const nextLine = 0x85
	switch r {
	case '\t', '\n', '\r', nextLine:
		return false
	}
	isUpperControl := r >= 0x7f && r < 0xa0
	return r < ' ' || isUpperControl
}

func fromUTF16(data []byte, order binary.ByteOrder) []byte {
	units := make([]uint16, 0, len(data)/2)
	for ; len(data) >= 2; data = data[2:] {
		units = append(units, order.Uint16(data))
	}
	return []byte(string(utf16.Decode(units)))
}

// Value returns the text of a file that holds one value, such as a password, without white space around it. If
// Decode refuses the data, Value uses the bytes as they are.
func Value(data []byte) string {
	if text, invalid := Decode(data); invalid == nil {
		data = text
	}
	return strings.TrimSpace(string(data))
}

// spaceLookalikes matches characters that look like a space or are invisible, but are no white space in YAML.
const spaceLookalikes = `[\x{A0}\x{2000}-\x{200B}\x{202F}\x{3000}\x{FEFF}]`

// These expressions match the mistakes that FindLookalike reports.
var (
	// tabIndent matches a tab in the indentation.
	tabIndent = regexp.MustCompile(`^ *\t\s*[^\s#]`)
	// otherSpace matches a lookalike of a space at the start (group 1) or the end (group 2) of a key or a value.
	otherSpace = regexp.MustCompile(`(?:^|[\s:,\[{-])(` + spaceLookalikes + `)|(` + spaceLookalikes + `)(?:[\s:,\]}]|$)`)
	// wideColon matches a full-width colon after a key.
	wideColon = regexp.MustCompile(`^\s*(?:- +)?[\w./-]+\s*：`)
	// wideComma matches a full-width comma inside brackets or braces, before any quoted text.
	wideComma = regexp.MustCompile(`[\[{][^\]}"']*，`)
	// otherQuote matches a typographic quotation mark at the start of a key or a value.
	otherQuote = regexp.MustCompile(`(?:^|[\s:,\[{])([“”„‘’])`)
)

// FindLookalike returns the first line of a YAML file with a character that only looks like a space, a colon,
// a comma or a straight quotation mark. A tab in the indentation counts, too. It returns nil if there is none.
//
// Call it only for a file that the parser has refused, to explain a mistake that is hard to see. Such
// characters are valid within strings and comments.
func FindLookalike(text []byte) *InvalidLine {
	for i, line := range strings.Split(string(text), "\n") {
		if strings.HasPrefix(strings.TrimSpace(line), "#") {
			continue
		}
		withoutComment, _, _ := strings.Cut(line, " #")
		if mistake := describeLookalike(withoutComment); mistake != "" {
			return &InvalidLine{Line: i + 1, Text: mistake}
		}
	}
	return nil
}

// describeLookalike describes a lookalike in a line, and how to fix it. It returns "" if there is none.
func describeLookalike(line string) string {
	if tabIndent.MatchString(line) {
		return "is indented by a tab; write spaces"
	}
	if m := otherSpace.FindStringSubmatch(line); m != nil {
		r, _ := utf8.DecodeRuneInString(m[1] + m[2]) // only one of the groups has matched
		name := "a character that looks like a space or like nothing"
		if r == 0xa0 {
			name = "a no-break space"
		}
		return fmt.Sprintf("has %s (%U); write a normal space, or none", name, r)
	}

	if wideColon.MatchString(line) {
		return "has a full-width colon after the key; write ': '"
	}
	if wideComma.MatchString(line) {
		return "has a full-width comma in a list; write ', '"
	}
	if m := otherQuote.FindStringSubmatch(line); m != nil {
		return fmt.Sprintf("has the quotation mark %s, which is not one in YAML; write a straight one", m[1])
	}
	return ""
}
