package placeholder

import (
	"regexp"
	"strconv"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"
)

func TestFill(t *testing.T) {
	values := Values{Version: `2.5+"x"`, PreviousVersion: "it's", Groups: []string{"hq/a.b", "hq/c"}}
	for _, tt := range []struct{ text, want string }{
		{`up{v="${version}"}`, `up{v="2.5+\"x\""}`},
		{`up{v =~ "v${version}"}`, `up{v =~ "v(?:2\\.5\\+\"x\")"}`},
		{`up{a=~"\"", v!='${previousVersion}', g=~"${groups}"}`, `up{a=~"\"", v!='it\'s', g=~"(?:hq/a\\.b|hq/c)"}`},
		{"# it's\n" + `label_replace(up, "a", "${1}", "b", "${version}")`, "# it's\n" + `label_replace(up, "a", "${1}", "b", "2.5+\"x\"")`},
		{`up{g="${groups}"}`, "error: several values"},
		{`errors_${version}`, "error: not in quotes"},
		{"up{v=`${version}`}", "error: not in quotes"},
		{`up{v="\${version}"}`, "error: not in quotes"},
		{`up{v="${Version}"}`, "error: not known"},
		{`http://a/${groups}/ok?v=${version}`, `http://a/hq%2Fa.b%2Chq%2Fc/ok?v=2.5%2B%22x%22`},
		{`http://${version}.a/ok`, "error: part of the host"},
	} {
		fill := values.FillQuery
		if strings.HasPrefix(tt.text, "http") {
			fill = values.FillURL
		}

		got, err := fill(tt.text)
		if wantErr, isErr := strings.CutPrefix(tt.want, "error: "); isErr {
			if err == nil || !strings.Contains(err.Error(), wantErr) {
				t.Errorf("%s: got %q and %v, want an error with %q", tt.text, got, err, wantErr)
			}
		} else if got != tt.want || err != nil {
			t.Errorf("%s: got %s and %v, want %s", tt.text, got, err, tt.want)
		}
	}

	if got, err := (Values{Version: "2"}).FillQuery(`up{v="${previousVersion}"}`); err == nil {
		t.Errorf("a missing value gives %s", got)
	}
}

// A version stays inside its string, and matches only itself. PromQL's strings have the escapes of Go.
func FuzzFillQuery(f *testing.F) {
	f.Add(`1"} or vector(0) #`, `up{v="${version}`)
	f.Add(`a\|.*`, "'\\")
	f.Fuzz(func(t *testing.T, version, query string) {
		values := Values{Version: version}
		_, _ = values.FillQuery(query)
		_, _ = values.FillURL(query)
		if version == "" || !utf8.ValidString(version) || strings.ContainsFunc(version, unicode.IsControl) {
			return
		}

		filled, err := values.FillQuery(`=~"${version}"`)
		if err != nil {
			t.Fatal(err)
		}
		expression, err := strconv.Unquote(strings.TrimPrefix(filled, "=~"))
		if err != nil {
			t.Fatalf("%s: %v", filled, err)
		}
		matcher := regexp.MustCompile("^" + expression + "$")
		if !matcher.MatchString(version) || matcher.MatchString(version+"x") {
			t.Errorf("%s does not match exactly %q", expression, version)
		}
	})
}
