package settings

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/view"
)

// Each letter is a document, and capitals are new.
func TestMerge_Order(t *testing.T) {
	list := func(letters string) (docs []Plan) {
		for _, name := range letters {
			docs = append(docs, Plan{Name: string(name)})
		}
		return docs
	}
	for given, want := range map[string]string{
		"": "abcd", "d": "abcd", "bd": "abcd", "db": "adcb", "dcba": "dcba",
		"XY": "XYabcd", "Xc": "Xabcd", "bX": "abXcd", "aXd": "aXbcd", "XdYbZ": "XadYcbZ", "abXcdY": "abXcdY",
	} {
		got := ""
		for _, d := range mergeDocuments(list("abcd"), list(given), false) {
			got += d.Name
		}
		if got != want {
			t.Errorf("%q: got %s, want %s", given, got, want)
		}
	}
}

func TestMerge(t *testing.T) {
	a, b, c := budgetDoc("a", "1Mbps"), budgetDoc("b", "1Mbps"), budgetDoc("c", "1Mbps")
	stored := read(t, a+b+c+aPlan+anAccess)
	for _, tt := range []struct{ files, flag, want string }{
		{b + c, "", "Nothing to change"},
		{c + b, "", "Budget c would be moved to position 2\n4 unchanged"},
		{budgetDoc("a", "2Mbps"), "", "Budget a would be changed\n  -     - {rate: 1Mbps}\n  +     - {rate: 2Mbps}\n4 unchanged"},
		{budgetDoc("new", "0") + a + b + c, "prune", "Budget new would be created"},
		{a + c, "prune", "Budget b would be deleted"},
		{a + b + c + anAccess, "prune", "Plan all stays, because the files have no Plan; --prune-all deletes it\n4 unchanged"},
		{a + b + c, "prune-all", "Plan all would be deleted"},
		{a + b + c + aPlan, "prune-all", "Access stays"},
	} {
		req := read(t, tt.files).Request()
		req.Prune, req.PruneAll = tt.flag == "prune", tt.flag == "prune-all"
		m, err := Merge(stored, req)
		if err != nil {
			t.Fatal(err)
		}
		if got := view.AppliedOf(m.Response, true).Text(view.Style{}); !strings.HasPrefix(got, tt.want) || m.Requests.Access != nil {
			t.Errorf("got %q, want %q", got, tt.want)
		}
	}
}

func TestMerge_Refusals(t *testing.T) {
	var budgets []*catalogv1.Budget
	var policies []*catalogv1.Policy
	for i := range 3300 {
		budgets = append(budgets, &catalogv1.Budget{Name: fmt.Sprint("city-", i), Groups: []string{fmt.Sprint("hq/city-", i)}})
		policies = append(policies, &catalogv1.Policy{Name: fmt.Sprint("p", i)})
	}
	stored := read(t, everything)
	for want, req := range map[string]*adminv1.ApplySettingsRequest{
		"no settings":   {PruneAll: true},
		"3300 budgets":  {Budgets: budgets},
		"257 policies":  {Policies: policies[:256]},
		"defined twice": {Policies: []*catalogv1.Policy{policies[0], policies[0]}},
		"has the name":  {Plans: []*adminv1.PlanDocument{{Name: "other", File: []byte(aPlan)}}},
	} {
		if _, err := Merge(stored, req); status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
	req := read(t, aPlan).Request()
	req.Expect = read(t, strings.Replace(everything, "keep: 3", "keep: 4", 1)).Checksum()
	if _, err := Merge(stored, req); status.Code(err) != codes.Aborted {
		t.Errorf("with the checksum of other settings: %v", err)
	}
}

// A file without limitPasswords keeps the stored value.
func TestMerge_LimitPasswords(t *testing.T) {
	roles := func(more string) Settings {
		return read(t, doc("Access", "access", "{bindings: [{role: admin, users: [ann]}]"+more+"}"))
	}
	const on, off = ", limitPasswords: true", ", limitPasswords: false"
	for _, tt := range []struct {
		stored, given, want string
		isLimited           bool
	}{
		{on, "", "Nothing to change", true},
		{"", off, "Nothing to change", false},
		{"", on, "Access access would be changed\n  +   limitPasswords: true", true},
		{on, off, "Access access would be changed\n  -   limitPasswords: true", false},
	} {
		m, err := Merge(roles(tt.stored), roles(tt.given).Request())
		if err != nil {
			t.Fatal(err)
		}
		got := view.AppliedOf(m.Response, true).Text(view.Style{})
		if !strings.HasPrefix(got, tt.want) || m.Next.Access.GetLimitPasswords() != tt.isLimited {
			t.Errorf("%q, then %q: got %q and %v", tt.stored, tt.given, got, m.Next.Access)
		}
	}
}
