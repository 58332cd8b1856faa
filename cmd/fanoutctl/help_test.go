package main

import (
	"strings"
	"testing"
	"unicode/utf8"
)

func TestRootHelp(t *testing.T) {
	r := runCtl(t, "--help")
	t.Log(r.out)
	if !strings.HasPrefix(r.out, "Usage: fanoutctl COMMAND [flags]\n\nDaily Commands:\n  status ") {
		t.Error("it does not begin with the daily commands")
	}
	for line := range strings.Lines(r.out) {
		if utf8.RuneCountInString(line) > helpWidth+1 {
			t.Errorf("too wide: %s", line)
		}
	}
	for _, cmd := range newApp(nil, nil, nil, func(string) string { return "" }).rootCommand().Commands() {
		if cmd.IsAvailableCommand() && !strings.Contains(r.out, " "+cmd.Name()) {
			t.Errorf("%s is not listed", cmd.Name())
		}
	}
}

func TestHabits(t *testing.T) {
	for habit, command := range commandSuggestions {
		r := runCtl(t, append(strings.Fields(habit), "x", "--yes")...)
		if r.code != exitUsage || !strings.Contains(r.err, `did you mean "fanoutctl `+command+`"?`) {
			t.Errorf("%s: %+v", habit, r)
		}
		if r := runCtl(t, append(strings.Fields(command), "--help")...); !strings.Contains(r.out, "Usage:\n  fanoutctl "+command) {
			t.Errorf("%s is no command: %+v", command, r)
		}
	}
	for _, works := range []string{"rollout status x", "rollout undo x", "rollout history", "config list", "conflicts list", "get", "apply -f x"} {
		if err := parses(words(works)); err != nil {
			t.Errorf("%s: %v", works, err)
		}
	}
	server := onSocket(t, &fake{tree: treeOnce(), links: someLinks})
	for command, want := range map[string]string{"tree": "VERSION", "links": "BUDGET"} {
		if r := runCtl(t, "--server", server, command, "-o", "wide"); r.code != 0 || !strings.Contains(r.out, want) {
			t.Errorf("%s: %+v", command, r)
		}
	}
}

// TestHabits_Suggestions: a suggestion never does the opposite, and never acts on another kind of thing.
func TestHabits_Suggestions(t *testing.T) {
	for typed, want := range map[string]string{
		"unfreeze hq/gd":       "thaw",
		"delete plan canary":   "plan delete",
		"delete policy shop":   "policy delete",
		"list tokens":          "token list",
		"create token":         "token create",
		"delete shop/web:1.0":  "unpublish",
		"rollback rollout abc": "rollout rollback",
	} {
		r := runCtl(t, strings.Fields(typed)...)
		if r.code != exitUsage || !strings.Contains(r.err, `did you mean "fanoutctl `+want+`"?`) {
			t.Errorf("%s: got %+v, want the suggestion %s", typed, r, want)
		}
	}
}
