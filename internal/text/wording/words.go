package wording

import (
	"errors"
	"io/fs"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

// Days returns a duration in days, such as "7 days", if these are whole.
func Days(d time.Duration) string {
	if d%(24*time.Hour) != 0 {
		return d.String()
	}
	return phrase.Count(int64(d/(24*time.Hour)), "day")
}

// FirstLine returns the first line of a text.
func FirstLine(text string) string {
	line, _, _ := strings.Cut(text, "\n")
	return line
}

// OneLine joins the lines of a text.
func OneLine(text string) string { return strings.ReplaceAll(text, "\n", "; ") }

// CertificateEnded describes the end of this site's own certificate.
func CertificateEnded(at time.Time) string {
	return "this site's certificate ended at " + at.UTC().Format(time.RFC3339) +
		", so no other agent accepts its connections: replace the certificate files"
}

// Error returns an error in plain words, on one line and without the paths of the agent's own files, which are in the
// log.
func Error(err error) string {
	text := Of(err)
	if pe := new(fs.PathError); errors.As(err, &pe) {
		text = strings.ReplaceAll(text, Of(pe), pe.Op+": "+Of(pe.Err))
	}
	return text
}

// Timestamp returns a time for a message; nil for the zero time.
func Timestamp(t time.Time) *timestamppb.Timestamp {
	if t.IsZero() {
		return nil
	}
	return timestamppb.New(t)
}
