package wording

import (
	"errors"
	"io/fs"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

// Days formats a whole number of days as in "7 days". It formats any other duration like time.Duration.String.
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

// OneLine joins the lines of a text with semicolons.
func OneLine(text string) string { return strings.ReplaceAll(text, "\n", "; ") }

// CertificateEnded returns the message that this site's own certificate has expired at the given time.
func CertificateEnded(at time.Time) string {
	return "this site's certificate ended at " + at.UTC().Format(time.RFC3339) +
		", so no other agent accepts its connections: replace the certificate files"
}

// Error is like Of, but also removes the path from an error about a file. The paths of the agent's own files
// appear only in its log.
func Error(err error) string {
	text := Of(err)
	var pathErr *fs.PathError
	if errors.As(err, &pathErr) {
		text = strings.ReplaceAll(text, Of(pathErr), pathErr.Op+": "+Of(pathErr.Err))
	}
	return text
}

// Timestamp converts a time for a protobuf message. It returns nil for the zero time.
func Timestamp(t time.Time) *timestamppb.Timestamp {
	if t.IsZero() {
		return nil
	}
	return timestamppb.New(t)
}
