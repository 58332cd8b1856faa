package guard

import (
	"testing"

	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/access"
)

// The page uses the sentence of an error only if both have the same text.
func TestDenied_HasSentence(t *testing.T) {
	for _, d := range []*access.Denied{
		{Person: "oidc:ann", Action: access.Action{Verb: access.Approve}, Open: true},
		{Person: "ann", OnlyAdmin: "bob"},
	} {
		details := status.Convert(permissionDenied(d)).Details()
		if len(details) != 1 || details[0].(*sentence.Sentence).GetText() != d.Error() {
			t.Errorf("%v has the details %v", d, details)
		}
	}
}
