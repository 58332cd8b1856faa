package transfer

import (
	"cmp"
	"errors"
	"regexp"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// OlderVersionError means that a site which the content must pass runs a version of fanout that does not
// support some kind of content. Site is empty if the site's name is not known. What is the kind of content,
// such as LongDigests.
type OlderVersionError struct{ Site, What string }

// Kinds of content that earlier versions do not support.
const (
	LongDigests   = "SHA-512"
	BuildCaches   = "build caches"
	ForeignLayers = "foreign layers"
)

func (e *OlderVersionError) Error() string {
	return cmp.Or(e.Site, "another") + " runs a version that does not carry " + e.What
}

// olderVersionPattern matches the text of an OlderVersionError. Its groups are the site and the kind of
// content.
var olderVersionPattern = regexp.MustCompile(
	`([^\s:;,]+) runs a version that does not carry (SHA-512|build caches|foreign layers)`)

// OlderVersionOf returns the OlderVersionError in an error chain, even if only one of several sources returned
// it. It returns nil if there is none.
func OlderVersionOf(err error) *OlderVersionError {
	var older *OlderVersionError
	if errors.As(err, &older) {
		return older
	}

	var sourcesErr *SourcesError
	if errors.As(err, &sourcesErr) {
		for _, err := range sourcesErr.Errs {
			if older := OlderVersionOf(err); older != nil {
				return older
			}
		}
	}
	return nil
}

// status returns the gRPC status that is sent to a caller. Earlier versions ignore its details, and read its
// text.
func (e *OlderVersionError) status() error {
	st := status.New(codes.Unimplemented, e.Error())
	if with, err := st.WithDetails(&transferv1.OlderVersion{Site: e.Site, Kind: e.What}); err == nil {
		st = with
	}
	return st.Err()
}

// OlderVersionIn finds an OlderVersionError in the text of an error, or returns nil. That is needed only for
// agents that don't support the message transferv1.OlderVersion, and so send or forward just the text.
func OlderVersionIn(text string) *OlderVersionError {
	if m := olderVersionPattern.FindStringSubmatch(text); m != nil {
		site := strings.TrimPrefix(m[1], "another") // Error writes "another" for an unknown site
		return &OlderVersionError{Site: site, What: m[2]}
	}
	if isLongDigestRefusal(text) {
		return &OlderVersionError{What: LongDigests}
	}
	return nil
}

// isLongDigestRefusal reports whether text is from an agent that supports only SHA-256. Such an agent refuses a
// SHA-512 digest with one of two texts of its own, which name no site.
func isLongDigestRefusal(text string) bool {
	return strings.Contains(text, "only sha256 is carried") || strings.Contains(text, "is not sha256:<64 hex digits>")
}

// fromOlderStatus returns the OlderVersionError in a gRPC status, or nil if there is none.
func fromOlderStatus(err error) error {
	st := status.Convert(err)
	for _, d := range st.Details() {
		if older, ok := d.(*transferv1.OlderVersion); ok {
			return &OlderVersionError{Site: older.GetSite(), What: older.GetKind()}
		}
	}

	// Earlier versions forward only the text, with codes of their own.
	switch st.Code() {
	case codes.Unimplemented, codes.InvalidArgument, codes.Unavailable:
		if older := OlderVersionIn(st.Message()); older != nil {
			return older
		}
	}
	return nil
}

// Blame adds the source's name to an OlderVersionError that names no site. It returns any other error
// unchanged.
func (s Source) Blame(err error) error {
	var older *OlderVersionError
	if errors.As(err, &older) && older.Site == "" {
		return &OlderVersionError{Site: s.Site, What: older.What}
	}
	return err
}
