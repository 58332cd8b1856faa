package sharing

import (
	"fmt"
	"math/rand/v2"
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// peer is a member of a group. Registry 0 means that it does not answer.
type peer struct {
	name, key string
	registry  int
}

// chooseAt returns the name that a member of a group chooses after it has probed the others.
func chooseAt(group []peer, self int) string {
	var others []*catalogv1.Member
	findings := map[string]probeResult{}
	for i, p := range group {
		if i == self {
			continue
		}
		others = append(others, &catalogv1.Member{Site: fmt.Sprint(i), Shared: p.name})
		if p.registry != 0 {
			findings[fmt.Sprint(i)] = probeResult{member: &adminv1.RegistryUser{Shared: p.key}, isShared: p.registry == group[self].registry}
		}
	}
	return chooseName(fmt.Sprint(self), group[self].name, others, findings)
}

func TestChooseName(t *testing.T) {
	for _, tt := range []struct {
		what  string
		group []peer // the first one chooses
		want  string
	}{
		{"separate registries", []peer{{"", "", 1}, {"", "", 2}, {"", "", 0}}, ""},
		{"the first two", []peer{{"", "", 1}, {"", "", 1}}, newName([]string{"1", "0"}, nil)},
		{"a new member", []peer{{"", "", 1}, {"x", "", 1}, {"x", "", 0}}, "x"},
		{"another layout", []peer{{"", "", 1}, {"x, own 12345678", "", 1}}, "x"},
		{"a partition", []peer{{"x", "", 1}, {"x", "", 0}, {"x", "", 0}}, "x"},
		{"the others were removed", []peer{{"x", "", 1}}, ""},
		{"it has moved to a copy", []peer{{"x", "", 2}, {"x", "", 1}, {"x", "", 0}}, ""},
		{"another one has moved", []peer{{"x", "", 1}, {"x", "", 1}, {"x", "", 2}}, "x"},
		{"a key wins", []peer{{"a", "", 1}, {"a", "", 1}, {"nas", "nas", 1}}, "nas"},
		{"the key of another registry", []peer{{"", "", 1}, {"nas", "nas", 2}}, ""},
	} {
		if got := chooseAt(tt.group, 0); got != tt.want {
			t.Errorf("%s: the name is %q, want %q", tt.what, got, tt.want)
		}
	}
}

// TestChooseName_Converges: however members move between registries, they come to have equal names exactly if they share.
func TestChooseName_Converges(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		group := make([]peer, 2+r.IntN(6))
		for range 10 {
			for i := range group {
				if group[i].registry == 0 || r.IntN(3) == 0 {
					group[i].registry = 1 + r.IntN(3)
				}
			}
			for range 4 {
				for _, i := range r.Perm(len(group)) {
					group[i].name = chooseAt(group, i)
				}
			}
			for i, a := range group {
				for _, b := range group[:i] {
					if sameName := a.name != "" && a.name == b.name; sameName != (a.registry == b.registry) {
						t.Fatalf("the names do not match the registries: %+v", group)
					}
				}
			}
		}
	}
}
