package origin_test

import (
	"net/url"
	"testing"

	"github.com/fanout-io/fanout/internal/auth/origin"
)

// TestAllows: an address passes if a client would ask a listed host at a listed port, whatever its spelling, and no
// spelling passes for another host.
func TestAllows(t *testing.T) {
	t.Parallel()
	list := []string{"https://metrics.example.com", "http://127.0.0.1:9090", "http://[::1]:9090/", "https://*.ok.example.com:8443", "https://bücher.example"}
	for address, want := range map[string]bool{
		"https://metrics.example.com":               true,
		"https://metrics.example.com/ok?app=web":    true,
		"HTTPS://Metrics.Example.COM.:443/ok":       true,
		"https://ｍetrics.example.com/":              true, // clients send it to the same host
		"http://127.0.0.1:9090/":                    true,
		"http://[::ffff:127.0.0.1]:9090/":           true,
		"http://[0:0:0:0:0:0:0:1]:9090/":            true,
		"https://a.ok.example.com:8443/":            true,
		"https://a.b.ok.example.com:8443/":          true,
		"https://xn--bcher-kva.example/":            true,
		"https://BÜCHER.example/":                   true,
		"http://metrics.example.com/":               false,
		"https://metrics.example.com:8443/":         false,
		"https://metrics.example.com.evil.example/": false,
		"https://evil.example/metrics.example.com":  false,
		"https://metrics.example.com@evil.example/": false,
		"https://metrics.example.com:443@evil/":     false,
		"https://evil.example#metrics.example.com":  false,
		"https://evil.example?@metrics.example.com": false,
		"https://xmetrics.example.com/":             false,
		"https://ok.example.com:8443/":              false,
		"https://.ok.example.com:8443/":             false,
		"https://aok.example.com:8443/":             false,
		"https://a.ok.example.com/":                 false,
		"http://127.1:9090/":                        false,
		"http://127.0.0.1/":                         false,
		"ftp://metrics.example.com/":                false,
		"//metrics.example.com/":                    false,
		"https:metrics.example.com":                 false,
		"":                                          false,
	} {
		u, err := url.Parse(address)
		if err != nil {
			t.Errorf("%s: %v", address, err)
			continue
		}
		if got := origin.Allows(list, u); got != want {
			t.Errorf("%s: %v", address, got)
		}
		if origin.Allows(nil, u) || origin.Allows([]string{"", "*", "https://*", "https://"}, u) {
			t.Errorf("%s is allowed by a list without valid entries", address)
		}
	}
}

func TestCheck(t *testing.T) {
	t.Parallel()
	for _, entry := range []string{"http://a", "https://a.example.com:8443/", "https://*.example.com", "http://10.0.0.1", "http://[fe80::1]:80"} {
		if err := origin.Check(entry); err != nil {
			t.Errorf("%s: %v", entry, err)
		}
	}
	for _, entry := range []string{
		"", "a.example.com", "a.example.com:443", "ftp://a", "https://", "https://*", "https://*.", "https://a.*.com", "https://*a.com",
		"https://*.10.0.0.1", "https://a/ok", "https://a?x", "https://a#x", "https://u@a", "https://a:99999", "https://a:x", "https:// a",
	} {
		if err := origin.Check(entry); err == nil {
			t.Errorf("%q is accepted", entry)
		}
	}
}
