package diagnose

import (
	"strings"
	"testing"
)

func TestHolders(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name        string
		h           authorityHolders
		state, want string
	}{
		{"two have it", authorityHolders{hasOwn: true, holding: []string{"hq-b"}, lacking: []string{"hq-c"}}, CheckOK, "hq-b"},
		{"only this one", authorityHolders{hasOwn: true, lacking: []string{"hq-b", "hq-c"}}, CheckWarn, "set authority.dir at hq-b, hq-c"},
		{"only another one", authorityHolders{holding: []string{"hq-a"}, lacking: []string{"hq-c"}}, CheckOK, "hq-a issues"},
		{"one member", authorityHolders{hasOwn: true}, CheckOK, "this site"},
		{"the other is down", authorityHolders{hasOwn: true, unreachable: []string{"hq-b"}}, checkUnknown, "hq-b"},
		{"none", authorityHolders{lacking: []string{"hq-b"}}, CheckFail, "fanoutctl ca rotate"},
		{"can't write it", authorityHolders{dir: "/ca", problem: "permission denied", holding: []string{"hq-a"}}, CheckWarn, "write to /ca"},
	} {
		if got := tt.h.evaluate(); got.State != tt.state || !strings.Contains(got.Detail+got.Fix, tt.want) {
			t.Errorf("%s: %+v", tt.name, got)
		}
	}
}
