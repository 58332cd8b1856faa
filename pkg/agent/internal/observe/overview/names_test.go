package overview

import (
	"strings"
	"testing"
)

func TestNearest(t *testing.T) {
	known := []string{"gd-a", "gd-b", "hn-a", "shenzhen-a", "team/app:1.4", "team/api:1.4"}
	for name, want := range map[string]string{
		"gd-c": "gd-a gd-b", "gda": "gd-a gd-b", "shenzen-a": "shenzhen-a", "shenzhen": "shenzhen-a", "team/ap:1.4": "team/api:1.4 team/app:1.4", "quite-another-name": "", "": "",
	} {
		if got := strings.Join(nearest(name, known), " "); got != want {
			t.Errorf("%q: %q, want %q", name, got, want)
		}
	}
}
