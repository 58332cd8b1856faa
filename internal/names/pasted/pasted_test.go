package pasted_test

import (
	"slices"
	"strings"
	"testing"
	"unicode"

	"github.com/fanout-io/fanout/internal/names/pasted"
)

const digestPattern = "sha256:3f9a3f9a3f9a3f9a3f9a3f9a3f9a3f9a3f9a3f9a3f9a3f9a3f9a3f9a3f9a3f9a"

func TestParse(t *testing.T) {
	for text, want := range map[string]struct {
		name   pasted.Name
		string string
	}{
		"team/app":                                 {pasted.Name{Repository: "team/app"}, "team/app"},
		" team/app:2.4.1\n":                        {pasted.Name{Repository: "team/app", Tag: "2.4.1"}, "team/app:2.4.1"},
		"host:5000/team/app:2.4.1":                 {pasted.Name{Host: "host:5000", Repository: "team/app", Tag: "2.4.1"}, "team/app:2.4.1"},
		"localhost/app":                            {pasted.Name{Host: "localhost", Repository: "app"}, "app"},
		"10.0.0.1/team/app:1":                      {pasted.Name{Host: "10.0.0.1", Repository: "team/app", Tag: "1"}, "team/app:1"},
		"[fd00::1]:5000/app:1":                     {pasted.Name{Host: "[fd00::1]:5000", Repository: "app", Tag: "1"}, "app:1"},
		"harbor.example.com/team/app:1":            {pasted.Name{Host: "harbor.example.com", HostIsAmbiguous: true, Repository: "team/app", Tag: "1"}, "harbor.example.com/team/app:1"},
		"docker pull harbor.example.com/app":       {pasted.Name{Host: "harbor.example.com", HostIsAmbiguous: true, Repository: "app"}, "harbor.example.com/app"},
		`image: "host:80/app:1"`:                   {pasted.Name{Host: "host:80", Repository: "app", Tag: "1"}, "app:1"},
		"docker://harbor.example.com/team/app:1":   {pasted.Name{Host: "harbor.example.com", Repository: "team/app", Tag: "1"}, "team/app:1"},
		"team/app@" + digestPattern:                {pasted.Name{Repository: "team/app", Digest: digestPattern}, "team/app@" + digestPattern},
		"host:5000/app:1@" + digestPattern:         {pasted.Name{Host: "host:5000", Repository: "app", Tag: "1", Digest: digestPattern}, "app:1@" + digestPattern},
		digestPattern:                              {pasted.Name{Digest: digestPattern}, digestPattern},
		"http://10.0.0.1:7443/#/ref/team/app:1":    {pasted.Name{Repository: "team/app", Tag: "1"}, "team/app:1"},
		"https://fanout/?x=1#/why/gd-a/team/app:1": {pasted.Name{Repository: "team/app", Tag: "1"}, "team/app:1"},
		"app:": {pasted.Name{Repository: "app:"}, "app:"}, // not a name, and it stays none
		"":     {pasted.Name{}, ""},
		"https://harbor.example.com/harbor/projects/3/repositories/app/artifacts-tab": {
			pasted.Name{Repository: "app", IsHarborPage: true}, "https://harbor.example.com/harbor/projects/3/repositories/app/artifacts-tab"},
		"https://h/harbor/projects/3/repositories/web%252Fapp/artifacts-tab/artifacts/" + digestPattern + "?x=1": {
			pasted.Name{Repository: "web/app", IsHarborPage: true, Digest: digestPattern},
			"https://h/harbor/projects/3/repositories/web%252Fapp/artifacts-tab/artifacts/" + digestPattern + "?x=1"},
	} {
		got := pasted.Parse(text)
		if got.String() != want.string {
			t.Errorf("%q: %q, want %q", text, got, want.string)
		}
		if again := pasted.Parse(got.String()); again.FullRepository() != got.FullRepository() || again.Tag != got.Tag || again.Digest != got.Digest || again.IsHarborPage != got.IsHarborPage {
			t.Errorf("%q: %+v is not what it was: %+v", text, again, got)
		}
		w := want.name
		if got.Host != w.Host || got.HostIsAmbiguous != w.HostIsAmbiguous || got.Repository != w.Repository || got.IsHarborPage != w.IsHarborPage || got.Tag != w.Tag || got.Digest != w.Digest {
			t.Errorf("%q: %+v, want %+v", text, got, w)
		}
	}
}

func FuzzParse(f *testing.F) {
	for _, s := range []string{"host:5000/team/app:1@" + digestPattern, "docker pull a/b", "https://h/harbor/projects/3/repositories/a%252Fb", "a:b:c/d", "@", "://",
		"http://f/#/ref/http://f/#/ref/a:1"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		n := pasted.Parse(s)
		if strings.ContainsFunc(n.String(), unicode.IsSpace) || strings.ContainsAny(n.String(), "\"'`") || strings.Contains(s, "://") {
			return // not a name
		}
		if again := pasted.Parse(n.String()); again.String() != n.String() {
			t.Errorf("%q: %q, then %q", s, n, again)
		}
	})
}

func TestWithoutPull(t *testing.T) {
	for given, want := range map[string]string{
		"where docker pull host/team/app:1":       "where host/team/app:1",
		"why podman pull team/app:1 gd-a -o json": "why team/app:1 gd-a -o json",
		"publish docker pull":                     "publish docker pull", // two repositories
		"where docker":                            "where docker",
		"publish docker pull web":                 "publish docker pull web",
	} {
		if got := pasted.WithoutPull(strings.Fields(given)); !slices.Equal(got, strings.Fields(want)) {
			t.Errorf("%s: %q", given, got)
		}
	}
}
