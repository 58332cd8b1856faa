// This file has helpers that check the web page in a browser.

package integration

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/fanout-io/fanout/internal/testing/browser"
)

// screens are the sizes in which every page is checked.
var screens = []struct {
	name string
	browser.View
}{
	{"wide", browser.View{Width: 1280, Height: 860}},
	{"narrow", browser.View{Width: 390, Height: 844, Dark: true, Language: "zh-CN"}},
}

// webLook checks the pages of one agent.
type webLook struct {
	t    *testing.T
	page *browser.Page
	name string
}

// at opens a page, waits until it shows something, and audits it.
func (l webLook) at(hash, what, shown string) {
	l.t.Helper()
	l.page.Go(l.t, hash)
	l.page.Wait(l.t, waitLimit, l.name+" at "+hash+": "+what, shown)
	l.audit(hash)
}

func (l webLook) audit(hash string) {
	l.t.Helper()
	for _, w := range l.page.Audit(l.t) {
		l.t.Errorf("%s at %s: %s", l.name, hash, w)
	}
	for _, w := range l.page.Wrong() {
		l.t.Errorf("%s at %s: %s", l.name, hash, w)
	}
}

func reads(words ...string) string {
	b, _ := json.Marshal(words)
	return fmt.Sprintf(`%s.every((x) => document.querySelector('main').innerText.includes(x))`, b)
}
