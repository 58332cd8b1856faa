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

	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/plan"
)

// maxErrorsPerFile is the maximum number of invalid documents that are reported for one file.
const maxErrorsPerFile = 100

// Reader collects the settings from one or more files. The zero value is ready to use. Call Files to list the
// files of a directory, and Add for the content of each. Parse is for a text whose kind is already known.
type Reader struct {
	Settings
	Warnings []plan.Warning
	// BrokenLinks are the symbolic links that Files could not follow. They may stand for directories, whose
	// documents are then missing.
	BrokenLinks []string

	linkedDirs []string          // the real paths of the linked directories that Files has entered
	definedAt  map[string]string // maps the kind and name of each document to its file and line
}

// Add adds the documents in data, the content of the file name. They may be of any kind. It returns the errors
// in the file, each with its line.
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

// Parse adds the documents in text to r.Settings, and their warnings to r.Warnings. They must all be of the
// given kind. An Access document replaces r.Access. r may change even if there is an error.
//
// Parse returns the name of the last document, or "" for the kind Access, which has no name. Unlike Add, it
// does not look for an earlier document with the same name.
func (r *Reader) Parse(kind, file string, text []byte) (name string, err error) {
	switch kind {
	case KindGroup:
		return r.parseGroup(file, text)
	case KindBudget:
		return r.parseBudgets(file, text)
	case KindPolicy:
		return r.parsePolicies(file, text)
	case KindPlan:
		return r.parsePlan(file, text)
	case KindAccess:
		return "", r.parseAccess(file, text)
	}
	return "", nil
}

func (r *Reader) parseGroup(file string, text []byte) (name string, err error) {
	g, err := plan.ParseGroup(file, text)
	r.Groups = append(r.Groups, g)
	r.warnOfSuspectLabels(file, "Group "+g.GetName(), g.GetValues().GetLabels())
	return g.GetName(), err
}

func (r *Reader) parseBudgets(file string, text []byte) (name string, err error) {
	budgets, warnings, err := plan.ParseBudgets(file, text, time.LoadLocation, budget.ParseRate)
	r.Budgets = append(r.Budgets, budgets...)
	for _, b := range budgets {
		r.warnOfSuspectLabels(file, "budget "+b.GetName(), b.GetMatchLabels())
	}
	r.Warnings = append(r.Warnings, warnings...)
	return lastName(budgets), err
}

func (r *Reader) parsePolicies(file string, text []byte) (name string, err error) {
	policies, warnings, err := plan.ParsePolicies(file, text)
	r.Policies = append(r.Policies, policies...)
	r.Warnings = append(r.Warnings, warnings...)
	return lastName(policies), err
}

func (r *Reader) parsePlan(file string, text []byte) (name string, err error) {
	p, err := plan.Parse(file, text, time.LoadLocation)
	if err != nil {
		return "", err
	}
	r.Plans = append(r.Plans, Plan{Name: p.Name, File: file, Text: text})
	for _, w := range p.Waves {
		r.warnOfSuspectLabels(file, "plan "+p.Name+", wave "+w.Name, w.MatchLabels)
	}
	return p.Name, nil
}

func (r *Reader) parseAccess(file string, text []byte) (err error) {
	if r.Access, err = plan.ParseAccess(file, text); err != nil {
		return err
	}
	if access.Open(r.Access) { // it gives nobody a role, and so is open to everybody
		r.Warnings = append(r.Warnings, plan.Warning{
			Text: "the file has no bindings. With it, everybody with a user certificate may operate, " +
				"publish and approve, and only you may administer.",
		})
	}
	return nil
}

// warnOfSuspectLabels adds a warning for each label with a suspect character, such as a comma from a Chinese
// keyboard. YAML treats such a character as a part of the text. So the label is valid, but is probably not
// what its author meant. owner names the document that has the labels.
func (r *Reader) warnOfSuspectLabels(file, owner string, labels map[string]string) {
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		label := []rune(key + "=" + labels[key])
		if i := slices.IndexFunc(label, isSuspectInLabel); i >= 0 {
			r.Warnings = append(r.Warnings, plan.Warning{
				File: file,
				Text: fmt.Sprintf(
					"%s: the label %q has the full-width or invisible character %#U, which counts as a part of it; "+
						"write quotes, commas, colons and spaces in ASCII", owner, string(label), label[i]),
			})
		}
	}
}

// isSuspectInLabel reports whether c is the full-width form of an ASCII character, or any punctuation, space
// or invisible format character outside of ASCII. It is false for all of ASCII.
func isSuspectInLabel(c rune) bool {
	fullWidth := '！' <= c && c <= '～'
	isPunctOrInvisible := c > unicode.MaxASCII && unicode.In(c, unicode.Punct, unicode.White_Space, unicode.Cf)
	return fullWidth || isPunctOrInvisible
}

// lastName returns the name of the last item in list, or "" if list is empty.
func lastName[T interface{ GetName() string }](list []T) (name string) {
	for _, item := range list {
		name = item.GetName()
	}
	return name
}

// addDocument adds one document of a file. It returns an error if the document is invalid, or if an earlier
// document has the same kind and name.
func (r *Reader) addDocument(file string, doc document) error {
	where := fmt.Sprintf("%s:%d", file, doc.line)
	if doc.kind == "Release" {
		return fmt.Errorf("%s: a Release starts a rollout, so it is no setting; keep it elsewhere, and use it with "+
			"fanoutctl release apply -f", where)
	}
	if !slices.Contains(Kinds, doc.kind) {
		return fmt.Errorf("%s: kind %.40q is not one of %s; correct it, or move the file",
			where, doc.kind, strings.Join(Kinds, ", "))
	}

	name, err := r.parseDocument(file, doc)
	if err != nil {
		return err
	}
	if doc.kind == KindPlan {
		// Headquarters stores the text of a plan, so trim the document marker and the empty lines from it.
		added := &r.Plans[len(r.Plans)-1]
		added.Text = doc.body()
	}
	return r.recordDefinition(doc.kind, name, where)
}

// recordDefinition records where a document is defined. It returns an error if an earlier document has the same
// kind and name.
func (r *Reader) recordDefinition(kind, name, where string) error {
	key := strings.TrimSpace(kind + " " + name)
	if first, isDefined := r.definedAt[key]; isDefined {
		if name == "" { // only the kind Access has no name
			return fmt.Errorf("%s: %s is also defined at %s; keep all roles in one document", where, key, first)
		}
		return fmt.Errorf("%s: %s is also defined at %s; give each its own name", where, key, first)
	}
	if r.definedAt == nil {
		r.definedAt = map[string]string{}
	}
	r.definedAt[key] = where
	return nil
}

// parseDocument is like Parse, for one document of a file. The line numbers in its errors and warnings refer
// to the whole file.
func (r *Reader) parseDocument(file string, doc document) (name string, err error) {
	firstNewWarning := len(r.Warnings)
	name, err = r.Parse(doc.kind, file, doc.text)
	if err != nil {
		// Parse the document again at its position in the file, to get the right line numbers. That is only done for
		// errors, because the parser is slow to skip the lines before a document.
		_, errWithFileLines := new(Reader).Parse(doc.kind, file, doc.paddedText())
		return "", cmp.Or(errWithFileLines, err)
	}

	// Make the lines of the new warnings relative to the file.
	for i := firstNewWarning; i < len(r.Warnings); i++ {
		w := &r.Warnings[i]
		switch {
		case w.Line > 0:
			w.Line += doc.linesBefore
		case w.File != "": // the warning names a file but no line, so point to the start of the document
			w.Line = doc.line
		}
	}
	return name, nil
}

// document is one YAML document of a file.
type document struct {
	kind        string
	text        []byte
	linesBefore int // the number of lines in the file before text
	line        int // the line of the document's first key in the file
}

// paddedText returns the text with an empty line in place of each line that precedes it in the file, so that a
// parser reports the file's line numbers.
func (d document) paddedText() []byte {
	return append(bytes.Repeat([]byte("\n"), d.linesBefore), d.text...)
}

var (
	// documentMarker matches the "---" that begins a YAML document.
	documentMarker = regexp.MustCompile(`(?m)^---(\s|$)`)
	// bareMarker matches a first line that has nothing but that marker.
	bareMarker = regexp.MustCompile(`\A---[ \t]*\n`)
)

// body returns the text without its marker and without the empty lines around it. The result ends with a
// newline.
func (d document) body() []byte {
	withoutMarker := bareMarker.ReplaceAll(bytes.Clone(d.text), nil)
	return append(bytes.Trim(withoutMarker, "\n"), '\n')
}

// splitDocuments splits data, the content of the file name, into its YAML documents, and omits the empty ones.
// It returns an error if a document is not valid YAML.
func splitDocuments(name string, data []byte) (docs []document, err error) {
	text, invalid := textfile.Decode(data)
	if invalid != nil {
		return nil, fmt.Errorf("%s:%d: %s", name, invalid.Line, invalid.Text)
	}
	text = bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))

	linesBefore := 0
	for _, part := range splitBeforeMarkers(text) {
		doc := document{text: part, linesBefore: linesBefore}
		linesBefore += bytes.Count(part, []byte("\n"))

		var root yaml.Node
		if err := yaml.Unmarshal(doc.text, &root); err != nil {
			line, what := explainYAMLError(doc.text, err)
			return nil, fmt.Errorf("%s:%d: is not valid YAML: %s", name, doc.linesBefore+max(line, 1), what)
		}
		isEmpty := len(root.Content) == 0 || root.Content[0].ShortTag() == "!!null"
		if isEmpty {
			continue
		}

		top := root.Content[0]
		doc.kind = kindOfDocument(top)
		doc.line = doc.linesBefore + top.Line
		docs = append(docs, doc)
	}
	return docs, nil
}

// splitBeforeMarkers cuts text before each documentMarker. Together, the parts are the whole text.
func splitBeforeMarkers(text []byte) (parts [][]byte) {
	start := 0
	for _, marker := range documentMarker.FindAllIndex(text, -1) {
		end := marker[0]
		parts = append(parts, text[start:end])
		start = end
	}
	return append(parts, text[start:])
}

// explainYAMLError returns the line and the reason why the parser has refused text with err. It prefers a more
// precise explanation than the parser's: missing quotes, or a character that only looks like ASCII.
func explainYAMLError(text []byte, err error) (line int, what string) {
	if invalid := textfile.FindUnquoted(text); invalid != nil {
		return invalid.Line, invalid.Text
	}
	if invalid := textfile.FindLookalike(text); invalid != nil {
		return invalid.Line, invalid.Text
	}
	return textfile.YAMLError(err)
}

// kindOfDocument returns the value of the last key "kind" in the top node of a document, or "" if it has none.
func kindOfDocument(top *yaml.Node) (kind string) {
	if top.Kind != yaml.MappingNode {
		return ""
	}

	// The content of a mapping alternates between keys and values.
	for i := 0; i+1 < len(top.Content); i += 2 {
		if top.Content[i].Value == "kind" {
			kind = top.Content[i+1].Value
		}
	}
	return kind
}
