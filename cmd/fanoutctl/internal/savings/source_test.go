package savings

import (
	"strings"
	"testing"
)

func TestParse(t *testing.T) {
	digest := "@sha256:" + strings.Repeat("a", 64)
	for text, want := range map[string]string{
		"nginx": "docker.io/library/nginx:latest", "team/app:1": "docker.io/team/app:1",
		"index.docker.io/nginx:1": "docker.io/library/nginx:1", "localhost/app": "localhost/app:latest",
		"host:5000/app" + digest: "host:5000/app" + digest, "example.com/a/b:1" + digest: "example.com/a/b:1" + digest,
		"": "", "App": "", "app:": "", "app:-": "", "app@": "", "app@sha256:ab": "", digest[1:]: "",
	} {
		got := ""
		if s, err := parseSource(text); err == nil {
			got = s.String()
		}
		if got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

func TestIsLocal(t *testing.T) {
	for host, want := range map[string]bool{
		"localhost": true, "a.localhost:5000": true, "127.0.0.1:5000": true, "[::1]:5000": true,
		"notlocalhost": false, "localhost.example.com": false, "10.0.0.1:5000": false,
	} {
		if isLoopback(host) != want {
			t.Errorf("%s: want %t", host, want)
		}
	}
}
