package view

import (
	"strings"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

// maxTodos is the maximum number of fixes that `tree` and `where` list.
const maxTodos = 5

// maxTodoSites is the number of names to which the list of sites for one fix is shortened.
const maxTodoSites = 6

// todos collects the section "What to do" of a text. It lists each fix once, with the subjects that need it,
// which are usually sites. The zero value is an empty list.
type todos struct {
	// fixes has each fix once, in the order in which they were added.
	fixes         []string
	subjectsByFix map[string][]string
}

// add records that subject needs a fix. It ignores an empty fix.
func (t *todos) add(subject, fix string) {
	if fix == "" {
		return
	}

	if t.subjectsByFix == nil {
		t.subjectsByFix = map[string][]string{}
	}
	if t.subjectsByFix[fix] == nil {
		t.fixes = append(t.fixes, fix)
	}
	t.subjectsByFix[fix] = append(t.subjectsByFix[fix], Clean(subject))
}

// text returns the section, or "" if there is nothing to do. It lists at most limit fixes. A limit of 0 lists
// all fixes and all their subjects.
func (t *todos) text(s Style, limit int) string {
	if len(t.fixes) == 0 {
		return ""
	}

	text := "\n" + s.paint(bold, "What to do") + "\n"
	for i, fix := range t.fixes {
		if limit > 0 && i == limit {
			return text + Plural(len(t.fixes)-limit, "more action") + "; to see them, run: fanoutctl describe SITE\n"
		}

		subjects := t.subjectsByFix[fix]
		about := strings.Join(subjects, "; ")
		if limit > 0 {
			// The callers that set a limit add sites as subjects, and there can be many of them.
			about = phrase.List(subjects, maxTodoSites)
		}
		text += about + ": " + Clean(fix) + "\n"
	}
	return text
}
