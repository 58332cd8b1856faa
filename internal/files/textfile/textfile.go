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
	if text, ok := bytes.CutPrefix(data, []byte("\xEF\xBB\xBF")); ok {
		data = text
	} else if text, ok := bytes.CutPrefix(data, []byte("\xFF\xFE")); ok {
		data = fromUTF16(text, binary.LittleEndian)
	} else if text, ok := bytes.CutPrefix(data, []byte("\xFE\xFF")); ok {
		data = fromUTF16(text, binary.BigEndian)
	}

	// If several files were concatenated, each of them may begin with a byte-order mark. Remove those marks,
	// too.
	innerMark := []byte("\n\uFEFF")
	if bytes.Contains(data, innerMark) {
		data = bytes.ReplaceAll(data, innerMark, []byte("\n"))
	}

	for i := 0; i < len(data); {
		r, size := utf8.DecodeRune(data[i:])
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
			line := bytes.Count(data[:i], []byte("\n")) + 1
			return nil, &InvalidLine{Line: line, Text: reason}
		}
		i += size
	}
	return data, nil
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

// These expressions match the mistakes that FindLookalike reports. otherSpace and otherQuote match only at the
// edge of a key or a value, where YAML would expect syntax. Of the two groups in otherSpace, one is always empty.
var (
	tabIndent  = regexp.MustCompile(`^ *\t\s*[^\s#]`)
	otherSpace = regexp.MustCompile(`(?:^|[\s:,\[{-])(` + spaceLookalikes + `)|(` + spaceLookalikes + `)(?:[\s:,\]}]|$)`)
	wideColon  = regexp.MustCompile(`^\s*(?:- +)?[\w./-]+\s*：`)
	wideComma  = regexp.MustCompile(`[\[{][^\]}"']*，`)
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
		line, _, _ = strings.Cut(line, " #")

		if tabIndent.MatchString(line) {
			return &InvalidLine{i + 1, "is indented by a tab; write spaces"}
		}
		if m := otherSpace.FindStringSubmatch(line); m != nil {
			r, _ := utf8.DecodeRuneInString(m[1] + m[2])
			name := "a character that looks like a space or like nothing"
			if r == 0xa0 {
				name = "a no-break space"
			}
			return &InvalidLine{i + 1, fmt.Sprintf("has %s (%U); write a normal space, or none", name, r)}
		}

		if wideColon.MatchString(line) {
			return &InvalidLine{i + 1, "has a full-width colon after the key; write ': '"}
		}
		if wideComma.MatchString(line) {
			return &InvalidLine{i + 1, "has a full-width comma in a list; write ', '"}
		}
		if m := otherQuote.FindStringSubmatch(line); m != nil {
			return &InvalidLine{i + 1, fmt.Sprintf("has the quotation mark %s, which is not one in YAML; write a "+
				"straight one", m[1])}
		}
	}
	return nil
}
