package bugreport

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/config"
)

func withoutSecrets() *Redactor { return NewRedactor(&config.Config{}, &env.Env{}) }

// leaks have secrets that the site does not know. Each of these has "hush" in it.
var leaks = []string{
	`Post "https://chat.example/services/T0/B0/hush": EOF`,
	`https://chat.example/open-apis/bot/v2/hook/hush`,
	`https://chat.example/send?key=hush&sign=hush`,
	`https://store.example/v2/blob?a=1\u0026sig=hush`,
	`https://login.example/#hush`,
	`proxy http://ann:hush@hush@proxy.example:3128 refused`,
	"first line\nsocks5://ann:hush@proxy.example",
	`Proxy-Authorization: Negotiate hush`,
	`map[Authorization:[hush] Accept:[*/*]]`,
	`{"Authorization":["Token hush"]}`,
	`Set-Cookie: a=hush; sid=hush`,
	`X-Api-Key: hush`,
	`it refused Bearer hushhush`,
	`{"password": "hush and hush", "access_token":"hush"}`,
	`client_secret=hush`,
	`fanoutd join --token hush`,
	`eyJhush.hush.hush`,
	`ann:$2y$10$hush` + strings.Repeat("a", 49),
	"-----BEGIN EC PRIVATE KEY-----\nhush\nhush\n-----END EC PRIVATE KEY-----",
	"-----BEGIN PRIVATE KEY-----\nhush\nhush",
}

func TestRedactor_Forms(t *testing.T) {
	r := withoutSecrets()
	for _, leak := range leaks {
		for _, text := range []string{leak, "error=" + strconv.Quote(leak)} {
			if got := r.Text(text); strings.Contains(got, "hush") {
				t.Errorf("%s\nbecame %s", text, got)
			}
		}
	}
	for _, text := range []string{
		`Get "https://harbor.example/v2/app/web/manifests/sha256:0123": EOF`,
		`start http://[::1]:5000, or correct registry.passwordFile: /etc/fanout/password`,
		`spiffe://example.com/hq joins again with a new token`,
	} {
		if got := r.Text(text); got != text {
			t.Errorf("%s\nbecame %s", text, got)
		}
	}
}

// TestRedactor_KnowsAllFiles fails for a new key of the configuration that names a file with a secret.
func TestRedactor_KnowsAllFiles(t *testing.T) {
	cfg, dir := &config.Config{}, t.TempDir()
	var all []string
	var fill func(v reflect.Value, key string)
	fill = func(v reflect.Value, key string) {
		switch {
		case v.Kind() == reflect.Struct:
			for field, value := range v.Fields() {
				fill(value, key+field.Name)
			}
		case v.Kind() == reflect.Slice && v.CanSet():
			v.Set(reflect.MakeSlice(v.Type(), 1, 1))
			fill(v.Index(0), key)
		case strings.HasSuffix(key, "File") && !strings.HasSuffix(key, "CAFile"):
			secret := `hush"&` + key
			all = append(all, secret, strconv.Quote(secret))
			v.SetString(filepath.Join(dir, key))
			if err := os.WriteFile(v.String(), []byte(secret+"\n"), 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
	fill(reflect.ValueOf(cfg).Elem(), "")
	got := NewRedactor(cfg, &env.Env{}).Text(strings.Join(all, "\n"))
	if strings.Contains(got, "hush") || !strings.Contains(got, redacted) {
		t.Error(got)
	}
}

func FuzzRedactor(f *testing.F) {
	for _, text := range append(leaks, "http://", "http://:)") {
		f.Add(text)
	}
	r := NewRedactor(&config.Config{Notify: []config.Notify{{URL: "https://chat.example/0123456789ab"}}}, &env.Env{})
	f.Fuzz(func(t *testing.T, text string) {
		if got := r.Text(text + "0123456789ab" + text); strings.Contains(got, "0123456789ab") {
			t.Error(got)
		}
	})
}

func TestArchive_LeavesOutWhatFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		large := func(context.Context, *Redactor) ([]byte, error) {
			return io.ReadAll(io.LimitReader(rand.Reader, MaxBytes*2/3))
		}
		archive, err := Archive(t.Context(), "dir", time.Now(), withoutSecrets(), []Source{
			Text("hangs", func() string { <-t.Context().Done(); return "" }),
			{"fails", func(context.Context, *Redactor) ([]byte, error) { return nil, errors.New("token=hush") }},
			{"first", large},
			{"second", large},
			Text("last", func() string { return "still here" }),
		})
		if err != nil || len(archive) > MaxBytes {
			t.Fatal(len(archive), err)
		}
		r, err := gzip.NewReader(bytes.NewReader(archive))
		if err != nil {
			t.Fatal(err)
		}
		data, _ := io.ReadAll(r)
		for _, want := range []string{"hangs: left out", "fails: left out: token=REDACTED", "dir/first", "second: left out", "still here"} {
			if !bytes.Contains(data, []byte(want)) {
				t.Errorf("the archive lacks %q", want)
			}
		}
	})
}

func TestLog_KeepsTheLatestLinesAndWarnings(t *testing.T) {
	var log Log
	logger := log.Tee(slog.New(slog.NewTextHandler(io.Discard, nil)))
	logger.Warn("early")
	for range tailBytes / 1000 {
		logger.Info(strings.Repeat("x", 1000))
	}
	logger.Info("late")
	logger.Debug("hidden")
	logger.Info(strings.Repeat("x", tailBytes))
	all := log.all.text()
	for word, want := range map[string]bool{"early": false, "late": true, "hidden": false} {
		if strings.Contains(all, word) != want {
			t.Errorf("%q is in the log: %t", word, !want)
		}
	}
	if len(all) > tailBytes || !strings.HasSuffix(log.warnings.text(), "early\n") {
		t.Errorf("the log has %d bytes, and the warnings are %q", len(all), log.warnings.text())
	}
}
