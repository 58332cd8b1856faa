package view_test

import (
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/pkg/view"
)

// TestSitesText_RefusedByCatalog: the fix for this cause sends people to "where", which must show the refusal.
func TestSitesText_RefusedByCatalog(t *testing.T) {
	t.Parallel()
	site := view.Site{Site: "hq-a", State: "unpublished", Cause: cause.RefusedByCatalog,
		Summary: "the catalog rejects the change", Reason: "5000 referrers"}
	if text := view.SitesText(view.Style{}, []view.Site{site}, nil); !strings.Contains(text, site.Reason) {
		t.Errorf("the refusal is missing:\n%s", text)
	}
}
