package harbor

import (
	"io"
	"net/http"
	"strings"
	"testing"
)

// fullPages answers each request with a full page.
type fullPages struct{}

func (fullPages) RoundTrip(r *http.Request) (*http.Response, error) {
	page := "[0" + strings.Repeat(",0", pageSize-1) + "]"
	return &http.Response{StatusCode: http.StatusOK, Request: r, Body: io.NopCloser(strings.NewReader(page))}, nil
}

// TestList_Endless: a list that reaches the limit of pages does not count as complete.
func TestList_Endless(t *testing.T) {
	c, err := New(Config{URL: "http://127.0.0.1", Transport: fullPages{}})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := collect(list[int](t.Context(), c, "/projects", nil)); err == nil || !strings.Contains(err.Error(), "pages") {
		t.Errorf("got %v, want an error about too many pages", err)
	}
}

// TestError_OIDC: a refused login names OIDC only for an account that can come from there.
func TestError_OIDC(t *testing.T) {
	for username, want := range map[string]bool{"alice": true, "admin": false, "robot$fanout-hq-a": false} {
		refusal := &Error{Status: http.StatusUnauthorized, Username: username}
		if text := refusal.Error(); strings.Contains(text, "CLI secret") != want {
			t.Errorf("%s: %s", username, text)
		}
	}
}
