package join

import (
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	joinv1 "github.com/fanout-io/fanout/proto/fanout/join/v1"

	"github.com/fanout-io/fanout/internal/domain/commonkeys"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newMember(t *testing.T, registry, extra string) *Site {
	s := &Site{Dir: t.TempDir(), Group: "hq", Name: "hq-a", TrustDomain: "example.com", Host: "127.0.0.1",
		Registry: config.Registry{Type: registry}, Checks: &joinv1.RolloutChecks{Origins: []string{"https://metrics.example.com"}}}
	if registry == "harbor" {
		s.Registry.URL = "https://harbor.example.com"
	}
	s.Extra = []byte(strings.ReplaceAll(extra, "DIR", s.Dir))
	return s
}

func parsedConfig(t *testing.T, s *Site) *config.Config {
	t.Helper()
	text, err := s.Config()
	must(t, err)
	c, err := config.Parse(ConfigFile, text, os.LookupEnv)
	must(t, err)
	return c
}

// firstMember has all common keys. Each of its files contains its own name.
func firstMember(t *testing.T) *config.Config {
	s := newMember(t, "harbor", `
mode: shadow
http: {pageURL: "https://fanout.example.com"}
registry: {username: robot, passwordFile: DIR/robot, projects: {quota: 5GiB}}
notify: [{url: "https://chat.example.com/a?b=c#d", format: feishu, secretFile: DIR/chat, group: hq/gd}]
oidc: {issuer: "https://login.example.com", clientID: "007", clientSecretFile: DIR/tls.key, redirectURL: "https://a/login/callback"}
rollouts: {checks: ["https://metrics.example.com"], logins: [{url: "https://metrics.example.com", tokenFile: DIR/token}]}`)
	for _, name := range []string{"robot", "chat", "tls.key", "token"} {
		must(t, os.WriteFile(filepath.Join(s.Dir, name), []byte(name), 0o600))
	}
	return parsedConfig(t, s)
}

// sendKeys gives the keys of a member to a new one. With forged, an agent on the way replaces them.
func sendKeys(t *testing.T, from *config.Config, to *Site, forged bool) error {
	dir := t.TempDir()
	must(t, identity.InitCA(dir, "example.com"))
	authority, err := identity.LoadAuthority(dir, "")
	must(t, err)
	key, err := identity.OwnKey(filepath.Join(to.Dir, identity.KeyFile))
	must(t, err)
	chain, err := authority.IssueWithHosts(identity.ID{Group: "hq", Site: to.Name}, nil, key.Public(), time.Now(), time.Hour)
	must(t, err)
	keys, err := commonkeys.Encode(from)
	must(t, err)
	res := &joinv1.JoinResponse{}
	res.CommonKeys, err = Seal(key.Public(), keys)
	must(t, err)
	res.CommonKeysSignature, err = authority.Sign(res.CommonKeys)
	must(t, err)
	if forged {
		res.CommonKeys, err = Seal(key.Public(), []byte("{}"))
		must(t, err)
	}
	return to.receiveCommonKeys(key, append([]*x509.Certificate{chain[0]}, authority.Certificates()...), res)
}

func TestCommonKeys_MembersAgree(t *testing.T) {
	first := firstMember(t)
	for _, registry := range []string{"harbor", "embedded", "none"} {
		s := newMember(t, registry, "")
		for range 2 { // the join is repeated
			must(t, sendKeys(t, first, s, false))
		}
		got := parsedConfig(t, s)
		for key, sum := range commonkeys.Checksums(got) {
			cannotBeSet := key == "mode" && registry == "embedded"
			if sum != commonkeys.Checksums(first)[key] && !cannotBeSet {
				t.Errorf("%s: %s differs", registry, key)
			}
		}
		if got.OIDC.RedirectURL != "" || got.Registry.Username != "" {
			t.Errorf("%s has the keys of another machine: %+v", registry, got)
		}
		if got.HTTP.PageURL != first.HTTP.PageURL || got.HTTP.Hosts == "" {
			t.Errorf("%s has the keys %+v", registry, got.HTTP)
		}
		requireFiles(t, s.Dir, "chat", "tls.key", "tls.key-2", "token")
	}
}

func requireFiles(t *testing.T, dir string, want ...string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	must(t, err)
	var got []string
	for _, e := range entries {
		got = append(got, e.Name())
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("files (-want +got):\n%s", diff)
	}
}

func TestCommonKeys_OwnKeysWin(t *testing.T) {
	s := newMember(t, "harbor", `{notify: [], rollouts: {checks: []}, oidc: {issuer: "https://other.example.com", clientID: b}}`)
	must(t, sendKeys(t, firstMember(t), s, false))
	if got := parsedConfig(t, s); len(got.Notify)+len(got.Rollouts.Logins) > 0 || got.OIDC.ClientSecretFile != "" {
		t.Errorf("got %+v", got)
	}
	s.Extra = []byte(`oidc: {redirectURL: "https://b/login/callback"}`)
	if got := parsedConfig(t, s).OIDC; got.ClientID != "007" || got.RedirectURL != "https://b/login/callback" {
		t.Errorf("got %+v", got)
	}
}

func TestCommonKeys_HarborAccountStays(t *testing.T) {
	first, s := firstMember(t), newMember(t, "harbor", "")
	first.Rollouts.Logins = []config.CheckLogin{{URL: first.Registry.URL, Username: "robot", PasswordFile: first.Registry.PasswordFile}}
	must(t, sendKeys(t, first, s, false))
	requireFiles(t, s.Dir, "chat", "tls.key", "tls.key-2")
}

func TestCommonKeys_Forged(t *testing.T) {
	if err := sendKeys(t, firstMember(t), newMember(t, "none", ""), true); !errors.Is(err, identity.ErrUntrusted) {
		t.Errorf("got %v", err)
	}
}
