package registry_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
)

// TestTags_LongList: a registry without pages returns all tags in one response, which may be longer than any
// other response.
func TestTags_LongList(t *testing.T) {
	const tags = 70_000
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasSuffix(r.URL.Path, "/list") {
			return
		}
		_, _ = io.WriteString(w, `{"name":"x","more":{"a":[1,{}]},"tags":[`)
		for i := range tags {
			_, _ = fmt.Fprintf(w, `"%0128d",`, i)
		}
		_, _ = io.WriteString(w, `"last"]}`)
	}))
	defer srv.Close()
	n, last := 0, ""
	for tag, err := range client(t, registry.Config{URL: srv.URL}).Tags(t.Context(), "x") {
		must(t, err)
		n, last = n+1, tag
	}
	if n != tags+1 || last != "last" {
		t.Errorf("%d tags, the last is %q", n, last)
	}
}

func TestTags_Answers(t *testing.T) {
	answer := ""
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/list") {
			_, _ = io.WriteString(w, answer)
		}
	}))
	defer srv.Close()
	c := client(t, registry.Config{URL: srv.URL})
	for _, tc := range []struct{ answer, tags, problem string }{
		{`{"tags":["a","b"],"name":"x"}`, "a b", ""},
		{`{"name":"x","tags":null}`, "", ""},
		{`{"Tags":["a"]}` + "\n", "a", ""},
		{`{}`, "", ""},
		{``, "", "JSON"},
		{`{"tags":["a"`, "", "JSON"},
		{`{"tags":["a"]`, "", "JSON"},
		{`{"tags":["a",1]}`, "", "not a string"},
		{`{"tags":"a"}`, "", "not a list"},
		{`["a"]`, "", "JSON"},
		{`{"tags":["a"]}{}`, "", "follows"},
		{`{"tags":["` + strings.Repeat("a", 2<<20) + `"]}`, "", "exceeds"},
	} {
		answer = tc.answer
		var got []string
		problem := error(nil)
		for tag, err := range c.Tags(t.Context(), "x") {
			if err != nil {
				problem = err
				continue
			}
			got = append(got, tag)
		}
		if strings.Join(got, " ") != tc.tags || (problem == nil) != (tc.problem == "") {
			t.Errorf("%.40s: tags %.40q, %v", tc.answer, got, problem)
		}
		if tc.problem != "" {
			wantIs(t, problem, registry.ErrInvalid)
			wantWords(t, problem, tc.problem)
		}
	}
}
