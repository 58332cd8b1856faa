package causes

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/testing/surface"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/agenttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// cityExplainer explains the errors of a site in a city.
func cityExplainer() *Explainer {
	cfg := agenttest.City()
	return &Explainer{Config: cfg, Names: &naming.Names{}, Missing: NewMissing(), Address: cfg.Registry.URL}
}

// TestCauses_HarborWithoutAccount: a command creates the account that an agent beside a Harbor lacks.
func TestCauses_HarborWithoutAccount(t *testing.T) {
	x := cityExplainer()
	x.Config.Registry.Type, x.Config.Registry.Username, x.ConfigFile = "harbor", "", "/srv/sz-a.yaml"
	got := x.Explain(catalog.Ref{}, &registry.Error{Op: string(registry.OpLogin), Status: 401, Code: "UNAUTHORIZED"})
	const want = "as an administrator of Harbor, run at sz-a: fanoutctl harbor setup --url https://registry.sz --config /srv/sz-a.yaml --write"
	if got.GetMend() != want {
		t.Errorf("got %v, want %s", got, want)
	}
}

// TestCauses_OtherNames: advice to change something in the registry has the name that the repository has there.
func TestCauses_OtherNames(t *testing.T) {
	x := cityExplainer()
	x.Names.Rules = naming.RenameRules([]config.Rename{{Match: "**", As: "mirror/**"}})
	for name, err := range map[string]error{
		"create": &registry.Error{Op: string(registry.OpPushBlob), Status: 404, Code: "NAME_UNKNOWN"},
		"right":  &registry.Error{Op: string(registry.OpPushBlob), Status: 403, Code: "DENIED"},
	} {
		if got := x.Explain(catalog.Ref{Repository: "team/app", Tag: "1"}, err); !strings.Contains(got.GetSummary(), " mirror/team/app") || !strings.Contains(got.GetMend(), " mirror/team/app in https://registry.sz") {
			t.Errorf("%s: %v", name, got)
		}
	}
}

// TestCauses_ReferrersNotListed: if the registry fails to list the referrers of an image, nothing is wrong with them.
func TestCauses_ReferrersNotListed(t *testing.T) {
	failed := &registry.Error{Op: string(registry.OpListReferrers), Status: http.StatusInternalServerError}
	left := &LeftOutError{Reasons: []error{fmt.Errorf("listing the referrers of sha256:1: %w", failed)}}
	if got := Exact(cityExplainer().Explain(catalog.Ref{Repository: "team/app", Tag: "1"}, left)); got != "registry-error" {
		t.Errorf("the cause is %s", got)
	}
}

// names returns every cause, and whether it always has a fix.
func names(t *testing.T) map[string]bool {
	t.Helper()
	fixes := map[string]bool{}
	for _, name := range slices.Concat(constantsIn(t, "cause.go"), constantsIn(t, "conditions.go")) {
		fixes[name] = false // only some have a fix
	}
	for _, k := range All {
		fixes[k.Name] = k.fix != ""
	}
	if len(fixes) < 45 {
		t.Fatalf("only %d causes are found", len(fixes))
	}
	return fixes
}

func constantsIn(t *testing.T, file string) (values []string) {
	t.Helper()
	source, err := os.ReadFile(filepath.Join(moduleRoot, "internal/names/cause", file))
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range regexp.MustCompile(`(?m)^\t\w+ += "([a-z-]+)"`).FindAllStringSubmatch(string(source), -1) {
		values = append(values, m[1])
	}
	return values
}

// withoutWider has the new causes of problems for which earlier releases had no cause at all.
var withoutWider = []string{"budget", "clock", "news-withheld", "other-image", "purge-blocked", "record-altered", "record-unsigned"}

// TestSurface_Causes: scripts and older web pages know the causes of earlier releases. So no cause is removed, and a new
// one comes with one that they know.
func TestSurface_Causes(t *testing.T) {
	released, now := surface.Released(t, "causes"), surface.Items{}
	whollyNew := slices.Concat(withoutWider, constantsIn(t, "conditions.go"))
	for name := range names(t) {
		now.Add(name)
		wider := widerCauses[name]
		if released[name] == nil && released[wider] == nil && !slices.Contains(whollyNew, name) {
			t.Errorf("older scripts don't know the cause %q: name in widerCauses the one that they got for this problem, "+
				"instead of %q; if there was none, add it to withoutWider", name, wider)
		}
	}
	surface.Check(t, "causes", now)
}

// TestCauses_InChinese: the web page has a Chinese sentence for each cause, and another one for each fix.
func TestCauses_InChinese(t *testing.T) {
	source, err := os.ReadFile(filepath.Join("..", "..", "..", "..", "web", "assets", "translations.js"))
	if err != nil {
		t.Fatal(err)
	}
	page := map[string][]string{}
	for _, m := range regexp.MustCompile(`(?m)^  "cause\.([a-z-]+)": \["([^"]+)", "([^"]*)"\],$`).FindAllStringSubmatch(string(source), -1) {
		page[m[1]] = m[2:]
	}
	fixes := names(t)
	for word, fix := range fixes {
		switch said := page[word]; {
		case said == nil:
			t.Errorf("translations.js does not have %q", word)
		case fix && said[1] == "":
			t.Errorf("translations.js does not say what to do about %q", word)
		}
	}
	for word := range page {
		if _, ok := fixes[word]; !ok {
			t.Errorf("translations.js has %q, which is not a cause", word)
		}
	}
}

// TestCauses_Redirect: if the certificate of a blob store is not trusted, that store is named, and not the registry.
func TestCauses_Redirect(t *testing.T) {
	x := cityExplainer()
	err := &registry.RedirectError{Host: "store.sz:443", Err: &tls.CertificateVerificationError{Err: x509.UnknownAuthorityError{}}}
	const want = "the certificate of store.sz:443, to which the registry redirects, is not trusted"
	if got := x.Summarize(err); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestCauses_Wider: a new exact cause comes with the wider cause that earlier releases had for it.
func TestCauses_Wider(t *testing.T) {
	got := cityExplainer().Explain(catalog.Ref{Repository: "team/app", Tag: "1"}, &registry.Error{Op: string(registry.OpPutTag), Status: http.StatusBadGateway})
	if got.GetCause() != "registry-error" || got.GetExactCause() != "registry-gateway" {
		t.Errorf("got %v", got)
	}
	known := names(t)
	for exact, wider := range widerCauses {
		for _, word := range []string{exact, wider} {
			if _, exists := known[word]; !exists {
				t.Errorf("%s beside %s: there is no cause %s", exact, wider, word)
			}
		}
	}
}

// TestShadow: a difference in shadow mode is not one that the settings accept for good, and the fix is the cutover.
func TestShadow(t *testing.T) {
	t.Parallel()
	got := Shadow(ShadowAction("sha256:1"), "it is missing there")
	if got.GetCause() != cause.Accepted || got.GetExactCause() != "shadow-mode" || !strings.Contains(got.GetMend(), "harbor cutover") {
		t.Errorf("got %v", got)
	}
}

// TestCauses_Password: what to do about a password depends on why it is not accepted.
func TestCauses_Password(t *testing.T) {
	t.Parallel()
	x := cityExplainer()
	cfg := *x.Config
	cfg.Registry.Username, cfg.Registry.PasswordFile = "fanout", "/root/pw"
	x.Config = &cfg
	for want, why := range map[string]error{
		"write the password of fanout into /root/pw": fs.ErrNotExist,
		"let the user of fanoutd read /root/pw":      &fs.PathError{Op: "open", Path: "/root/pw", Err: syscall.EACCES},
	} {
		c, err := registry.New(registry.Config{Type: registry.TypeOCI, URL: "https://registry.sz", Username: "fanout",
			Password: func() (string, error) { return "", why }, Transport: &pretender{}})
		if err != nil {
			t.Fatal(err)
		}
		err = c.Ping(t.Context())
		if got := x.Explain(catalog.Ref{}, err); got.GetCause() != "credentials" || !strings.HasPrefix(got.GetMend(), want) {
			t.Errorf("got %v, want %s", got, want)
		}
	}
}
