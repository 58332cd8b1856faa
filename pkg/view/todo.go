package view

import (
	"strings"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

// maxTodos is the largest number of listed actions.
const maxTodos = 5

// maxTodoSites is the largest number of sites that are named for each.
const maxTodoSites = 6

// todos are actions for the operator, each once, with the sites that they are for.
type todos struct {
	fixes         []string
	subjectsByFix map[string][]string
}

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

// text lists at most some of the actions; 0 means all.
func (t *todos) text(s Style, limit int) string {
	if len(t.fixes) == 0 {
		return ""
	}
	text := "\n" + s.paint(bold, "What to do") + "\n"
	for i, fix := range t.fixes {
		if limit > 0 && i == limit {
			return text + Plural(len(t.fixes)-limit, "more action") + "; to see them, run: fanoutctl describe SITE\n"
		}
		about := strings.Join(t.subjectsByFix[fix], "; ")
		if of := t.subjectsByFix[fix]; limit > 0 { // then these are sites
			about = phrase.List(of, maxTodoSites)
		}
		text += about + ": " + Clean(fix) + "\n"
	}
	return text
}
