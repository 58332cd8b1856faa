package integration

import (
	"path/filepath"
	"testing"

	"github.com/fanout-io/fanout/internal/testing/browser"
)

// requireBoard checks the board with which the story ends, in a browser.
func (d runningDemo) requireBoard(t *testing.T) {
	b := browser.Start(t)
	for _, screen := range screens {
		address := startPage(t, d.shell(t, filepath.Join(binaries, "fanoutctl")+" --context demo ui --no-browser"))
		view := screen.View
		if screen.name == "wide" {
			view.Height = 560 // The README shows this picture, which needs no empty space.
		}

		look := webLook{t, b.Open(t, address, view), screen.name}
		const hasClustersAge = `/\d|now|刚/.test(document.querySelector('#clusters-age').innerText)`
		const hasFindings = `document.querySelectorAll('.board-cell.differs').length === 4`
		look.at("/versions", "all applications", reads("demo/hello:stable", "demo/search:stable", "2.0 · 2.1")+" && "+hasFindings+" && "+hasClustersAge)
		look.screenshot("board-" + screen.name)

		look.at("/versions?app=demo/pay:stable&differs=1&in=hq/hunan", "the cluster", reads("shops", "3.4"))
		look.page.Close()
	}
}
