package view_test

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func TestSaved_Where(t *testing.T) {
	digest := "sha256:" + strings.Repeat("3f9a", 16)
	refs := []*adminv1.SiteRef{
		{Site: "hq-a", Group: "hq", State: "delivered", Digest: digest},
		{Site: "gd-a", Group: "hq/gd", State: "delivered", Digest: digest, BytesReceived: 2 << 20, BytesSaved: 45 << 20},
		{Site: "gd-b", Group: "hq/gd", State: "delivered", Digest: digest, BytesReceived: 47 << 20},
	}
	want := `
SITE  GROUP  STATE      DIGEST               RECEIVED   SAVED
hq-a  hq     delivered  sha256:3f9a3f9a3f9a
gd-a  hq/gd  delivered  sha256:3f9a3f9a3f9a   2.0 MiB  45 MiB
gd-b  hq/gd  delivered  sha256:3f9a3f9a3f9a    47 MiB
`
	if d := cmp.Diff(want[1:], view.SitesText(view.Style{}, view.SitesOf(refs), nil)); d != "" {
		t.Error(d)
	}
	if got := view.SitesText(view.Style{}, view.SitesOf(refs[2:]), nil); strings.Contains(got, "RECEIVED") {
		t.Errorf("without savings:\n%s", got)
	}
}

func TestSaved_Links(t *testing.T) {
	gd := &adminv1.Link{Group: "hq/guangdong", Parent: "hq", Rate: 1_970_000, BytesToday: 7 << 30, BytesMonth: 131 << 30,
		SavedToday: 2 << 30, SavedMonth: 900 << 30}
	r := &adminv1.LinksResponse{Links: []*adminv1.Link{gd, {Group: "hq/hn", Parent: "hq"}}}
	want := `
GROUP             RATE  BUDGET     BACKLOG    TODAY    MONTH  SAVED TODAY/MONTH
hq/guangdong  1.97Mbps  unlimited      0 B  7.0 GiB  131 GiB  2.0 GiB / 900 GiB
hq/hn                0  unlimited      0 B      0 B      0 B
`
	if d := cmp.Diff(want[1:], view.LinksOf(r).Text(view.Style{Width: 80})); d != "" {
		t.Error(d)
	}
	if got := view.LinksOf(r).Text(view.Style{Width: 70}); !strings.Contains(got, "saved today/month 2.0 GiB / 900 GiB") {
		t.Errorf("on a narrow terminal:\n%s", got)
	}
	gd.Day = []*adminv1.LinkSample{{}}
	if got := view.LinksOf(r).Text(view.Style{}); !strings.Contains(got, "Saved:      2.0 GiB today, 900 GiB this month") {
		t.Errorf("in detail:\n%s", got)
	}
}

func TestLinks_LastMonth(t *testing.T) {
	gd := &adminv1.Link{Group: "hq/guangdong", Parent: "hq", Rate: 1_970_000, BytesToday: 7 << 30, BytesMonth: 131 << 30,
		SavedMonth: 900 << 30, BytesLastMonth: new(int64(400 << 30)), SavedLastMonth: 5 << 30}
	r := &adminv1.LinksResponse{Links: []*adminv1.Link{gd, {Group: "hq/hn", Parent: "hq"}}}
	want := `
GROUP             RATE  BUDGET     BACKLOG    TODAY    MONTH  LAST MONTH
hq/guangdong  1.97Mbps  unlimited      0 B  7.0 GiB  131 GiB     400 GiB
    saved today/month 0 B / 900 GiB
hq/hn                0  unlimited      0 B      0 B      0 B
`
	if d := cmp.Diff(want[1:], view.LinksOf(r).Text(view.Style{Width: 80})); d != "" {
		t.Error(d)
	}
	var doc strings.Builder
	if err := view.JSON(&doc, view.LinksOf(r), false); err != nil || strings.Count(doc.String(), "LastMonth") != 2 {
		t.Errorf("%v: %s", err, &doc)
	}
	gd.Day = []*adminv1.LinkSample{{}}
	if got := view.LinksOf(r).Text(view.Style{}); !strings.Contains(got, "Last month: 400 GiB used, 5.0 GiB saved") {
		t.Errorf("in detail:\n%s", got)
	}
}
