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
	var (
		registryErr *registry.Error
		refusal     *catalog.Refusal
		text        string
	)
	switch {
	case errors.As(err, &registryErr):
		text = registryErr.Message
		if registryErr.Code == "" && registryErr.Status != 0 {
			// A response without an error code comes from a proxy, and is often a whole web page. So drop the
			// text, and quote only the status below.
			text = ""
		} else if registryErr.Status < http.StatusInternalServerError {
			text = firstPartAfterCode(registryErr.Code, text) // A refusal begins with its reason.
		} else {
			text = lastPart(text) // A server error ends with its innermost cause.
		}

		text, _, _ = strings.Cut(text, harborSettingPrefix)
		text = cmp.Or(text, strings.TrimSpace(fmt.Sprintf("status %d %s", registryErr.Status, registryErr.Code)))
	case errors.As(err, &refusal):
		text = refusal.Message
	default:
		text = wording.Error(innermostWrapper(err))
	}

	text = phrase.Clip(text, maxQuoteBytes)
	return sentence.Quote(strings.TrimRight(text, "."))
}

// firstPartAfterCode splits a registry's message at ": ", and returns the first part that does not just repeat the
// error code.
func firstPartAfterCode(code, message string) string {
	parts := strings.Split(message, ": ")
	for len(parts) > 1 && strings.EqualFold(strings.ReplaceAll(code, "_", " "), parts[0]) {
		parts = parts[1:]
	}
	return parts[0]
}

// lastPart returns the text after the last ": " in the first line of a registry's message. If the message is a
// chain of wrapped errors, that is the innermost one.
func lastPart(text string) string {
	text = wording.FirstLine(text)
	return strings.TrimSpace(text[strings.LastIndex(text, ": ")+1:])
}

// innermostWrapper returns the last error in a chain that still wraps another error, or err if it wraps none. The
// very last error is often only a sentinel without details, such as registry.ErrInvalid.
func innermostWrapper(err error) error {
	for unwrapLast(unwrapLast(err)) != nil {
		err = unwrapLast(err)
	}
	return err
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
