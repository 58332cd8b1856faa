package embedded

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// FuzzAddressOf: no Referer sends a password to another host, or without TLS.
func FuzzAddressOf(f *testing.F) {
	for _, seed := range []string{"", "::", "https://a.test:8443/v2/", "http://a.test/", "https://a.test@b.test/", "//a.test"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, referer string) {
		r := httptest.NewRequest(http.MethodGet, "https://a.test/v2/?"+askedForPort, nil)
		r.Header.Set("Referer", referer)
		if got := addressOf(r); got.Scheme != "https" || !strings.EqualFold(got.Hostname(), "a.test") {
			t.Errorf("the Referer %q gives %s", referer, got)
		}
	})
}
