package settings

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"go.yaml.in/yaml/v3"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/plan"
)

// maxErrorsPerFile bounds the documents of a file whose errors are reported.
const maxErrorsPerFile = 100

// Reader collects the settings of some files.
type Reader struct {
	Settings
	Warnings []plan.Warning
	// BrokenLinks may stand for directories whose documents are missing.
	BrokenLinks []string

	linkedDirs []string          // the real paths of the linked directories that Files has followed
	definedAt  map[string]string // where each kind and name was found
}

// Add reads a file with documents of any kinds. It returns the errors in it, each with its line.
func (r *Reader) Add(name string, data []byte) error {
	docs, err := splitDocuments(name, data)
	if err != nil {
		return err
	}
	var errs []error
	for _, doc := range docs {
		if len(errs) == maxErrorsPerFile {
			return errors.Join(append(errs, fmt.Errorf("%s: the other documents were not checked", name))...)
		}
		if err := r.addDocument(name, doc); err != nil {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// Parse adds the documents of a file that has only one kind. It returns the name of the last, which Access has none of.
func (r *Reader) Parse(kind, file string, text []byte) (name string, err error) {
	var warnings []plan.Warning
	switch kind {
	case KindGroup:
		g, err := plan.ParseGroup(file, text)
		r.Groups = append(r.Groups, g)
		r.checkLabels(file, "Group "+g.GetName(), g.GetValues().GetLabels())
		return g.GetName(), err
	case KindBudget:
		var list []*catalogv1.Budget
		list, warnings, err = plan.ParseBudgets(file, text, time.LoadLocation, budget.ParseRate)
		r.Budgets, name = append(r.Budgets, list...), lastName(list)
		for _, b := range list {
			r.checkLabels(file, "budget "+b.GetName(), b.GetMatchLabels())
		}
	case KindPolicy:
		var list []*catalogv1.Policy
		list, warnings, err = plan.ParsePolicies(file, text)
		r.Policies, name = append(r.Policies, list...), lastName(list)
	case KindPlan:
		p, err := plan.Parse(file, text, time.LoadLocation)
		if err != nil {
			return "", err
		}
		r.Plans = append(r.Plans, Plan{Name: p.Name, File: file, Text: text})
		name = p.Name
		for _, w := range p.Waves {
			r.checkLabels(file, "plan "+p.Name+", wave "+w.Name, w.MatchLabels)
		}
	case KindAccess:
		if r.Access, err = plan.ParseAccess(file, text); err == nil && access.Open(r.Access) {
			warnings = []plan.Warning{{Text: "the file has no bindings. With it, everybody with a user certificate may operate, " +
				"publish and approve, and only you may administer."}}
		}
	}
	r.Warnings = append(r.Warnings, warnings...)
	return name, err
}

// checkLabels warns of labels with the punctuation of a Chinese keyboard. YAML reads it as a part of the text, so such a
// label is valid, but differs from the one that its author meant.
func (r *Reader) checkLabels(file, owner string, labels map[string]string) {
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		label := []rune(key + "=" + labels[key])
		if i := slices.IndexFunc(label, looksLikeASCII); i >= 0 {
			r.Warnings = append(r.Warnings, plan.Warning{
				File: file,
				Text: fmt.Sprintf(
					"%s: the label %q has the full-width or invisible character %#U, which counts as a part of it; "+
						"write quotes, commas, colons and spaces in ASCII", owner, string(label), label[i]),
			})
		}
	}
}

// looksLikeASCII reports whether a character is easily taken for one of ASCII, or for none.
func looksLikeASCII(c rune) bool {
	fullWidth := '！' <= c && c <= '～'
	return fullWidth || c > unicode.MaxASCII && unicode.In(c, unicode.Punct, unicode.White_Space, unicode.Cf)
}

func lastName[T interface{ GetName() string }](list []T) (name string) {
	for _, item := range list {
		name = item.GetName()
	}
	return name
}

func (r *Reader) addDocument(file string, doc document) error {
	where := fmt.Sprintf("%s:%d", file, doc.line)
	if doc.kind == "Release" {
		return fmt.Errorf("%s: a Release starts a rollout, so it is no setting; keep it elsewhere, and use it with "+
			"fanoutctl release apply -f", where)
	} else if !slices.Contains(Kinds, doc.kind) {
		return fmt.Errorf("%s: kind %.40q is not one of %s; correct it, or move the file", where, doc.kind, strings.Join(Kinds, ", "))
	}
	name, err := r.parseDocument(file, doc)
	if err != nil {
		return err
	}
	if doc.kind == KindPlan { // headquarters stores its text
		r.Plans[len(r.Plans)-1].Text = doc.body()
	}
	key := strings.TrimSpace(doc.kind + " " + name)
	if first, twice := r.definedAt[key]; twice && name == "" {
		return fmt.Errorf("%s: %s is also defined at %s; keep all roles in one document", where, key, first)
	} else if twice {
		return fmt.Errorf("%s: %s is also defined at %s; give each its own name", where, key, first)
	}
	if r.definedAt == nil {
		r.definedAt = map[string]string{}
	}
	r.definedAt[key] = where
	return nil
}

// parseDocument is Parse for one document of a file. The parser takes long to skip the lines before a document, so it
// gets them only to number the lines of errors.
func (r *Reader) parseDocument(file string, doc document) (name string, err error) {
	firstNewWarning := len(r.Warnings)
	if name, err = r.Parse(doc.kind, file, doc.text); err != nil {
		_, errWithFileLines := new(Reader).Parse(doc.kind, file, doc.paddedText())
		return "", cmp.Or(errWithFileLines, err)
	}
	for i := firstNewWarning; i < len(r.Warnings); i++ {
		if w := &r.Warnings[i]; w.Line > 0 {
			w.Line += doc.linesBefore
		} else if w.File != "" {
			w.Line = doc.line
		}
	}
	return name, nil
}

// document is one YAML document of a file.
type document struct {
	kind        string
	text        []byte
	linesBefore int // lines of the file
	line        int // of its first key
}

// paddedText returns the text at its lines in the file, for messages.
func (d document) paddedText() []byte {
	return append(bytes.Repeat([]byte("\n"), d.linesBefore), d.text...)
}

var (
	documentMarker = regexp.MustCompile(`(?m)^---(\s|$)`)
	bareMarker     = regexp.MustCompile(`\A---[ \t]*\n`)
)

// body returns the text without its marker and the empty lines around it.
func (d document) body() []byte {
	return append(bytes.Trim(bareMarker.ReplaceAll(bytes.Clone(d.text), nil), "\n"), '\n')
}

// splitDocuments returns the documents of a file that are not empty.
func splitDocuments(name string, data []byte) (docs []document, err error) {
	text, invalid := textfile.Decode(data)
	if invalid != nil {
		return nil, fmt.Errorf("%s:%d: %s", name, invalid.Line, invalid.Text)
	}
	text = bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))
	start, linesBefore := 0, 0
	for _, next := range append(documentMarker.FindAllIndex(text, -1), []int{len(text)}) {
		doc := document{text: text[start:next[0]], linesBefore: linesBefore}
		start = next[0]
		linesBefore += bytes.Count(doc.text, []byte("\n"))
		var root yaml.Node
		if err := yaml.Unmarshal(doc.text, &root); err != nil {
			line, what := textfile.YAMLError(err)
			if invalid := textfile.Unquoted(doc.text); invalid != nil {
				line = invalid.Line
				what = invalid.Text
			} else if invalid := textfile.Suspect(doc.text); invalid != nil {
				line = invalid.Line
				what = invalid.Text
			}
			return nil, fmt.Errorf("%s:%d: is not valid YAML: %s", name, doc.linesBefore+max(line, 1), what)
		}
		if len(root.Content) == 0 || root.Content[0].ShortTag() == "!!null" {
			continue
		}
		top := root.Content[0]
		for i := 0; i+1 < len(top.Content) && top.Kind == yaml.MappingNode; i += 2 {
			if top.Content[i].Value == "kind" {
				doc.kind = top.Content[i+1].Value
			}
		}
		doc.line = doc.linesBefore + top.Line
		docs = append(docs, doc)
	}
	return docs, nil
}
