package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/config"
)

// TestInit_NextSteps: the commands that follow are about an image that headquarters publishes, and in shadow mode about the
// comparison.
func TestInit_NextSteps(t *testing.T) {
	t.Parallel()
	_, url := startHarbor(t)
	for _, tt := range []struct{ settings, want string }{
		{"publish: {repositories: ['app/**']}", "/app/app:1\n  fanoutctl where app/app:1\n"},
		{"publish: {repositories: ['app/**'], exclude: ['**/app']}", "fanoutctl publish app/web:1\n"},
		{"publish: {repositories: ['**']}", "/library/app:1\n"},
		{"publish: {repositories: ['[ab]pp/**']}", "/REPOSITORY:TAG\n"},
		{"mode: shadow\npublish: {repositories: ['app/**']}", "\n  fanoutctl shadow report --url " + url + "\n"},
	} {
		m := aMachine(t)
		file := filepath.Join(m.home, "settings.yaml")
		if err := os.WriteFile(file, []byte(tt.settings), 0o600); err != nil {
			t.Fatal(err)
		}
		r := m.init("", "--site", "hq-a", "--registry", url, "--settings", file)
		if shadow := strings.HasPrefix(tt.settings, "mode"); r.code != 0 || !strings.Contains(r.out, tt.want) || strings.Contains(r.out, "docker push") == shadow {
			t.Errorf("%s:\n%+v", tt.settings, r)
		}
	}
}

func TestExampleRepository(t *testing.T) {
	t.Parallel()
	for pattern, want := range map[string]string{
		"**": "team/app", "*": "team", "*/*": "team/app", "*/web": "team/web", "**/web": "team/web", "{app,base}/**": "app/app", "prod/*-api": "prod/app-api",
		"prod/web": "prod/web", "v?/**": "va/app", "[": "", "{a,b": "",
	} {
		if got := exampleRepository(config.Publish{Repositories: []string{pattern}}, "team"); got != want {
			t.Errorf("%s: %q, want %q", pattern, got, want)
		}
	}
}
