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

// text returns the section, or "" if there is nothing to do. A positive limit selects the short form, which has
// at most that many fixes. A limit of 0 selects the complete form.
func (t *todos) text(s Style, limit int) string {
	if len(t.fixes) == 0 {
		return ""
	}

	heading := "\n" + s.paint(bold, "What to do") + "\n"
	if limit > 0 {
		return heading + t.shortText(limit)
	}
	return heading + t.completeText()
}

// shortText lists the first limit fixes, and counts the others. It is meant for subjects that are sites. A fix
// can have many of them, so their list is shortened, too.
func (t *todos) shortText(limit int) string {
	text := ""
	for _, fix := range t.fixes[:min(len(t.fixes), limit)] {
		text += phrase.List(t.subjectsByFix[fix], maxTodoSites) + ": " + Clean(fix) + "\n"
	}
	if omitted := len(t.fixes) - limit; omitted > 0 {
		text += Plural(omitted, "more action") + "; to see them, run: fanoutctl describe SITE\n"
	}
	return text
}

// completeText lists all fixes with all their subjects.
func (t *todos) completeText() string {
	text := ""
	for _, fix := range t.fixes {
		text += strings.Join(t.subjectsByFix[fix], "; ") + ": " + Clean(fix) + "\n"
	}
	return text
}
