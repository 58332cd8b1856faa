package textfile

import (
	"bytes"
	"strings"
	"testing"
	"unicode/utf8"
)

func TestDecode(t *testing.T) {
	const text = "site: hq-a\n# 深圳\n"
	for name, saved := range map[string]string{
		"plain":  text,
		"mark":   "\xEF\xBB\xBF" + text,
		"joined": "\xEF\xBB\xBFsite: hq-a\n\xEF\xBB\xBF# 深圳\n",
		"UTF-16, LE": "\xFF\xFEs\x00i\x00t\x00e\x00:\x00 \x00h\x00q\x00-\x00a\x00\n\x00#\x00 " +
			"\x00\xF1\x6D\x33\x57\n\x00",
		"UTF-16, BE": "\xFE\xFF\x00s\x00i\x00t\x00e\x00:\x00 \x00h\x00q\x00-\x00a\x00\n\x00#\x00 " +
			"\x6D\xF1\x57\x33\x00\n",
	} {
		if got, flaw := Decode([]byte(saved)); flaw != nil || string(got) != text {
			t.Errorf("%s: %q, %v", name, got, flaw)
		}
	}
	for name, tt := range map[string]struct {
		saved, want string
		line        int
	}{
		"GBK":                   {"site: hq-a\n# \xC9\xEE\xDB\xDA\n", "save the file as UTF-8", 2},
		"UTF-16 without a mark": {"s\x00i\x00t\x00e\x00", "UTF-16", 1},
		"control character":     {"a\n\nb\x07", "U+0007", 3},
	} {
		if got, flaw := Decode([]byte(tt.saved)); flaw == nil || got != nil || flaw.Line != tt.line ||
			!strings.Contains(flaw.Text, tt.want) {
			t.Errorf("%s: %q, %+v; want %q in line %d", name, got, flaw, tt.want, tt.line)
		}
	}
}

func TestValue(t *testing.T) {
	for saved, want := range map[string]string{
		"secret\r\n":                     "secret",
		"\xEF\xBB\xBFsecret\n":           "secret",
		"\xFF\xFEs\x00e\x00\r\x00\n\x00": "se",
		" \xC9\xEE ":                     "\xC9\xEE",
		"":                               "",
	} {
		if got := Value([]byte(saved)); got != want {
			t.Errorf("%q: got %q, want %q", saved, got, want)
		}
	}
}

func TestSuspect(t *testing.T) {
	for text, want := range map[string]string{
		"raft:\n\tlisten: a":          "is indented by a tab",
		"raft:\n  \tlisten: a":        "is indented by a tab",
		"a: b\nsite:\u00a0hq-a":       "has a no-break space (U+00A0)",
		"a: b\n\u00a0\u00a0listen: x": "has a no-break space (U+00A0)",
		"a: b\nsite: hq-a\u00a0":      "has a no-break space (U+00A0)",
		"a: b\nsite: hq-a\u200b\r":    "(U+200B)",
		"a: b\n\u3000listen: x":       "(U+3000)",
		"a: b\nsite：hq-a":             "has a full-width colon",
		"a: b\nlist: [a，b]":           "has a full-width comma",
		"a: b\nlist: [“a”, “b”]":      "has the quotation mark “",
		"a: b\nsite: ‘hq-a’":          "has the quotation mark ‘",
	} {
		if flaw := FindLookalike([]byte(text)); flaw == nil || flaw.Line != 2 || !strings.Contains(flaw.Text, want) {
			t.Errorf("%q: got %+v, want %q in line 2", text, flaw, want)
		}
	}
	for _, text := range []string{"", "a: b\n\t\n", "#\tx\u00a0 y\n", "a: b #\u00a0c", "a:\tb",
		"note: 'at\u00a0noon'", "note: 时间：三点", "note: it’s，here", "list: ['a，b']"} {
		if flaw := FindLookalike([]byte(text)); flaw != nil {
			t.Errorf("%q: got %+v, want nothing", text, flaw)
		}
	}
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte("\xFF\xFEs\x00i"))
	f.Add([]byte("\xC9\xEE\xDB\xDA"))
	f.Add([]byte("\xEF\xBB\xBF\tsite：a\u00a0\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		text, flaw := Decode(data)
		if flaw != nil {
			if flaw.Line < 1 || flaw.Text == "" || text != nil {
				t.Fatalf("%q, %+v", text, flaw)
			}
			return
		}
		if !utf8.Valid(text) {
			t.Fatalf("%q is not UTF-8", text)
		}
		if flaw := FindLookalike(text); flaw != nil && flaw.Line > bytes.Count(text, []byte("\n"))+1 {
			t.Fatalf("line %d is not in the file", flaw.Line)
		}
	})
}
