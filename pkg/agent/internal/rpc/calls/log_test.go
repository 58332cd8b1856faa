package calls

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func open(t *testing.T, dir string) *Log {
	t.Helper()
	l, err := Open(nil, dir, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	return l
}

func list(t *testing.T, l *Log) (out []string) {
	t.Helper()
	all, err := l.Calls(time.Time{}, func(Call) bool { return true })
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range all {
		out = append(out, fmt.Sprint(c.ID, " ", c.User, " ", c.Action, " ", strings.Join(c.Subjects, ","), " ", c.Result, " ", c.Message))
	}
	return out
}

// TestLog_SurvivesACrash: calls are in order, and one whose agent crashed has an unknown result.
func TestLog_SurvivesACrash(t *testing.T) {
	dir := t.TempDir()
	l := open(t, dir)
	call := func(user string) Call {
		return Call{User: user, Action: "Unpublish", Subjects: []string{"app/web:1"}, From: "127.0.0.1:1"}
	}
	first := l.Begin(call("alice"))
	second := l.Begin(call("bob"))
	second(Failed, "no such ref")
	first(Done, "")
	l.Begin(call("carol")) // no end: the agent is killed
	f, err := os.OpenFile(filepath.Join(dir, fileName), os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteString(`{"id":4,"user":"da`); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	l = open(t, dir)
	l.Begin(call("erin"))(Done, "")
	want := []string{"1 alice Unpublish app/web:1 done ", "2 bob Unpublish app/web:1 failed no such ref",
		"3 carol Unpublish app/web:1 unknown ", "4 erin Unpublish app/web:1 done "}
	if got := list(t, l); strings.Join(got, "\n") != strings.Join(want, "\n") {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// TestLog_Bounded: old calls are dropped, the newest stay.
func TestLog_Bounded(t *testing.T) {
	dir := t.TempDir()
	l := open(t, dir)
	l.size = maxFileBytes - 100 // as after many calls
	for range 3 {
		l.Begin(Call{User: "alice", Action: "Publish", From: "x", Subjects: make([]string, 1000)})(Failed, strings.Repeat("é", maxLineBytes))
	}
	if _, err := os.Stat(filepath.Join(dir, previousFileName)); err != nil {
		t.Error(err)
	}
	if got := list(t, l); len(got) != 3 || !strings.Contains(got[2], "and 936 more") || len(got[2]) > 2*MaxText {
		t.Errorf("%q", got)
	}
	l.size = maxFileBytes
	l.Begin(Call{User: "bob", Action: "Publish", From: "x"})(Done, "")
	if got := list(t, l); !strings.Contains(got[len(got)-1], "bob") {
		t.Errorf("%q", got)
	}
}
