package web_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/testing/browser"
	"github.com/fanout-io/fanout/pkg/web"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// fleetWithBoard is the fleet of 331 groups with 50 applications. One city is behind with one of them.
type fleetWithBoard struct{ *fabric }

func (f fleetWithBoard) Board(context.Context, *adminv1.BoardRequest) (*adminv1.BoardResponse, error) {
	resp := &adminv1.BoardResponse{AsOf: timestamppb.Now()}
	var all []string
	for _, g := range f.tree.GetGroups() {
		site := g.GetMembers()[0].GetSite()
		all = append(all, site)
		resp.Groups = append(resp.Groups, &adminv1.BoardGroup{
			Group:        g.GetGroup(),
			Sites:        []string{site},
			HasClusters:  true,
			ClustersAsOf: timestamppb.New(time.Now().Add(-time.Minute)),
		})
	}

	for i := range 50 {
		repository := fmt.Sprint("shop/service", i)
		resp.Applications = append(resp.Applications, &adminv1.BoardApplication{
			Name:       repository + ":live",
			Repository: repository,
			Tag:        "live",
			Entries:    []*adminv1.BoardEntry{{Version: "2.5.0", Want: "2.5.0", State: "delivered", Sites: all}},
		})
	}

	behind := resp.Applications[37]
	behind.Entries[0].Sites = slices.DeleteFunc(slices.Clone(all), func(site string) bool { return site == "c27-04" })
	behind.Entries = append(behind.Entries,
		&adminv1.BoardEntry{Version: "<b>2.4</b>", Want: "2.5.0", State: "failed", Sites: []string{"c27-04"}})
	return resp, nil
}

// findCityBehind finds the one city that is behind, with the keyboard alone.
func findCityBehind(t *testing.T, b *browser.Browser) {
	srv := serve(t, web.Config{Fabric: fleetWithBoard{fleet()}})
	for name, screen := range map[string]browser.View{
		"wide":   {Width: 1280, Height: 860},
		"narrow": {Width: 390, Height: 844, Dark: true, Language: "zh-CN"},
	} {
		p := b.Open(t, srv.URL+"/#/sites", screen)
		look := func(picture string) {
			t.Helper()
			for _, w := range append(p.Audit(t), p.Wrong()...) {
				t.Errorf("%s, %s: %s", picture, name, w)
			}
			if *pictures == "" {
				return
			}
			if err := os.WriteFile(filepath.Join(*pictures, "web-400-"+picture+"-"+name+".png"), p.Screenshot(t), 0o644); err != nil {
				t.Fatal(err)
			}
		}

		p.Wait(t, waitTimeout, "the page is loaded", hasCount("tbody tr", 331))
		p.Go(t, "/versions")
		took := p.Wait(t, waitTimeout, "all cells are drawn", hasCount(".board-cell", 50*31))
		t.Logf("the board opens in %v", took)
		look("board")

		const tab, arrowDown, escape = "\t", "\u0301", "\x1b"
		p.Key(t, "/"+tab+" ")
		p.Wait(t, waitTimeout, "one cell differs", hasCount(".board-cell", 1)+" && "+hasCount(".board-cell.differs", 1))
		p.Key(t, tab+tab+tab+"\r")
		firstSite := `document.querySelector('#board-sites tbody tr')?.innerText`
		isOpen := fmt.Sprintf(`['c27-04', '<b>2.4</b>', '2.5.0'].every((x) => %s?.includes(x))`, firstSite)
		p.Wait(t, waitTimeout, "the city comes first", isOpen+" && "+hasCount("#board-sites tbody tr", 11))
		look("board-open")

		// The address keeps the filter and the open cell.
		p.Eval(t, `void (window.old = true, setTimeout(() => location.reload()))`)
		p.Wait(t, waitTimeout, "the bookmark opens the city", "!window.old && "+isOpen+" && "+hasCount(".board-cell", 1))

		p.Go(t, "/versions?q=service3+c27-04")
		p.Wait(t, waitTimeout, "the search finds rows and a column", hasCount(".board-cell", 11))
		p.Click(t, ".board-cell")
		p.Key(t, escape+arrowDown)
		p.Wait(t, waitTimeout, "the next cell has the focus", hasCount("#board-sites", 0)+" && "+hasCount("tr:nth-child(2) .board-cell:focus", 1))
		p.Close()
	}
}
