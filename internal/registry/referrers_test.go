package registry_test

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// TestListReferrers_Invalid: unusable entries are reported, and do not hide the others.
func TestListReferrers_Invalid(t *testing.T) {
	subject := registry.DigestOf([]byte("subject"))
	entry := func(digest string, size int) string {
		return fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":%d}`, registry.MediaTypeOCIManifest, digest,
			size)
	}
	index := func(entries ...string) string {
		return fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"manifests":[%s]}`, registry.MediaTypeOCIIndex,
			strings.Join(entries, ","))
	}
	one, two := registry.DigestOf([]byte("one")), registry.DigestOf([]byte("two"))
	long := "sha512:" + strings.Repeat("b", 128)
	for _, tt := range []struct {
		name, api, tag string
		want           []string
		invalid        []string
	}{
		{"API", index(entry(one, 5), entry(long, 5), entry(two, 5)), "", []string{one, two}, []string{long}},
		{"fallback tag", "", index(entry(long, 5), `{"digest":7}`, entry(one, 5)), []string{one},
			[]string{long, `{"digest":7}`}},
		{"both", index(entry(one, 5), entry(long, 5)), index(entry(two, 5), entry(long, 5)), []string{one, two},
			[]string{long}},
		{"size", "", index(entry(one, -1), entry(two, 5)), []string{two}, []string{one}},
		{"no list", index(entry(one, 5)), `{"schemaVersion":2,"manifests":{}}`, []string{one},
			[]string{"not a list of referrers"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				body := tt.tag
				switch {
				case r.URL.Path == "/v2/":
					return
				case strings.Contains(r.URL.Path, "/referrers/"):
					body = tt.api
				}
				if body == "" {
					w.WriteHeader(http.StatusNotFound)
					return
				}
				w.Header().Set("Content-Type", registry.MediaTypeOCIIndex)
				_, _ = w.Write([]byte(body))
			}))
			t.Cleanup(srv.Close)
			list, err := client(t, registry.Config{URL: srv.URL}).ListReferrers(t.Context(), "app/web", subject)
			if err != nil {
				t.Fatal(err)
			}
			var got []string
			for _, d := range list.Referrers {
				got = append(got, d.GetDigest())
			}
			if diff := cmp.Diff(sorted(tt.want), got); diff != "" {
				t.Errorf("(-want +got)\n%s", diff)
			}
			if len(list.Invalid) != len(tt.invalid) {
				t.Errorf("%v is reported, want %q", list.Invalid, tt.invalid)
			}
			for _, words := range tt.invalid {
				if !strings.Contains(errors.Join(list.Invalid...).Error(), words) {
					t.Errorf("%v says nothing of %s", list.Invalid, words)
				}
			}
		})
	}
}

// TestListReferrers_WebPage: a registry without the referrers API may return a web page instead of a 404. Then
// the fallback tag alone lists the referrers.
func TestListReferrers_WebPage(t *testing.T) {
	t.Parallel()
	subject, signature := registry.DigestOf([]byte("subject")), registry.DigestOf([]byte("signature"))
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case strings.Contains(r.URL.Path, "/referrers/"):
			w.Header().Set("Content-Type", "text/html; charset=utf-8")
			_, _ = w.Write([]byte("<!DOCTYPE html><title>Packages</title>"))
		case strings.Contains(r.URL.Path, "/manifests/"):
			w.Header().Set("Content-Type", registry.MediaTypeOCIIndex)
			_, _ = fmt.Fprintf(w, `{"schemaVersion":2,"mediaType":%q,"manifests":[{"mediaType":%q,"digest":%q,"size":5}]}`,
				registry.MediaTypeOCIIndex, registry.MediaTypeOCIManifest, signature)
		}
	}))
	t.Cleanup(srv.Close)
	c := client(t, registry.Config{URL: srv.URL})
	list, err := c.ListReferrers(t.Context(), "app/web", subject)
	if err != nil {
		t.Fatal(err)
	}
	if len(list.Referrers) != 1 || list.Referrers[0].GetDigest() != signature || len(list.Invalid) > 0 {
		t.Errorf("got %v, want only %s", list, signature)
	}
	if has, err := c.HasReferrersAPI(t.Context(), "app/web", subject); err != nil || has {
		t.Errorf("HasReferrersAPI is %t, %v", has, err)
	}
}

func sorted(s []string) []string { return slices.Sorted(slices.Values(s)) }

// TestReferrers_OldHarbor: before version 2.8, Harbor answers 401 for the referrers API. That is remembered, and is not
// taken for a refused password, whichever type the registry has in the configuration.
func TestReferrers_OldHarbor(t *testing.T) {
	for _, kind := range []string{registry.TypeHarbor, registry.TypeOCI} {
		h, c := harbor(t, harbortest.Config{Knobs: harbortest.Knobs{Version: "v2.7.4"}},
			func(cfg *registry.Config) { cfg.Type = kind })
		h.SetProject("app", harbortest.Project{})
		for range 3 {
			if has, err := c.HasReferrersAPI(t.Context(), "app/web", registry.DigestOf(nil)); has || err != nil {
				t.Errorf("%s: %v, %v", kind, has, err)
			}
		}
		asked := h.Requests()
		if i := slices.IndexFunc(asked, func(r harbortest.Request) bool { return strings.Contains(r.Path, "/referrers/") }); i != len(asked)-1 {
			t.Errorf("%s: %v", kind, asked)
		}
	}
}
