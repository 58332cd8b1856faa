package diagnose

import (
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/internal/auth/login/logintest"
)

func TestCheckLogin(t *testing.T) {
	t.Parallel()
	issuer := logintest.New(t)
	p, err := login.New(login.Config{Issuer: issuer.URL, ClientID: logintest.ClientID})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	d := &Doctor{Login: p}
	if got := d.checkLogin(t.Context()); len(got) != 1 || got[0].State != CheckOK {
		t.Errorf("the issuer answers: %+v", got)
	}
	issuer.Down(true)
	if got := d.checkLogin(t.Context()); len(got) != 1 || got[0].State == CheckOK || !strings.Contains(got[0].Fix, "oidc.issuer") {
		t.Errorf("the issuer is away: %+v", got)
	}
	if got := (&Doctor{}).checkLogin(t.Context()); got != nil {
		t.Errorf("without an issuer: %+v", got)
	}
}
