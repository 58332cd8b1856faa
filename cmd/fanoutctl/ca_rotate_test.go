package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/keyid"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// rotated is an authority whose rotation is not finished.
type rotated struct {
	t        *testing.T
	dir      string
	old, new uint32
}

func newRotated(t *testing.T) *rotated {
	r := &rotated{t: t, dir: filepath.Join(t.TempDir(), "ca")}
	if err := identity.InitCA(r.dir, "example.com"); err != nil {
		t.Fatal(err)
	}
	r.old = keyid.Short(r.load().Key())
	if got := runCtl(t, "ca", "rotate", "--dir", r.dir); got.code != exitOK {
		t.Fatalf("%+v", got)
	}
	r.new = keyid.Short(r.load().Key())
	return r
}

func (r *rotated) load() *identity.Authority {
	authority, err := identity.LoadAuthority(r.dir, "")
	if err != nil {
		r.t.Fatal(err)
	}
	return authority
}

func (r *rotated) finished() bool { return len(identity.Trusted(r.load().Certificates())) == 1 }

// agent returns an agent of headquarters that knows one site of each kind that is named.
func (r *rotated) agent(kinds ...string) *fake {
	both := []uint32{r.old, r.new}
	onOld := &treev1.AuthorityKeys{Issuers: both[:1], Trusted: both[:1]}
	onNew := &treev1.AuthorityKeys{Issuers: both, Trusted: both}
	sites := map[string]*adminv1.TreeMember{
		"renewed":   {Authorities: onNew, CertificateRenews: true},
		"offline":   {Authorities: onOld, CertificateRenews: true, State: "unreachable"},
		"reissued":  {Authorities: onNew},
		"only-new":  {Authorities: &treev1.AuthorityKeys{Issuers: both, Trusted: both[1:]}},
		"forgotten": {Authorities: onOld},
		"revoked":   {Authorities: onOld, Trouble: &treev1.Trouble{Cause: "unreachable", ExactCause: cause.Revoked}},
		"older":     {CertificateExpires: timestamppb.Now()},
		"renews":    {CertificateExpires: timestamppb.Now(), CertificateRenews: true}, // an older agent
		"foreign":   {Authorities: &treev1.AuthorityKeys{Issuers: []uint32{1}, Trusted: []uint32{1}}},
	}
	group := &adminv1.TreeGroup{Group: "hq"}
	for _, kind := range kinds {
		sites[kind].Site = kind
		group.Members = append(group.Members, sites[kind])
	}
	return &fake{tree: treeOnce(group)}
}

func TestCARotate_FinishChecksTheSites(t *testing.T) {
	for _, c := range []struct {
		sites, flags              string
		refusal                   string
		cutOff, unknown, trustOld string
	}{
		{sites: "renewed offline renews revoked only-new"},
		{sites: "renewed reissued", trustOld: "reissued (hq)"},
		{sites: "renewed forgotten", refusal: "--group hq --site forgotten"},
		{sites: "older", refusal: "their certificates are from: older (hq)"},
		{sites: "foreign", refusal: "does not use this CA"},
		{sites: "forgotten older", flags: "--yes", cutOff: "forgotten (hq)", unknown: "older (hq)", trustOld: "forgotten (hq), older (hq)"},
		{sites: "renewed offline", flags: "--leaked", cutOff: "offline (hq)", trustOld: "offline (hq)"},
	} {
		r := newRotated(t)
		args := append([]string{"ca", "rotate", "--finish", "--dir", r.dir, "-o", "json"}, strings.Fields(c.flags)...)
		got := runCtl(t, append(args, "--server", onSocket(t, r.agent(strings.Fields(c.sites)...)))...)
		if c.refusal != "" {
			if got.code != exitFailed || !strings.Contains(got.err, c.refusal) || !strings.Contains(got.err, "--yes") || r.finished() {
				t.Errorf("%s: %+v; want a refusal with %q", c.sites, got, c.refusal)
			}
			continue
		}
		var doc view.FinishedRotation
		if err := json.Unmarshal([]byte(got.out), &doc); err != nil || !doc.Finished || !doc.Checked || !r.finished() {
			t.Fatalf("%s: %v, %+v", c.sites, err, got)
		}
		if !strings.Contains(got.err, "token create --user NAME --server unix:") {
			t.Errorf("%s: users are not told how to get back in: %s", c.sites, got.err)
		}
		if doc.CutOff.String() != c.cutOff || doc.Unknown.String() != c.unknown || doc.TrustOld.String() != c.trustOld {
			t.Errorf("%s: %s", c.sites, got.out)
		}
		for _, names := range []string{c.cutOff, c.unknown, c.trustOld} {
			if text := doc.Text(view.Style{}); !strings.Contains(text, names) {
				t.Errorf("%s: the text lacks %s:\n%s", c.sites, names, text)
			}
		}
	}
}

// TestCARotate_FinishChoosesItsAgent: files that no agent is known to use need no agent. Otherwise that agent is asked.
func TestCARotate_FinishChoosesItsAgent(t *testing.T) {
	down := "unix:" + filepath.Join(t.TempDir(), "down.sock")
	finish := func(r *rotated, usual, configured string) result {
		if configured != "" {
			text := "site: hq-a\ngroup: hq\ndataDir: /data\nraft: {listen: '127.0.0.1:7401'}\nregistry: {type: none}\n" +
				"fabric: {listen: '127.0.0.1:7400', socket: " + strings.TrimPrefix(configured, "unix:") + "}\n" +
				"tls: {cert: /c, key: /k, ca: /a, trustDomain: example.com}\nauthority: {dir: " + r.dir + "}\n"
			if err := os.WriteFile(filepath.Join(r.dir, "..", "fanoutd.yaml"), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		return runWith(t.Context(), map[string]string{"HOME": t.TempDir(), "FANOUT_SERVER": usual}, "ca", "rotate", "--finish", "--dir", r.dir)
	}
	r := newRotated(t)
	if got := finish(r, down, ""); got.code != exitOK || !strings.Contains(got.err, "the sites were not checked") || !r.finished() {
		t.Errorf("only files: %+v", got)
	}
	if got := finish(r, down, ""); got.code != exitFailed || !strings.Contains(got.err, "no authority but the current one") {
		t.Errorf("again: %+v", got)
	}
	r = newRotated(t)
	if got := finish(r, onSocket(t, r.agent("foreign")), ""); got.code != exitOK || !strings.Contains(got.err, "does not use this CA") {
		t.Errorf("the usual agent is of another fabric: %+v", got)
	}
	r = newRotated(t)
	forgetful := onSocket(t, r.agent("forgotten"))
	if got := finish(r, forgetful, ""); got.code != exitFailed || !strings.Contains(got.err, "forgotten (hq)") {
		t.Errorf("the usual agent: %+v", got)
	}
	if got := finish(r, down, forgetful); got.code != exitFailed || !strings.Contains(got.err, "forgotten (hq)") {
		t.Errorf("the agent that uses the directory: %+v", got)
	}
	if got := finish(r, down, down); got.code != exitFailed || !strings.Contains(got.err, "can't tell") || r.finished() {
		t.Errorf("the agent that uses the directory is down: %+v", got)
	}
}
