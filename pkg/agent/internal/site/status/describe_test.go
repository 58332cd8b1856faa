package status

import (
	"testing"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
)

// TestCorrectReported: a site with an earlier version does not know some kinds of content. Its report is
// replaced by the real cause.
func TestCorrectReported(t *testing.T) {
	t.Parallel()
	said := causes.New("content-invalid", sentence.Quote("the image itself makes no sense"), nil)
	for reason, want := range map[string]string{
		`manifest sha256:1: layer has digest "sha512:1"; only sha256 is carried: invalid`:       "gd runs a version that does not carry SHA-512",
		"manifest: hq at 10.0.0.1:7400: sz runs a version that does not carry build caches; gd": "sz runs a version that does not carry build caches",
		"manifest sha256:1: no config: invalid":                                                 "the image itself makes no sense",
	} {
		if got := CorrectReported("gd", reason, said); got.GetSummary() != want {
			t.Errorf("%s: %v, want %s", reason, got, want)
		}
	}
}
