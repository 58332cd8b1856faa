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
	if _, err := all(list[int](t.Context(), c, "/projects", nil)); err == nil || !strings.Contains(err.Error(), "pages") {
		t.Errorf("got %v, want an error about too many pages", err)
	}
}
