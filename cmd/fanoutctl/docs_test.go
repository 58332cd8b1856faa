package main

import (
	"flag"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/internal/flaghelp"
	"github.com/fanout-io/fanout/internal/testing/manual"
)

var update = flag.Bool("update", false, "write the help to docs/reference/commands.md")

// TestDocs_Reference: the reference of commands has the current help.
func TestDocs_Reference(t *testing.T) {
	root := newApp(nil, nil, nil, func(string) string { return "" }).rootCommand()
	flaghelp.Shorten(root)
	manual.CheckCommands(t, root, *update)
}

// words splits a command as a shell does, as far as the documents need it: quotes, a comment, a pipe.
var word = regexp.MustCompile(`"[^"]*"|'[^']*'|\S+`)

func words(line string) (out []string) {
	for _, w := range word.FindAllString(line, -1) {
		if w == "|" || w == ">" || w == "&&" || w == "||" || strings.HasPrefix(w, "#") {
			break
		}
		out = append(out, strings.Trim(w, `"'`))
	}
	return out
}

// parses says what is wrong with a command's arguments, without running it.
func parses(args []string) error {
	a := newApp(strings.NewReader(""), io.Discard, io.Discard, func(string) string { return "" })
	root := a.rootCommand()
	cmd, rest, err := root.Find(args)
	if err != nil {
		return err
	}
	if err := cmd.ParseFlags(rest); err != nil {
		return err
	}
	if err := cmd.ValidateRequiredFlags(); err != nil {
		return err
	}
	if cmd.Args == nil {
		return cobra.ArbitraryArgs(cmd, cmd.Flags().Args())
	}
	return cmd.Args(cmd, cmd.Flags().Args())
}

// prompt matches "$ ", or a prompt that names a machine, such as "hq-a# ".
var prompt = regexp.MustCompile(`^(\$|[a-z-]+[#$]) `)

// shown gives the commands in the code blocks of a document, by the heading above them.
func shown(t *testing.T, file string) map[string][]string {
	t.Helper()
	doc, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	out := map[string][]string{}
	heading := ""
	for _, part := range manual.Parts(strings.ReplaceAll(string(doc), "\\\n", "")) {
		switch {
		case !part.Code && strings.HasPrefix(part.Text, "#"):
			heading = strings.Trim(part.Text, "# \n")
		case part.Code && part.Language != "text": // a text, such as the help, may have a sentence that starts with the name
			for line := range strings.Lines(part.Text) {
				c, ok := strings.CutPrefix(prompt.ReplaceAllString(strings.TrimSpace(line), ""), "fanoutctl ")
				if ok && !strings.HasPrefix(c, "join …") { // the reader copies that line from another command
					out[heading] = append(out[heading], c)
				}
			}
		}
	}
	return out
}

// TestDocs_CommandsParse: what the documents show can be typed: commands, flags and the number of arguments are as they say.
func TestDocs_CommandsParse(t *testing.T) {
	files, err := filepath.Glob(filepath.Join("..", "..", "docs", "*.md"))
	if err != nil {
		t.Fatal(err)
	}
	inFolders, err := filepath.Glob(filepath.Join("..", "..", "docs", "*", "*.md"))
	if err != nil {
		t.Fatal(err)
	}
	n := 0
	for _, file := range slices.Concat(files, inFolders, []string{filepath.Join("..", "..", "README.md")}) {
		for heading, commands := range shown(t, file) {
			for _, c := range commands {
				n++
				if err := parses(words(c)); err != nil {
					t.Errorf("%s, %s: fanoutctl %s: %v", filepath.Base(file), heading, c, err)
				}
			}
		}
	}
	if n == 0 {
		t.Error("no command was found")
	}
	for _, wrong := range []string{"wher a:1", "where a:1 --wach", "where", "why a:1", "freeze hq --reason x", "top x y z"} {
		if parses(words(wrong)) == nil {
			t.Errorf("%q is taken for a command", wrong)
		}
	}
}

// TestDocs_Steering: the commands that steer a rollout can be typed as docs/release/rollouts.md has them.
func TestDocs_Steering(t *testing.T) {
	n := 0
	for _, row := range rows(section(t, "release/rollouts.md", "Steer a rollout")) {
		for _, c := range regexp.MustCompile("`([^`]+ REF[^`]*)`").FindAllStringSubmatch(row[0], -1) {
			n++
			if err := parses(words("rollout " + strings.TrimPrefix(c[1], "rollout "))); err != nil {
				t.Errorf("%s: %v", c[1], err)
			}
		}
	}
	if n == 0 {
		t.Error("no command was found")
	}
}

// section returns the part of a document below a heading.
func section(t *testing.T, file, heading string) string {
	t.Helper()
	doc, err := os.ReadFile(filepath.Join("..", "..", "docs", file))
	if err != nil {
		t.Fatal(err)
	}
	_, rest, found := strings.Cut(string(doc), "\n## "+heading+"\n")
	if !found {
		t.Fatalf("docs/%s has no section %q", file, heading)
	}
	text, _, _ := strings.Cut(rest, "\n## ")
	return text
}

// rows returns the cells of the tables in a text, without their headings.
func rows(text string) (out [][]string) {
	heading := true
	for line := range strings.Lines(text) {
		line, ok := strings.CutPrefix(strings.TrimSpace(line), "| ")
		switch {
		case strings.HasPrefix(strings.TrimSpace(line), "|--"):
			heading = false
		case !ok:
			heading = true
		case !heading:
			out = append(out, strings.Split(strings.TrimSuffix(line, " |"), " | "))
		}
	}
	return out
}

// TestDocs_Questions: each everyday question of an operator has a command, which can be typed as it stands there.
func TestDocs_Questions(t *testing.T) {
	questions := rows(section(t, "fix/troubleshooting.md", "Everyday questions"))
	if len(questions) == 0 {
		t.Error("no question was found")
	}
	command := regexp.MustCompile("`fanoutctl ([^`]+)`")
	for _, row := range questions {
		commands := command.FindAllStringSubmatch(row[1], -1)
		if len(commands) == 0 {
			t.Errorf("%s has no command", row[0])
		}
		for _, c := range commands {
			if err := parses(words(strings.ReplaceAll(c[1], "REF", "team/app:1"))); err != nil {
				t.Errorf("%s: fanoutctl %s: %v", row[0], c[1], err)
			}
		}
	}
}

// TestDocs_Causes: the table of symptoms has each cause that "why", logs and metrics name, and no other word. A test of the agent compares translations.js with them.
func TestDocs_Causes(t *testing.T) {
	var known, listed []string
	for file, prefix := range map[string]string{"translations.js": `cause\.`, "problems.js": ""} {
		page, err := os.ReadFile(filepath.Join("..", "..", "pkg", "web", "assets", file))
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(`(?m)^  "`+prefix+`([a-z-]+)": `).FindAllStringSubmatch(string(page), -1) {
			if !slices.Contains(known, m[1]) {
				known = append(known, m[1])
			}
		}
	}
	word := regexp.MustCompile("`([a-z]+(?:-[a-z]+)*)`")
	for _, row := range rows(section(t, "reference/causes.md", "Symptoms and causes")) {
		if len(row) != 3 || row[2] == "" {
			t.Errorf("a row without a symptom, a cause and what to do: %q", row)
			continue
		}
		for _, m := range word.FindAllStringSubmatch(row[1], -1) {
			listed = append(listed, m[1])
		}
	}
	slices.Sort(known)
	slices.Sort(listed)
	if len(known) == 0 || !slices.Equal(known, listed) {
		t.Errorf("causes that the agent has\n%q\ncauses in docs/reference/causes.md\n%q", known, listed)
	}
}
