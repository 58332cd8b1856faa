package web_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/testing/browser"
	"github.com/fanout-io/fanout/pkg/web"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func (f *fabric) Episodes(context.Context, *adminv1.EpisodesRequest) (*adminv1.EpisodesResponse, error) {
	ago := func(hours time.Duration) *timestamppb.Timestamp {
		return timestamppb.New(time.Now().Add(-hours * time.Hour))
	}
	r := &adminv1.EpisodesResponse{AsOf: ago(0), RecordedSince: ago(150), Episodes: []*catalogv1.Episode{
		{Cause: "unreachable", State: "unreachable", Severity: "error", Group: "hq/province-01", Start: ago(80), End: ago(70), Count: 1},
		{Cause: "not-recorded", Severity: "warning", Group: "hq", Start: ago(20), End: ago(19), Count: 1},
		{Cause: "unreachable", State: "unreachable", Severity: "error", Group: "hq/province-04", Start: ago(12), End: ago(9), Count: 1,
			Affected: []string{"hq/province-04/city-04", "hq/province-04/city-05"}},
		{Cause: "unreachable", State: "unreachable", Severity: "error", Group: "hq/province-07/city-02", Start: ago(8), End: ago(6), Count: 14},
		{Cause: "quota", State: "degraded", Severity: "error", Group: "hq/province-04/city-05", Site: "c04-05", Start: ago(3), Count: 1,
			Summary: "the quota of project shop is used up"},
		{Cause: "disk-low", Severity: "warning", Group: "hq/province-09", Site: "p09", Start: ago(30), End: ago(15), Count: 1,
			Summary: "its disk has only 60 MiB free", Args: map[string]string{"free": "60 MiB"}},
		{Cause: "conflict", Severity: "decision", Group: "hq", Ref: "shop/web:2", Start: ago(5), End: ago(2), Count: 1},
	}}
	for _, e := range r.GetEpisodes() {
		e.Problem = e.GetCause() + ":" + e.GetGroup()
	}
	r.GroupRecordedSince = map[string]*timestamppb.Timestamp{}
	for _, g := range f.tree.GetGroups() {
		r.GroupRecordedSince[g.GetGroup()] = r.GetRecordedSince()
	}
	r.GroupRecordedSince["hq/province-07/city-02"] = ago(18) // it has joined today
	delete(r.GroupRecordedSince, "hq/province-04/city-06")   // it has joined just now
	return r, nil
}

// historyBars checks the history of a large tree, wide and narrow, in both languages.
func historyBars(t *testing.T, b *browser.Browser) {
	f := wideFabric(331)
	srv := serve(t, web.Config{Fabric: f})
	for language, quota := range map[string]string{"en": "quota", "zh-CN": "配额"} {
		for _, width := range []int64{1280, 390} {
			p := b.Open(t, srv.URL+"/#/history", browser.View{Width: width, Height: 900, Language: language, Dark: language != "en"})
			has := func(selector string, n int) {
				t.Helper()
				p.Wait(t, waitTimeout, selector, fmt.Sprintf(`document.querySelectorAll('.history %s').length === %d`, selector, n))
			}
			look := func(name string) {
				for _, w := range append(p.Audit(t), p.Wrong()...) {
					t.Errorf("%s, %s, %d: %s", name, language, width, w)
				}
				if *pictures != "" {
					file := filepath.Join(*pictures, fmt.Sprintf("history-%s-%s-%d.png", name, language, width))
					if err := os.WriteFile(file, p.Screenshot(t), 0o644); err != nil {
						t.Fatal(err)
					}
				}
			}
			has("button", 5)
			has(".was-unknown", 6)
			has(`.was-unknown[x="0"][width="250"]`, 1) // until 18 hours ago
			has(".was-flapping", 1)
			has(`.was-error[x="500"][width="125"]`, 1) // from 12 to 9 hours ago
			p.Click(t, `[data-key="history hq/province-04/city-05"]`)
			has(".history-details li", 3)
			p.Wait(t, waitTimeout, "the cause", fmt.Sprintf(`document.querySelector('.history-details').innerText.includes(%q)`, quota))
			look("day")
			p.Click(t, `[data-key="history.week"]`)
			has("button", 6)
			has(".was-unknown", 12)
			look("week")
			p.Click(t, `[data-key="history.all"]`)
			has("button", len(f.tree.GetGroups()))
			has(".was-affected", 2)
			has(`.was-unknown[x="0"][width="1000"]`, 1)
			p.Click(t, "#history-search")
			p.Key(t, "04/city-04")
			has("button", 1)
			p.Close()
		}
	}
}
