package naming

import (
	"testing"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestRefAt: invalid renames from another agent do no harm.
func TestRefAt(t *testing.T) {
	t.Parallel()
	ref := catalog.Ref{Repository: "library/app", Tag: "1"}
	for _, tt := range []struct{ match, as, want string }{
		{"library/**", "mirror/**", "mirror/app:1"}, {"other/**", "mirror/**", ""}, {"**", "**/**", ""}, {"*/*", "x", ""}, {"", "", ""},
	} {
		h := &treev1.SiteHealth{RegistryNames: []*treev1.RegistryName{{Match: tt.match, As: tt.as}}}
		if got := RefAt(h, ref); got != tt.want {
			t.Errorf("%s as %s: %q, want %q", tt.match, tt.as, got, tt.want)
		}
	}
}
