package plan

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/files/textfile"
)

// MaxBytes is the largest size of a file.
const MaxBytes = 1 << 20

const (
	// maxReportedErrors is the largest number of errors that are reported for a file.
	maxReportedErrors = 100
	// maxCollectedErrors is the largest number of errors that are collected. The reported errors are the first of
	// these in the order of the file.
	maxCollectedErrors = 1000
)

// APIVersion is the value of apiVersion in every file.
const APIVersion = "fanout/v1"

// source is a file that is being read. It collects the errors, so that they can be reported together.
type source struct {
	name   string
	text   []byte
	errors []fileError
	// lenient means that a pattern is accepted even if no name can match it. ParseInitialAccess sets it, so that
	// an agent still starts with a file that older versions accepted.
	lenient bool
}

// fileError is an error in a file. Its text begins with the name of the file.
type fileError struct {
	line int // It is 0 if the error is not about one line.
	text string
}

// isFull reports whether no more errors are collected, so that it is useless to continue reading.
func (s *source) isFull() bool { return len(s.errors) == maxCollectedErrors }

// noLine and noKey stand for a position in a file that has no certain line, or no certain key.
const (
	noLine = 0
	noKey  = ""
)

// fail adds an error about a key, or about the whole file if key is empty.
func (s *source) fail(line int, key, format string, args ...any) {
	if s.isFull() {
		return
	}

	where := s.name + ": "
	if line > 0 {
		where = fmt.Sprintf("%s:%d: ", s.name, line)
	}
	if key != "" {
		where += key + ": "
	}
	s.errors = append(s.errors, fileError{line, where + fmt.Sprintf(format, args...)})
}

// err joins the errors in the order of the file, and returns nil if there are none.
func (s *source) err() error {
	if len(s.errors) == 0 {
		return nil
	}
	slices.SortStableFunc(s.errors, func(a, b fileError) int {
		return cmp.Or(cmp.Compare(a.line, b.line), strings.Compare(a.text, b.text))
	})

	// A character that only looks like a space, a colon or a quote is hard to see, and may have caused the other
	// errors. So it is reported first.
	var errs []error
	if lookalike := textfile.FindLookalike(s.text); lookalike != nil {
		errs = append(errs, fmt.Errorf("%s:%d: %s", s.name, lookalike.Line, lookalike.Text))
	}
	for i, fileErr := range s.errors {
		if i == maxReportedErrors {
			errs = append(errs, fmt.Errorf("%s: more errors are not shown", s.name))
			break
		}
		errs = append(errs, errors.New(fileErr.text))
	}
	return errors.Join(errs...)
}

// documents decodes a file, and returns its YAML documents that are not empty. If the file can't be decoded,
// it adds an error and returns nil.
//
// YAML aliases need no check here. The methods of value read only as deep as a valid document can be, so an
// alias that refers to itself does no harm. And the limits of lists and keys also limit how far aliases
// expand.
func (s *source) documents(data []byte) []value {
	if len(data) > MaxBytes {
		s.fail(noLine, noKey, "is larger than %d bytes; check that this is the right file", MaxBytes)
		return nil
	}

	text, invalid := textfile.Decode(data)
	if invalid != nil {
		s.fail(invalid.Line, noKey, "%s", invalid.Text)
		return nil
	}
	s.text = text

	var docs []value
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	for {
		var doc yaml.Node
		err := decoder.Decode(&doc)
		if errors.Is(err, io.EOF) {
			return docs
		}
		if err != nil {
			// If a value lacks its quotes, report that instead of the decoder's message.
			line, message := textfile.YAMLError(err)
			if unquoted := textfile.FindUnquoted(text); unquoted != nil {
				line = unquoted.Line
				message = unquoted.Text
			}
			s.fail(line, noKey, "is not valid YAML: %s", message)
			return nil
		}

		if doc.Kind != yaml.DocumentNode || len(doc.Content) == 0 || isNull(doc.Content[0]) {
			continue
		}
		docs = append(docs, newValue(s, noKey, doc.Content[0].Line, doc.Content[0]))
	}
}

// document returns the document of a file that must have exactly one. fixIfEmpty and fixIfSeveral are the
// advice in the errors for a file with no document and with several. ok is false if there is no document to
// read.
func (s *source) document(data []byte, fixIfEmpty, fixIfSeveral string) (doc value, ok bool) {
	docs := s.documents(data)
	switch {
	case len(s.errors) > 0:
		return value{}, false
	case len(docs) == 0:
		s.fail(noLine, noKey, "is empty; %s", fixIfEmpty)
		return value{}, false
	case len(docs) > 1: // the first document is still read, so that its errors are reported too
		s.fail(docs[1].line, noKey, "has more than one document; %s", fixIfSeveral)
	}
	return docs[0], true
}

func isNull(n *yaml.Node) bool { return n.Kind == yaml.ScalarNode && n.ShortTag() == "!!null" }

func isString(n *yaml.Node) bool { return n.Kind == yaml.ScalarNode && n.ShortTag() == "!!str" }

// header checks the keys that all documents have, and returns the document's name and its spec. kind is the
// kind that the caller expects. ok is false if there is no spec to read.
func (v value) header(kind string) (name string, spec value, ok bool) {
	o, ok := v.object("apiVersion", "kind", "metadata", "spec")
	if !ok {
		return "", value{}, false
	}

	if k, found := o.require("kind", "write kind: "+kind); found {
		if got, isText := k.text(); isText && got != kind {
			if advice := adviceForOtherKind(got, kind); advice != "" {
				// The file was given to the wrong command. Reading on would only add misleading errors.
				k.fail("%s", advice)
				return "", value{}, false
			}
			k.fail("%s is not supported; write %s", quote(got), kind)
		}
	}
	if a, found := o.require("apiVersion", "write apiVersion: "+APIVersion); found {
		if got, isText := a.text(); isText && got != APIVersion {
			a.fail("%s is not supported; write %s", quote(got), APIVersion)
		}
	}

	if m, found := o.require("metadata", "write metadata: {name: NAME}"); found {
		name = m.metadataName()
	}

	spec, ok = o.require("spec", "write the settings of the "+strings.ToLower(kind)+" under it")
	return name, spec, ok
}

// metadataName reads the metadata of a document, and returns the document's name. It returns "" if the name
// is missing or invalid.
func (v value) metadataName() string {
	o, ok := v.object("name")
	if !ok {
		return ""
	}
	n, ok := o.require("name", "write one")
	if !ok {
		return ""
	}
	return n.name()
}

// adviceForOtherKind returns the text of the error for a document of the kind got, which was given to a
// command that expects the kind want. It returns "" if it has no advice for these two kinds.
func adviceForOtherKind(got, want string) string {
	isPlanOrPolicy := got == "Plan" || got == "Policy"
	switch {
	// These cases name the command that takes the document.
	case got == "Release":
		return "is Release, but this command expects another kind; use it with fanoutctl release apply -f"
	case got == "Access" || got == "Budget" || got == "Group":
		return fmt.Sprintf("is %s, but this command expects another kind; use it with fanoutctl apply -f", got)
	case got == "Plan" && want == "Policy":
		return "is Plan, but this command expects policies; use a plan with fanoutctl promote --plan"
	case got == "Policy" && want == "Plan":
		return "is Policy, but this command expects a plan; use policies with fanoutctl apply -f"

	// These cases name the kind that the command takes.
	case isPlanOrPolicy && want == "Budget":
		return fmt.Sprintf("is %s, but this command expects budgets; write kind: Budget", got)
	case isPlanOrPolicy && want == "Release":
		return fmt.Sprintf("is %s, but this command expects a release; write kind: Release", got)
	case isPlanOrPolicy && want == "Access":
		return fmt.Sprintf("is %s, but this command expects who may do what; write kind: Access", got)
	}
	return ""
}
