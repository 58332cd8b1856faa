package admin

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestUpsert: a policy with a known name replaces the old one in its place, since the order matters. New
// ones are added at the end. The catalog refuses two with one name.
func TestUpsert(t *testing.T) {
	list := func(words string) (out []*catalogv1.Policy) {
		for _, w := range strings.Fields(words) {
			name, delivery, _ := strings.Cut(w, "=")
			out = append(out, &catalogv1.Policy{Name: name, Delivery: delivery})
		}
		return out
	}
	for _, c := range []struct{ held, given, want string }{
		{"", "a=staged", "a=staged"},
		{"a=staged b=staged", "c=cascade a=cascade", "a=cascade b=staged c=cascade"},
		{"a=staged", "b=staged b=cascade", "a=staged b=staged b=cascade"},
		{"a=staged", "", "a=staged"},
	} {
		held := list(c.held)
		var got []string
		set, err := newPolicies(&adminv1.SetPoliciesRequest{Upsert: true, Policies: list(c.given)}, held)
		if err != nil {
			t.Fatal(err)
		}
		for _, p := range set.GetPolicies() {
			got = append(got, p.GetName()+"="+p.GetDelivery())
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s with %s: %v, want %s", c.held, c.given, got, c.want)
		}
		for i, p := range list(c.held) {
			if held[i].GetDelivery() != p.GetDelivery() {
				t.Errorf("%s with %s: the active list was changed", c.held, c.given)
			}
		}
	}
}

// TestNewPolicies: removing and adding policies is one change, which counts only if the policies have not changed meanwhile.
func TestNewPolicies(t *testing.T) {
	held := []*catalogv1.Policy{{Name: "a"}, {Name: "b"}, {Name: "c"}}
	set, err := newPolicies(&adminv1.SetPoliciesRequest{Remove: []string{"b"},
		Policies: []*catalogv1.Policy{{Name: "d"}, {Name: "a", Delivery: "staged"}}}, held)
	var got []string
	for _, p := range set.GetPolicies() {
		got = append(got, p.GetName()+p.GetDelivery())
	}
	if err != nil || strings.Join(got, " ") != "astaged c d" || !set.GetCompare() ||
		len(set.GetExpect()) != 3 || len(held) != 3 || held[1].GetName() != "b" {
		t.Errorf("%v, %v", set, err)
	}
	if _, err := newPolicies(&adminv1.SetPoliciesRequest{Remove: []string{"a", "x"}}, held); status.Code(err) != codes.NotFound || !strings.Contains(err.Error(), `"x"`) {
		t.Errorf("%v", err)
	}
	if set, err := newPolicies(&adminv1.SetPoliciesRequest{}, held); err != nil || set.GetCompare() || len(set.GetPolicies()) != 0 {
		t.Errorf("an empty list: %v, %v", set, err)
	}
}
