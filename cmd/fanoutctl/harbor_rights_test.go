package main

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// setUpHarbor runs harbor setup, which must succeed, and returns what it prints.
func setUpHarbor(t *testing.T, url, config string, args ...string) string {
	t.Helper()
	r := asAdministrator(t, append([]string{"harbor", "setup", "--url", url, "--config", config}, args...)...)
	if r.code != 0 {
		t.Fatalf("%+v", r)
	}
	return r.out
}

// wantDelivery checks that the account can create a project, push and list, and that a failed upload leaves nothing.
func wantDelivery(t *testing.T, h *harbortest.Harbor, url string) {
	t.Helper()
	c, err := registry.New(registry.Config{Type: registry.TypeHarbor, URL: url, Username: h.Username(),
		Password: func() (string, error) { return h.Password(), nil }})
	if err != nil {
		t.Fatal(err)
	}
	defer c.CloseIdle()
	content := []byte(`{"schemaVersion":2,"mediaType":"` + registry.MediaTypeOCIIndex + `","manifests":[]}`)
	if err := c.PutManifest(t.Context(), "app/web", "1", registry.Manifest{MediaType: registry.MediaTypeOCIIndex, Content: content}); err != nil {
		t.Fatal(err)
	}
	var listed []string
	for name, err := range c.Repositories(t.Context()) {
		listed = append(listed, fmt.Sprint(name, " ", err))
	}
	if fmt.Sprint(listed) != "[app/web <nil>]" {
		t.Errorf("repositories: %v", listed)
	}
	h.AddFault(harbortest.Fault{Match: harbortest.On(http.MethodPut, "/uploads/"), Times: 1, Status: http.StatusForbidden, Code: "DENIED"})
	if _, err := c.PushBlob(t.Context(), "app/web", registry.DigestOf(content), registrytest.Whole(content)); err == nil || h.Sessions() != 0 {
		t.Errorf("a refused upload: %v, and %d stay open", err, h.Sessions())
	}
}

// TestHarborSetup_Versions: in each version the account gets the rights that work there, and more after an upgrade.
func TestHarborSetup_Versions(t *testing.T) {
	t.Parallel()
	for version, lacks := range map[string]string{
		"v2.5.0": "project create, catalog read, robot list, project read, quota read",
		"v2.7.4": "project create, catalog read, robot list, project read, quota read",
		"v2.8.0": "project create, catalog read, robot list", "v2.9.5": "project create, catalog read, robot list",
		"v2.10.0": "robot list, quota read", "v2.10.1": "robot list", "v2.11.2": "robot list", "v2.12.0": "", "v3.0.0": "", "dev": "",
	} {
		t.Run(version, func(t *testing.T) {
			t.Parallel()
			h, url := startHarbor(t)
			h.Turn(func(k *harbortest.Knobs) { k.Version = version })
			config := writeConfig(t, t.TempDir(), "")
			out := setUpHarbor(t, url, config, "--write")
			var named []string
			for _, r := range harbor.AgentRights(true) {
				if strings.Contains(out, "  "+r.String()+": ") {
					named = append(named, r.String())
				}
			}
			if strings.Join(named, ", ") != lacks {
				t.Errorf("it should name %q:\n%s", lacks, out)
			}
			changes(h)
			if out := setUpHarbor(t, url, config); len(changes(h)) > 0 {
				t.Errorf("again: %s", out)
			}
			wantDelivery(t, h, url)
			h.Turn(func(k *harbortest.Knobs) { k.Version = "" })
			if out := setUpHarbor(t, url, config); strings.Contains(out, " added ") != (lacks != "") {
				t.Errorf("after an upgrade: %s", out)
			}
		})
	}
}

// TestHarborSetup_HarmfulRights: an account with rights that do not work in this version is repaired. A Harbor that is too
// old is left alone.
func TestHarborSetup_HarmfulRights(t *testing.T) {
	t.Parallel()
	h, url := startHarbor(t)
	config := writeConfig(t, t.TempDir(), "")
	setUpHarbor(t, url, config, "--write")
	for _, step := range [][2]string{{"v2.9.5", "catalog read"}, {"v2.10.0", "quota read"}} {
		h.Turn(func(k *harbortest.Knobs) { k.Version = step[0] })
		contains(t, setUpHarbor(t, url, config, "--dry-run"), "The right "+step[1]+" would be removed")
		contains(t, setUpHarbor(t, url, config), "The right "+step[1]+" is now removed")
		wantDelivery(t, h, url)
	}
	h.Turn(func(k *harbortest.Knobs) { k.Version = "v2.4.3" })
	changes(h)
	r := asAdministrator(t, "harbor", "setup", "--url", url, "--config", config)
	if r.code != exitFailed || !strings.Contains(r.err, "v2.4.3, and fanout needs v2.5.0") || len(changes(h)) > 0 {
		t.Errorf("%+v", r)
	}
}

// TestHarborSetup_Expiry: the command says what it does about an expiry, keeps the password, and touches its file.
func TestHarborSetup_Expiry(t *testing.T) {
	t.Parallel()
	h, url := startHarbor(t)
	dir := t.TempDir()
	config, file := writeConfig(t, dir, ""), filepath.Join(dir, "registry-password")
	setUpHarbor(t, url, config, "--write")
	password, longAgo := h.Password(), time.Unix(1e9, 0)
	for _, tt := range []struct {
		days        int
		disabled    bool
		says, later string // later is what the next run says; empty: nothing of an expiry
	}{
		{-1, false, "The account's expiry was DAY, and is now set to never.", ""},
		{10, false, "The account's expiry was DAY, and is now set to never.", ""},
		{90, true, "The account was disabled, and is now enabled.", "The account expires on DAY."},
	} {
		expiry := time.Now().UTC().AddDate(0, 0, tt.days)
		dated := strings.NewReplacer("DAY", expiry.Format(time.DateOnly)).Replace
		h.SetAccount(tt.disabled, expiry)
		if err := os.Chtimes(file, longAgo, longAgo); err != nil {
			t.Fatal(err)
		}
		contains(t, setUpHarbor(t, url, config), dated(tt.says))
		if info, err := os.Stat(file); err != nil || info.ModTime().Equal(longAgo) || secretIn(t, file) != password {
			t.Errorf("%d days: the file has %v, %v", tt.days, info, err)
		}
		wantDelivery(t, h, url)
		if out := setUpHarbor(t, url, config); !strings.Contains(out, dated(tt.later)) || tt.later == "" && strings.Contains(out, "The account") {
			t.Errorf("%d days, again: %s", tt.days, out)
		}
	}
}
