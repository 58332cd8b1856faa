package main

import (
	"strings"
	"testing"
)

func TestReport(t *testing.T) {
	const in = `go test ./...
{"Action":"build-output","Output":"b.go:1: syntax error\n"}
{"Action":"output","Package":"a","Test":"TestFails","Output":"=== RUN   TestFails\n"}
{"Action":"output","Package":"a","Test":"TestFails","Output":"    a_test.go:1: wrong\n"}
{"Action":"output","Package":"a","Test":"TestPasses","Output":"    a_test.go:2: noise\n"}
{"Action":"pass","Package":"a","Test":"TestPasses"}
{"Action":"fail","Package":"a","Test":"TestFails"}
{"Action":"output","Package":"a","Test":"TestSkips","Output":"    a_test.go:3: noise\n"}
{"Action":"output","Package":"a","Test":"TestSkips","Output":"    a_test.go:4: it needs root\n"}
{"Action":"skip","Package":"a","Test":"TestSkips"}
{"Action":"output","Package":"a","Test":"TestHangs","Output":"panic: test timed out\n"}
{"Action":"run","Package":"a","Test":"TestWaits"}
{"Action":"pause","Package":"a","Test":"TestWaits"}
{"Action":"run","Package":"a","Test":"TestSilent"}
{"Action":"output","Package":"a","Output":"FAIL a\n"}
{"Action":"fail","Package":"a"}
`
	const want = `go test ./...
b.go:1: syntax error
    a_test.go:1: wrong
FAIL a
--- did not end: a TestHangs
panic: test timed out
--- did not end: a TestSilent
`
	var out, skipped strings.Builder
	if err := report(strings.NewReader(in), &out, &skipped); err != nil {
		t.Fatal(err)
	}
	if out.String() != want {
		t.Errorf("got\n%s\nwant\n%s", &out, want)
	}
	if got := skipped.String(); got != "a TestSkips: it needs root\n" {
		t.Errorf("skipped: %q", got)
	}
}
