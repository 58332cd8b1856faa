package diagnose

import (
	"crypto/ed25519"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/app/install/backup"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/trust"
)

// fileOf returns a new file that was last changed in a year.
func fileOf(t *testing.T, name, content string, year int) string {
	file, at := filepath.Join(t.TempDir(), name), time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC)
	if err := errors.Join(os.WriteFile(file, []byte(content), 0o600), os.Chtimes(file, at, at)); err != nil {
		t.Fatal(err)
	}
	return file
}

func signingKeyFile(t *testing.T, version uint64) string {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	d := &trust.Document{Version: version, Ends: time.Now().Add(time.Hour), Keys: []ed25519.PublicKey{key.Public().(ed25519.PublicKey)}}
	signed, signErr := d.Sign(key)
	data, err := trust.EncodePrivate(key, signed)
	if err := errors.Join(signErr, err); err != nil {
		t.Fatal(err)
	}
	return fileOf(t, "signing.key", string(data), 2020)
}

// TestCompare_Essentials: only the member that lacks something gets a warning, whichever member was asked.
func TestCompare_Essentials(t *testing.T) {
	type change = func(*config.Config)
	same := func(*config.Config) {}
	users := func(content string, year int) change {
		return func(c *config.Config) { c.Registry.Auth.Htpasswd = fileOf(t, "htpasswd", content, year) }
	}
	keys := func(version uint64) change {
		return func(c *config.Config) { c.Trust.Key = signingKeyFile(t, version) }
	}
	beside := func(kind string, hook config.Webhook) change {
		return func(c *config.Config) { c.Registry, c.Webhook = config.Registry{Type: kind, URL: "https://r"}, hook }
	}
	backUp := func(c *config.Config) { _ = backup.RecordSuccess(c.DataDir) }
	hook := config.Webhook{URL: "http://a/hooks/harbor", SecretFile: "secret"}
	for name, tt := range map[string]struct {
		first, second change
		fix           string // of the second member; empty: it lacks nothing
	}{
		"nothing":             {same, same, ""},
		"one makes backups":   {backUp, same, "fanout-backup.timer"},
		"both make backups":   {backUp, backUp, ""},
		"a standby":           {backUp, func(c *config.Config) { c.Raft.Standby = true }, ""},
		"a renewed key":       {keys(2), keys(1), "trust.key from hq-a"},
		"a copied key":        {keys(2), keys(2), ""},
		"no passwords":        {users("a:1\n", 2020), same, "htpasswd from hq-a"},
		"a removed user":      {users("a:1\n", 2021), users("a:1\nb:2\n", 2020), "htpasswd at hq-a"},
		"copied passwords":    {users("a:1\nb:2\n", 2020), users("b:2\na:1\n", 2021), ""},
		"a forgotten setup":   {beside("harbor", hook), beside("harbor", config.Webhook{}), "setup --url https://r --write"},
		"both setups":         {beside("harbor", hook), beside("harbor", hook), ""},
		"one endpoint":        {beside("oci", hook), beside("oci", config.Webhook{}), "notify this agent"},
		"a witness":           {beside("harbor", hook), beside("none", config.Webhook{}), ""},
		"no --registry":       {beside("harbor", hook), func(c *config.Config) { c.Registry.Listen = "127.0.0.1:5000" }, "to use a Harbor"},
		"only one is scraped": {func(c *config.Config) { c.HTTP.Listen = "0.0.0.0:7402" }, same, "http.listen"},
	} {
		answer := func(site string, change change) *adminv1.DoctorResponse {
			c := &config.Config{Site: site, Group: "hq", DataDir: t.TempDir(), HTTP: config.HTTP{Listen: config.DefaultHTTPListen},
				Registry: config.Registry{Type: "embedded", Listen: "192.0.2.1:5000", Auth: config.RegistryAuth{AnonymousPull: true}}}
			change(c)
			return &adminv1.DoctorResponse{Site: site, Essentials: doctorOf(c).Essentials()}
		}
		for asked := range 3 {
			all := []*adminv1.DoctorResponse{answer("hq-a", tt.first), answer("hq-b", tt.second), {Site: "older"}}
			Compare(slices.Concat(all[asked:], all[:asked]))
			got := all[1].GetChecks()
			right := len(got) == 0
			if tt.fix != "" {
				right = len(got) == 1 && strings.Contains(got[0].GetMend(), tt.fix)
			}
			if !right || len(all[0].GetChecks())+len(all[2].GetChecks()) > 0 {
				t.Errorf("%s: %v, %v, %v", name, all[0].GetChecks(), got, all[2].GetChecks())
			}
		}
	}
}

func TestCheckConfig_UnusablePasswords(t *testing.T) {
	c := &config.Config{Registry: config.Registry{Auth: config.RegistryAuth{Htpasswd: fileOf(t, "htpasswd", "bob:plain", 2020)}}}
	namesLine := func(c Check) bool { return c.State == CheckWarn && strings.Contains(c.Detail, "htpasswd:1") }
	if got := doctorOf(c).checkConfig(); !slices.ContainsFunc(got, namesLine) {
		t.Errorf("got %+v", got)
	}
}

func TestCheckRootKey(t *testing.T) {
	for _, tt := range []struct {
		file              string
		members, warnings int
	}{{"root.key", 3, 1}, {"root.key", 1, 0}, {"signing.key", 3, 0}} {
		root := filepath.Join(filepath.Dir(fileOf(t, tt.file, "", 2020)), "root.pub")
		if got := checkRootKey(&config.Config{Trust: config.Trust{Root: root}}, tt.members == 1); len(got) != tt.warnings {
			t.Errorf("%+v: %+v", tt, got)
		}
	}
}
