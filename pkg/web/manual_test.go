package web_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/docs/reference"
	"github.com/fanout-io/fanout/pkg/web"
)

// TestManual: the served page has each cause of the manual, and no link that needs another page or the internet.
func TestManual(t *testing.T) {
	resp, body := get(t, serve(t, web.Config{Fabric: newFabric()}).URL+"/assets/causes.html")
	page := string(body)
	if kind := resp.Header.Get("Content-Type"); !strings.HasPrefix(kind, "text/html") {
		t.Errorf("the page is %s", kind)
	}
	anchors := regexp.MustCompile(`<a id="[^"]+">`).FindAllString(reference.Causes, -1)
	for _, want := range append(anchors, "<table>", "Renew it (<code>docs/operate/security.md#") {
		if !strings.Contains(page, want) {
			t.Errorf("the page lacks %s", want)
		}
	}
	for _, link := range regexp.MustCompile(`<a href="#?([^"]*)"`).FindAllStringSubmatch(page, -1) {
		if !strings.Contains(page, `id="`+link[1]+`"`) {
			t.Errorf("%s leads to no place on the page", link[0])
		}
	}
	// A placeholder such as <tag> would vanish, since a browser takes it for HTML.
	known := regexp.MustCompile(`^(a|br|code|em|h[1-4]|li|ol|p|pre|strong|table|tbody|td|th|thead|tr|ul)$`)
	_, text, _ := strings.Cut(page, `<main class="manual">`)
	for _, tag := range regexp.MustCompile(`<(\w+)`).FindAllStringSubmatch(text, -1) {
		if !known.MatchString(tag[1]) {
			t.Errorf("the manual has the HTML %s", tag[0])
		}
	}
}
