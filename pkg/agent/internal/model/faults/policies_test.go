package faults

import (
	"strings"
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// policies reads lines of the form "NAME cascade|staged|approval|signed PATTERN…".
func policies(lines ...string) (list []*catalogv1.Policy) {
	for _, line := range lines {
		words := strings.Fields(line)
		p := &catalogv1.Policy{Name: words[0], Delivery: words[1], Repositories: words[2:]}
		if p.Delivery == "approval" {
			p.Delivery, p.Approval = "staged", "required"
		}
		if p.Delivery == "signed" {
			p.Delivery, p.Require = "cascade", []string{"signed"}
		}
		list = append(list, p)
	}
	return list
}

func TestOfPolicies(t *testing.T) {
	for want, list := range map[string][]*catalogv1.Policy{
		"policy shop never applies to app/shop/**, because policy apps comes first": policies("apps cascade app/**", "shop approval app/shop/**"),
		"because policies a, b come first":                                          policies("a cascade a/**", "b cascade b/**", "c staged {a,b}/web"),
		"policy dev never applies":                                                  policies("all staged **", "dev cascade dev/**"),
		"never applies to app/shop, becaus":                                         policies("apps staged app/**", "money approval {app/shop,pay/**}"),
		"policy p: no repository can match":                                         policies("p approval Prod/**"),
		"":                                                                          policies("tools cascade prod/tools/**", "prod approval prod/**", "rest staged prod/web dev/**", "all cascade **"),
	} {
		got := OfPolicies(list).Faults()
		if len(got) != min(len(want), 1) || !strings.Contains(strings.Join(got, ""), want) {
			t.Errorf("%v has the faults %q; want %q", list, got, want)
		}
	}
}

func TestPolicies_CausedBy(t *testing.T) {
	stored := policies("a cascade a/x/**", "b staged a/y/**", "typo staged Prod/**", "hidden staged a/x/web")
	before := OfPolicies(stored)
	for line, refused := range map[string]bool{
		"typo staged prod/**":   false, // one fault is corrected, and the other stays
		"a staged a/x/**":       false,
		"typo approval Prod/**": true,
		"a cascade a/**":        true, // it now hides b
	} {
		applied, next := policies(line), append([]*catalogv1.Policy{}, stored...)
		for i, p := range next {
			if p.Name == applied[0].Name {
				next[i] = applied[0]
			}
		}
		if got := OfPolicies(next).CausedBy(applied, before); (len(got) > 0) != refused {
			t.Errorf("%s: %q", line, got)
		}
	}
	if got := OfPolicies(stored[1:]).CausedBy(nil, before); got != nil {
		t.Errorf("a deletion is refused: %q", got)
	}
}

func TestPolicies_Stops(t *testing.T) {
	ps := OfPolicies(policies("tools cascade prod/tools/**", "typo approval prod/**，pay/**", "apps cascade app/**",
		"shop staged app/shop/**", "pay staged pay/**", "lax cascade Dev/**"))
	for repository, want := range map[string][2]bool{
		"prod/web": {true, true}, "pay/api": {false, true}, "app/shop/web": {true, false},
		"prod/tools/lint": {}, "app/web": {}, "dev/web": {}, "other": {},
	} {
		if got := [2]bool{ps.FaultStoppingPush(repository) != "", ps.FaultStoppingPromotion(repository) != ""}; got != want {
			t.Errorf("%s: pushes and promotions are stopped: %v; want %v", repository, got, want)
		}
	}
}

func TestPolicies_HiddenVerifier(t *testing.T) {
	hidden := OfPolicies(policies("apps cascade app/**", "pay signed app/pay other/**"))
	if hidden.FaultStoppingPush("app/pay") == "" || hidden.FaultStoppingPromotion("app/pay") == "" {
		t.Error("app/pay gets images without the verifier that was meant for it")
	}

	list := policies("pay staged {app,bank}/pay", "lab cascade lab/**", "shop signed app/shop", "apps signed app/**")
	if got := bypassedVerifiers(list); len(got) != 1 || !strings.Contains(got[0], "policy pay comes before policy apps") {
		t.Errorf("the warnings are %q", got)
	}
}
