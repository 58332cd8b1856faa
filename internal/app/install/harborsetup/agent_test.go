package harborsetup

import (
	"slices"
	"testing"

	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
)

func TestAccountNames(t *testing.T) {
	for _, tt := range []struct {
		site, username, chosen string
		want                   []string
	}{
		{"", "", "", []string{"fanout"}},
		{"gd--a", "a-person", "", []string{"fanout-gd-a", "fanout"}},
		{"gd-a", "robot$ci", "", []string{"ci", "fanout-gd-a"}},
		{"gd-a", "robot$fanout-gd-a", "", []string{"fanout-gd-a"}},
		{"gd-a", "robot$ci", "mine", []string{"mine"}},
	} {
		a := agent{config: &config.Config{Site: tt.site}, username: tt.username}
		if got := a.accountNames(tt.chosen, "robot$"); !slices.Equal(got, tt.want) {
			t.Errorf("%+v: got %q", tt, got)
		}
	}
}

func TestChooseAccount(t *testing.T) {
	a := agent{config: &config.Config{Site: "gd-a"}}
	var (
		unused   = &account{login: "unused"}
		own      = &account{login: "own", robot: &harbor.Robot{Description: "agent of fanout at gd-a"}}
		shared   = &account{login: "shared", robot: &harbor.Robot{}, secret: "works"}
		foreign  = &account{login: "foreign", robot: &harbor.Robot{Description: "agent of fanout at gd-b"}}
		disabled = &account{login: "disabled", robot: &harbor.Robot{Disable: true}, secret: "a guess"}
	)
	for _, tt := range []struct {
		candidates []*account
		chosen     bool
		want       *account
		ok         bool
	}{
		{[]*account{own, shared}, false, shared, true},
		{[]*account{unused, own}, false, own, true},
		{[]*account{foreign, unused}, false, unused, true},
		{[]*account{foreign, disabled}, false, foreign, false},
		{[]*account{disabled}, true, disabled, true},
	} {
		if got, ok := a.chooseAccount(tt.candidates, tt.chosen); got != tt.want || ok != tt.ok {
			t.Errorf("got %s and %v, want %s and %v", got.login, ok, tt.want.login, tt.ok)
		}
	}
}
