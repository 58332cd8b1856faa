package diagnose

import (
	"strings"
	"testing"
)

func TestHolders(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name        string
		h           holders
		state, want string
	}{
		{"two have it", holders{own: true, have: []string{"hq-b"}, lack: []string{"hq-c"}}, CheckOK, "hq-b"},
		{"only this one", holders{own: true, lack: []string{"hq-b", "hq-c"}}, CheckWarn, "set authority.dir at hq-b, hq-c"},
		{"only another one", holders{have: []string{"hq-a"}, lack: []string{"hq-c"}}, CheckOK, "hq-a issues"},
		{"one member", holders{own: true}, CheckOK, "this site"},
		{"the other is down", holders{own: true, silent: []string{"hq-b"}}, checkUnknown, "hq-b"},
		{"none", holders{lack: []string{"hq-b"}}, CheckFail, "fanoutctl ca rotate"},
		{"can't write it", holders{dir: "/ca", problem: "permission denied", have: []string{"hq-a"}}, CheckWarn, "write to /ca"},
	} {
		if got := tt.h.judge(); got.State != tt.state || !strings.Contains(got.Detail+got.Fix, tt.want) {
			t.Errorf("%s: %+v", tt.name, got)
		}
	}
}
