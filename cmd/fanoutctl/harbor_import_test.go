package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"maps"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/harbor/rules"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

func TestHarborImportRules(t *testing.T) {
	t.Parallel()
	h, url := startHarbor(t)
	if r := asAdministrator(t, "harbor", "import-rules", "--url", url); r.code != exitFailed || !strings.Contains(r.err, "no enabled replication rule") {
		t.Errorf("without rules: %+v", r)
	}
	h.AddRule(harbortest.Rule{Name: "to-gd", To: h, Address: "https://harbor.gd.example.com", Repositories: "app/**"})
	dir := filepath.Join(t.TempDir(), "rules")
	r := asAdministrator(t, "harbor", "import-rules", "--url", url, "--dir", dir)
	if r.code != 0 || !strings.Contains(r.out, filepath.Join(dir, "to-to-gd.yaml")) {
		t.Fatalf("%+v", r)
	}
	text, err := os.ReadFile(filepath.Join(dir, "to-to-gd.yaml"))
	if err != nil || !strings.Contains(string(text), `- "app/**" # to-gd`) {
		t.Errorf("%s, %v", text, err)
	}
	// The command in the file for the first site names that file, and so does the output.
	first, _, _ := strings.Cut(strings.TrimPrefix(r.out[strings.Index(r.out, "  fanoutctl init"):], "  "), "\n")
	own, err := os.ReadFile(first[strings.LastIndex(first, " ")+1:])
	if err != nil || !strings.Contains(string(own), "\n#   "+first+"\n") {
		t.Errorf("%q: %v\n%s", first, err, own)
	}
	// A file can be used for the first site as it is.
	password := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(password, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	files, _ := filepath.Glob(filepath.Join(dir, "*.yaml"))
	for _, file := range files {
		if strings.Contains(file, "to-gd") {
			continue
		}
		r := runCtl(t, "init", "--site", "hq-a", "--host", "127.0.0.1", "--settings", file, "--registry-username", "robot$fanout", "--registry-password-file", password, "--print")
		if r.code != 0 || !strings.Contains(r.out, "url: "+url) || !strings.Contains(r.out, "existing: publish") || !strings.Contains(r.out, "username: robot$fanout") {
			t.Errorf("%+v", r)
		}
	}
	if r := asAdministrator(t, "harbor", "import-rules", "--url", url, "--dir", dir); r.code != exitFailed || !strings.Contains(r.err, "not overwritten") {
		t.Errorf("again: %+v", r)
	}
}

// TestHarborImportRules_Sets: three realistic sets of rules arrive whole from Harbor's API, with all that the conversion
// uses.
func TestHarborImportRules_Sets(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"star", "tiers", "messy"} {
		text, err := os.ReadFile(filepath.Join("..", "..", "pkg", "harbor", "rules", "testdata", name+".json"))
		if err != nil {
			t.Fatal(err)
		}
		type set struct {
			URL          string
			Policies     json.RawMessage
			Repositories []string
		}
		var sets []set
		if err := json.Unmarshal(text, &sets); err != nil {
			t.Fatal(err)
		}
		var harbors []*harbortest.Harbor
		args := []string{"harbor", "import-rules", "--dir", filepath.Join(t.TempDir(), "rules"), "--url"}
		for _, s := range sets {
			h, url := startHarbor(t)
			harbors, args = append(harbors, h), append(args, url)
			text = bytes.ReplaceAll(text, []byte(strconv.Quote(s.URL)), []byte(strconv.Quote(url)))
		}
		var want []rules.Harbor
		if err := errors.Join(json.Unmarshal(text, &sets), json.Unmarshal(text, &want)); err != nil {
			t.Fatal(err)
		}
		for i, s := range sets {
			if err := harbors[i].LoadRules(cmp.Or(string(s.Policies), "[]")); err != nil {
				t.Fatal(err)
			}
			for _, repo := range s.Repositories {
				harbors[i].PutManifest(repo, "1", "application/vnd.oci.image.manifest.v1+json", []byte("{}"))
			}
		}
		files, err := rules.ConvertInto(args[3], want)
		if err != nil {
			t.Fatal(err)
		}
		if r := asAdministrator(t, args...); r.code != 0 {
			t.Errorf("%s: %+v", name, r)
		}
		for _, f := range files {
			got, err := os.ReadFile(filepath.Join(args[3], f.Name()))
			if err != nil || !bytes.Equal(got, f.Text) {
				t.Errorf("%s: %v: got\n%s\nwant\n%s", name, err, got, f.Text)
			}
		}
	}
}

// TestHarborImportRules_Logins: each Harbor can have a password of its own.
func TestHarborImportRules_Logins(t *testing.T) {
	t.Parallel()
	const second = "another password"
	first, url := startHarbor(t)
	first.AddRule(harbortest.Rule{Name: "to-gd", To: first, Address: "https://harbor.gd.example.com", Repositories: "app/**"})
	other := httptest.NewServer(harbortest.New(harbortest.Config{AdministratorPassword: second}))
	t.Cleanup(other.Close)
	dir := t.TempDir()
	var files []string
	for i, password := range []string{harbortest.AdministratorPassword, second} {
		files = append(files, filepath.Join(dir, strconv.Itoa(i)))
		if err := os.WriteFile(files[i], []byte(password), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, tt := range []struct {
		env  map[string]string
		args []string
		code int
		want string
	}{
		{nil, []string{"--password-file", files[0], "--password-file", files[1]}, 0, ""},
		{map[string]string{harborPasswordVariable: harbortest.AdministratorPassword, harborPasswordVariable + "_2": second}, nil, 0, ""},
		{map[string]string{harborPasswordVariable + "_2": second}, []string{"--username", "admin"}, exitUsage, "the password of admin at " + url + " is missing"},
		{nil, []string{"--password-file", files[0]}, exitFailed, other.URL},
		{nil, []string{"--password-file", files[0], "--username", "a", "--username", "b", "--username", "c"}, exitUsage, "there are 3 logins"},
	} {
		env := map[string]string{"HOME": dir}
		maps.Copy(env, tt.env)
		r := runWith(t.Context(), env, append([]string{"harbor", "import-rules", "--dir", filepath.Join(t.TempDir(), "rules"), "--url", url, other.URL}, tt.args...)...)
		if r.code != tt.code || !strings.Contains(r.err, tt.want) {
			t.Errorf("%v %q: %+v", tt.env, tt.args, r)
		}
	}
}

// TestInit_Settings refuses a file that contradicts the flags, or is no configuration.
func TestInit_Settings(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"labels: {tier: a}\nsite: other\n": "line 2: site follows from how the site joins", "- a\n": "no keys with values", "a: b: c\n": "yaml",
	} {
		file := filepath.Join(t.TempDir(), "f.yaml")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if r := runCtl(t, "init", "--site", "hq-a", "--settings", file, "--print"); r.code != exitFailed || !strings.Contains(r.err, want) || !strings.Contains(r.err, file) {
			t.Errorf("%q: %+v", text, r)
		}
	}
}

// TestInit_SettingsFiles: the agent finds the files of the registry's login wherever it is started.
func TestInit_SettingsFiles(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "f.yaml")
	text := "registry: {type: oci, url: 'http://" + closedPort(t) + "', username: u, passwordFile: pw}\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	password, err := filepath.Abs("pw")
	if err != nil {
		t.Fatal(err)
	}
	r := runCtl(t, "init", "--site", "hq-a", "--host", "127.0.0.1", "--settings", file, "--print")
	if !strings.Contains(r.out, "passwordFile: "+password) {
		t.Errorf("%+v", r)
	}
}
