package overview

import (
	"testing"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func TestPromoteLike(t *testing.T) {
	from30 := func(repository, tag string) *catalogv1.RolloutItem {
		return &catalogv1.RolloutItem{SourceRepository: "shop/web", SourceTag: "3.0", Repository: repository, Tag: tag}
	}
	for _, tc := range []struct {
		name string
		last *catalogv1.RolloutItem
		tag  string
		want string
	}{
		{"the first promotion", nil, "3.1", "shop/web:3.1, with --as TAG if your clusters pull another tag"},
		{"a tag that moves", from30("shop/web", "live"), "3.1", "shop/web:3.1 --as live"},
		{"a push to the tag that moves", from30("shop/web", "live"), "live", "shop/web:live"},
		{"a tag for each version", from30("shop/web", "3.0"), "3.1", "shop/web:3.1"},
		{"another repository", from30("prod/web", "live"), "3.1", "shop/web:3.1 --as live --to prod/web"},
	} {
		got := promoteLike(tc.last, catalog.Ref{Repository: "shop/web", Tag: tc.tag}).GetText()
		if want := "run fanoutctl promote " + tc.want; got != want {
			t.Errorf("%s: got %q, want %q", tc.name, got, want)
		}
	}
}
