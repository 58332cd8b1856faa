package view

import (
	"strings"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

// maxTodos is the largest number of listed actions.
const maxTodos = 5

// maxAbout is the largest number of sites that are named for each.
const maxAbout = 6

// todos are actions for the operator, each once, with the sites that they are for.
type todos struct {
	order []string
	of    map[string][]string
}

func (t *todos) add(about, fix string) {
	if fix == "" {
		return
	}
	if t.of == nil {
		t.of = map[string][]string{}
	}
	if t.of[fix] == nil {
		t.order = append(t.order, fix)
	}
	t.of[fix] = append(t.of[fix], Clean(about))
}

// text lists at most some of the actions; 0 means all.
func (t *todos) text(s Style, limit int) string {
	if len(t.order) == 0 {
		return ""
	}
	text := "\n" + s.paint(bold, "What to do") + "\n"
	for i, fix := range t.order {
		if limit > 0 && i == limit {
			return text + Plural(len(t.order)-limit, "more action") + "; to see them, run: fanoutctl describe SITE\n"
		}
		about := strings.Join(t.of[fix], "; ")
		if of := t.of[fix]; limit > 0 { // then these are sites
			about = phrase.List(of, maxAbout)
		}
		text += about + ": " + Clean(fix) + "\n"
	}
	return text
}
