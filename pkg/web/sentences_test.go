package web_test

import (
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// spoken are the sources of texts that reach the page without an ID. The summaries of causes have one, but also become
// events and reasons of rollouts, which don't.
var spoken = []string{
	"agent/internal/observe/overview/purge.go",
	"catalog/rollout_advance.go", "catalog/rollout_fail.go",
	"catalog/rollout_gate.go", "catalog/rollout_observe.go", "catalog/rollout_start.go", "catalog/rollout_steer.go",
	"catalog/rollout_back.go", "catalog/rollout_join.go", "catalog/rollout_cover.go", "catalog/rollout_settle.go",
	"catalog/rollout_explain.go", "catalog/rules_level0.go",
	"reconcile/merge.go", "tree/group_health.go", "agent/internal/observe/overview/unpublished.go",
	"agent/internal/observe/overview/where.go", "agent/internal/api/admin/why.go", "view/unread.go",
	"agent/internal/rollout/freeze_events.go", "agent/internal/rollout/freeze_exceptions.go", "agent/internal/rollout/missed_release.go",
	"agent/internal/rollout/observe.go", "agent/internal/rollout/observe_ref.go", "agent/internal/rollout/shadow.go",
	"agent/internal/model/causes/releases.go",
}

// failing are the sources of errors that reach the page: those of connections, of the checks of a rollout, of a group
// without a root, and of requests that the page sends.
var failing = []string{
	"../internal/text/wording/wording.go", "agent/internal/rollout/baseline.go", "agent/internal/rollout/check.go", "agent/internal/rollout/measure.go",
	"catalog/rollout_back.go", "catalog/rollout_steer.go", "access/access.go", "access/people.go",
	"agent/internal/rpc/route/leader.go", "agent/internal/observe/overview/names.go", "tree/authorize.go", "tree/join.go",
	"tree/parent_link.go", "web/readers.go", "web/changes.go",
}

// refusing are the sources of reasons why a group does not let in a member or a child.
var refusing = []string{
	"tree/attach_client.go", "tree/attach_search.go", "tree/attach_server.go",
	"tree/demand.go", "tree/follow.go", "tree/feature_level.go", "tree/membership.go",
	"tree/newcomer.go", "tree/raft_dial.go", "tree/raft_listener.go", "tree/stream.go",
}

// events and refusals are functions that get a sentence, with the number of that argument.
var events, refusals = map[string]int{"Normal": 2, "Warning": 2}, map[string]int{"refused": 0}

// unspoken are functions whose texts don't reach the page. Errors is those that only do in failing.
var unspoken, errorsOnly = []string{"Debug", "Info", "Warn", "Log", "Help", "wrap"}, []string{"refuse", "Errorf", "Error", "New"}

// parts are formats whose parts are sentences themselves, and words that are a part of one.
var parts = []string{"%s by %s: %s", "%s: %s", "%s; %s", "%s UTC", "more unpublished push", "more unpublished pushes", "new referrer",
	"rolled back", "%s, but %s", "%s, and %s", "at %s", "by %s", "in %s", "since %s", "since %s (%s)", "until %s", "%s, again in %s", "%s, and again now",
	"rollout %s by %s", "except for images that were rolled back", "asked at %s; %s %s", "why %s",
	"no %s %s is known here", "or use another of its sites: %s", "%s is not allowed to %s %s: this needs the role %s; 'fanoutctl access list' shows who has it",
	"rolling back", "rollout %s had repeated it", "for %s", "past %s", "%s: resume to go on without it, or roll back",
	"in group %s", "for repository %s", "for all repositories", "%s%s is at revision %s", "status %s %s",
	"the answer has warnings or is partial: a store may be down%s",
	"%s", "(if %s is the host of a registry, leave it out: %s:%s)", "the query returned no value%s", "the query returned no value for the baseline%s", "if that means 0, end it with: or vector(0)", "remote error", "the root changed", "the parent is behind this group", "the server's certificate is not trusted", "the server rejected the TLS handshake",
	"%s has epoch %s, this group has epoch %s up to revision %s, which it does not continue",
	"an operator must accept it: fanoutctl --server %s epoch accept",
	"%s has other changes in epoch %s than this group, which is at revision %s, as after a disk was restored from a copy",
	"stop all agents of %s, move 'raft' and 'store' out of each dataDir, and start them: they receive the catalog again",
	// The reason of a group can't carry an ID yet, so the page quotes these in English.
	"%s has the catalog of a headquarters that was replaced", "let it connect to the new one, or stop it",
	"a proxy on the way probably terminates TLS"}

// TestSentences: the page has a Chinese text for each sentence that agents write.
func TestSentences(t *testing.T) {
	known := map[string]bool{}
	for _, name := range []string{"sentences", "translations", "failures"} {
		for _, m := range stored(t, "assets/"+name+".js", `(?m)^  (?:"[a-z-]+": )?(\[".*", ".*"\]),$`) {
			var pair [2]string
			if err := json.Unmarshal([]byte(m[1]), &pair); err != nil {
				t.Fatalf("%s: %v", m[1], err)
			}
			if name == "translations" { // the English comes second there
				pair[0], pair[1] = pair[1], pair[0]
			}
			if known[pair[0]] {
				t.Errorf("%s.js has %q, which is there already", name, pair[0])
			}
			known[pair[0]], known[strings.Trim(pair[0], ",")] = true, true
			for i := range strings.Count(pair[0], "%s") {
				if !strings.Contains(pair[1], "{"+strconv.Itoa(i)+"}") {
					t.Errorf("the Chinese text of %q leaves out part %d", pair[0], i)
				}
			}
		}
	}
	found := map[string]string{}
	for _, file := range spoken {
		sentences(t, filepath.Join("..", file), slices.Concat(unspoken, errorsOnly), nil, found)
	}
	for _, file := range failing {
		sentences(t, filepath.Join("..", file), unspoken, nil, found)
	}
	for _, file := range refusing {
		sentences(t, filepath.Join("..", file), unspoken, refusals, found)
	}
	err := filepath.WalkDir("../agent", func(file string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(file, ".go") && !strings.HasSuffix(file, "_test.go") {
			sentences(t, file, slices.Concat(unspoken, errorsOnly), events, found)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if len(found) < 100 {
		t.Errorf("only %d sentences are found", len(found))
	}
	withID := map[string]string{} // errors of package access, and stored reasons
	sentences(t, "../../internal/text/reasons/running.go", nil, map[string]int{"New": 1}, withID)
	sentences(t, "../agent/internal/rpc/guard/denied.go", nil, map[string]int{"New": 1}, withID)
	for _, text := range slices.Sorted(maps.Keys(found)) {
		if withID[text] == "" && !translated(known, text) {
			t.Errorf("%q of %s has no Chinese text: give it an ID, as CONTRIBUTING.md describes", text, found[text])
		}
	}
}

// translated reports whether a sentence is known, or one that begins or ends with it: an answer is put together from
// several parts, of which the last may be a time or details in brackets.
func translated(known map[string]bool, text string) bool {
	ends := []string{text, strings.TrimPrefix(text, "%s "), strings.TrimPrefix(text, "%s: "), strings.TrimPrefix(text, "%s, "),
		strings.Trim(text, "()"), details.ReplaceAllString(text, "$1")}
	for _, word := range []string{"since", "at"} {
		ends = append(ends, when.ReplaceAllString(text, "$1 "+word+" %s"))
	}
	if slices.Contains(parts, text) || slices.ContainsFunc(ends, func(end string) bool { return known[end] || known["%s "+end] || known["%s, "+end] }) {
		return true
	}
	if first, rest, ok := strings.Cut(text, ": "); ok && known[first+": %s"] {
		return translated(known, rest)
	}
	first, rest, ok := strings.Cut(text, "; ")
	return ok && translated(known, first) && translated(known, rest)
}

var (
	verbs = regexp.MustCompile(`%(\[\d\])?[.\d]*[a-z]|\{[a-zA-Z]+\}`)
	// optional are placeholders for details in brackets, which are translated apart.
	optional = regexp.MustCompile(`\{(figures|said|source)\}`)

	details = regexp.MustCompile(`([a-z])(%s)+$`)

	when  = regexp.MustCompile(`([a-z])%s`) // such as " since noon"
	prose = regexp.MustCompile(`[a-z]{2,}[,;:]? [a-z%']|%s[,;:]? [a-z]{2,}`)
)

// sentences adds the formats of the sentences in a file, without those that some functions get; with only, those that only
// these functions get.
func sentences(t *testing.T, file string, without []string, only map[string]int, found map[string]string) {
	t.Helper()
	f, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	var add func(ast.Node) bool
	add = func(n ast.Node) bool {
		if call, ok := n.(*ast.CallExpr); ok && slices.Contains(without, called(call)) {
			return false
		}
		e, ok := n.(ast.Expr)
		if !ok {
			return true
		}
		text, ok := format(e)
		if !ok {
			return true
		}
		text = verbs.ReplaceAllString(optional.ReplaceAllString(text, ""), "%s")
		for text := range strings.SplitSeq(text, ". ") {
			if text = strings.Trim(text, ",;:. "); prose.MatchString(text) {
				found[text] = file
			}
		}
		for _, inner := range operands(e) {
			ast.Inspect(inner, add)
		}
		return false
	}
	ast.Inspect(f, func(n ast.Node) bool {
		if only == nil {
			return add(n)
		}
		if call, ok := n.(*ast.CallExpr); ok {
			if i, ok := only[called(call)]; ok && len(call.Args) > i {
				ast.Inspect(call.Args[i], add)
			}
		}
		return true
	})
}

// called returns the name of the function of a call.
func called(call *ast.CallExpr) string {
	switch f := call.Fun.(type) {
	case *ast.Ident:
		return f.Name
	case *ast.SelectorExpr:
		return f.Sel.Name
	}
	return ""
}

// format returns the text of an expression, with %s for what is known only later. ok is false if it has no text.
func format(e ast.Expr) (text string, ok bool) {
	switch e := e.(type) {
	case *ast.BasicLit:
		text, err := strconv.Unquote(e.Value)
		return text, err == nil && e.Kind == token.STRING
	case *ast.ParenExpr:
		return format(e.X)
	case *ast.CallExpr:
		if called(e) == "Sprintf" {
			return format(e.Args[0])
		}
	case *ast.BinaryExpr:
		if e.Op == token.ADD {
			x, isX := format(e.X)
			y, isY := format(e.Y)
			return x + y, isX || isY
		}
	}
	return "%s", false
}

// operands returns the parts of an expression that format leaves open.
func operands(e ast.Expr) []ast.Expr {
	switch e := e.(type) {
	case *ast.CallExpr:
		if called(e) == "Sprintf" {
			return e.Args[1:]
		}
	case *ast.ParenExpr:
		return operands(e.X)
	case *ast.BinaryExpr:
		return append(operands(e.X), operands(e.Y)...)
	case *ast.BasicLit:
		return nil
	}
	return []ast.Expr{e}
}
