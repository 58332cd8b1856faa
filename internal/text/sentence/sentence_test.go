package sentence

import (
	"testing"

	"google.golang.org/protobuf/proto"
)

func TestText(t *testing.T) {
	a, b := New("a", "%s waits", "sz"), New("b", "%s are left", 3)
	for want, s := range map[string]*Sentence{
		"":                      Join(nil, Quote(""), Value("")),
		"sz waits; 3 are left":  Join(a, nil, b),
		"sz waits (3 are left)": Detailed(Detailed(a, nil), b),
		"gd: ":                  Colon("gd", nil),
		"x, y and 1 more":       List([]string{"x", "y", "z"}, 2),
		"100%s ?":               Quote("100%s \xff"),
	} {
		if _, err := proto.Marshal(s); s.GetText() != want || err != nil {
			t.Errorf("got %q, want %q; error: %v", s.GetText(), want, err)
		}
	}
}

func TestOf(t *testing.T) {
	sent := New("a", "it waits")
	if got := Of("it waits", nil, sent); got != sent {
		t.Errorf("got %v", got)
	}
	if text, beside := Fields(Of("it has changed", sent)); text != "it has changed" || beside != nil {
		t.Errorf("a changed text is sent as %q and %v", text, beside)
	}
}
