package main

import (
	"slices"
	"testing"
)

func TestImageIDs(t *testing.T) {
	got := parseImageIDs([]byte("'docker-pullable://h:5000/a@sha256:1 h:5000/a@sha256:1\r\n\tdocker://sha256:2 sha256:3' # a comment\n" +
		`["a:1@sha256:4","", "[::1]:5000/a@sha256:5"` + "\n<none>"))
	want := []string{"h:5000/a@sha256:1", "sha256:2", "sha256:3", "a:1@sha256:4", "[::1]:5000/a@sha256:5"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
