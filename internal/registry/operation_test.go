package registry_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
)

// TestOperations_AreClosed: the advice for an error depends on the operation, so every request must have one
// of the constants.
func TestOperations_AreClosed(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	constant := regexp.MustCompile(`op: +Op`) // gofmt aligns the values of fields with spaces
	literal, seen := regexp.MustCompile(`(\b[oO]p: +(string\()?"|(manifestCall|blobCall|deletion)\(\s*")[^"]*"`), 0
	for _, f := range files {
		if strings.HasSuffix(f, "_test.go") {
			continue
		}
		content, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		seen += len(constant.FindAll(content, -1))
		if m := literal.Find(content); m != nil {
			t.Errorf("%s: %s is not a constant", f, m)
		}
	}
	if seen < 10 {
		t.Errorf("only %d requests were found", seen)
	}
}

// TestDiskFull checks the responses of registries with a full disk. The distribution registry and Harbor
// report it only in the detail.
func TestDiskFull(t *testing.T) {
	t.Parallel()
	unknown := func(detail string) string {
		return `{"errors":[{"code":"UNKNOWN","message":"unknown error","detail":` + detail + `}]}`
	}
	for name, c := range map[string]struct {
		status     int
		body, says string
		full       bool
	}{
		"an error of Go": {500, unknown(`{"Op":"write","Path":"/var/lib/registry/docker","Err":28}`),
			"write: no space left on device", true},
		"a quota of a file system": {500, unknown(
			`{"Op":"write","Path":"/var/lib/registry/docker","Err":122}`), "write: disk quota exceeded", true},
		"storage driver, version 2": {500, unknown(
			`{"DriverName":"filesystem","Enclosed":{"Op":"mkdir","Path":"/x","Err":28}}`),
			"mkdir: no space left on device", true},
		"storage driver, version 3": {500, unknown(
			`{"driver":"filesystem","detail":"mkdir /x: no space left on device"}`),
			"mkdir /x: no space left on device", true},
		"a text": {500, unknown(`"filesystem: write /x: no space left on device"`),
			"filesystem: write /x: no space left on device", true},
		"MinIO behind it": {500, unknown(
			`{"driver":"s3aws","detail":"XMinioStorageFull: Storage backend has reached its minimum free drive threshold"}`), "XMinioStorageFull", true},
		"another error": {500, unknown(`{"Op":"open","Path":"/x","Err":13}`),
			"open: permission denied", false},
		"nothing": {500, unknown(`{}`), "500 Internal Server Error UNKNOWN", false},
		"somebody's words": {
			400, `{"errors":[{"code":"MANIFEST_INVALID","message":"no space left on device"}]}`,
			"MANIFEST_INVALID", false},
	} {
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/v2/" {
				return
			}
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(c.status)
			_, _ = io.WriteString(w, c.body)
		}))
		t.Cleanup(srv.Close)
		client, err := registry.New(registry.Config{URL: srv.URL})
		must(t, err)
		t.Cleanup(client.CloseIdle)
		_, err = client.Manifest(t.Context(), "team/app", "1")
		if !strings.Contains(err.Error(), c.says) {
			t.Errorf("%s: %v; want %q", name, err, c.says)
		}
		if c.full {
			wantIs(t, err, registry.ErrDiskFull, registry.ErrUnavailable)
		} else {
			wantNot(t, err, registry.ErrDiskFull)
		}
	}
}
