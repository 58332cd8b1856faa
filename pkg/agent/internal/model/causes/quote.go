package causes

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// maxQuoteBytes limits the length of the part of an error that a summary quotes.
const maxQuoteBytes = 120

// quoteError returns the part of an error that distinguishes it from other errors with the same cause. That is
// the registry's message without its error code, the catalog's reason for a refusal, or the innermost error of
// the chain.
func quoteError(err error) *sentence.Sentence {
	var text string
	if registryErr, ok := errors.AsType[*registry.Error](err); ok {
		text = quotableResponse(registryErr)
	} else if refusal, ok := errors.AsType[*catalog.Refusal](err); ok {
		text = refusal.Message
	} else {
		text = wording.Error(innermostWrapper(err))
	}

	text = phrase.Clip(text, maxQuoteBytes)
	return sentence.Quote(strings.TrimRight(text, "."))
}

// quotableResponse returns the reason in a registry's message, or else the status of its response.
func quotableResponse(e *registry.Error) string {
	statusText := strings.TrimSpace(fmt.Sprintf("status %d %s", e.Status, e.Code))

	// A response without an error code comes from a proxy, and its message is often a whole web page.
	hasResponse := e.Status != 0
	if hasResponse && e.Code == "" {
		return statusText
	}

	var reason string
	if e.Status < http.StatusInternalServerError {
		reason = firstPartAfterCode(e.Code, e.Message) // A refusal begins with its reason.
	} else {
		reason = lastPart(e.Message) // A server error ends with its innermost cause.
	}

	// When Harbor refuses a pull, it appends a long text that only names its setting.
	reason, _, _ = strings.Cut(reason, harborSettingPrefix)
	return cmp.Or(reason, statusText)
}

// firstPartAfterCode splits a registry's message at ": ", and returns the first part that does not just repeat the
// error code.
func firstPartAfterCode(code, message string) string {
	codeAsWords := strings.ReplaceAll(code, "_", " ") // A message repeats NAME_UNKNOWN as "name unknown".
	parts := strings.Split(message, ": ")
	for len(parts) > 1 && strings.EqualFold(codeAsWords, parts[0]) {
		parts = parts[1:]
	}
	return parts[0]
}

// lastPart returns the text after the last ": " in the first line of a registry's message. If the message is a
// chain of wrapped errors, that is the innermost one.
func lastPart(text string) string {
	line := wording.FirstLine(text)
	if i := strings.LastIndex(line, ": "); i >= 0 {
		line = line[i+len(": "):]
	}
	return strings.TrimSpace(line)
}

// innermostWrapper returns the last error in a chain that still wraps another error, or err if it wraps none. The
// very last error is often only a sentinel without details, such as registry.ErrInvalid.
func innermostWrapper(err error) error {
	for {
		inner := unwrapLast(err)
		if inner == nil || unwrapLast(inner) == nil {
			return err
		}
		err = inner
	}
}

// unwrapLast is like errors.Unwrap, but if err wraps several errors, it returns the last of them.
func unwrapLast(err error) error {
	var all []error
	switch e := err.(type) {
	case *transfer.SourcesError:
		all = e.Errs
	case interface{ Unwrap() []error }:
		all = e.Unwrap()
	}

	if len(all) > 0 {
		return all[len(all)-1]
	}
	return errors.Unwrap(err)
}
