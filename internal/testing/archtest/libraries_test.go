package archtest_test

import (
	"os"
	"slices"
	"strings"
	"testing"
)

// usePkg are the folders of internal whose packages may depend on pkg. All others are libraries, which any package can
// import without a cycle.
var usePkg = []string{
	"install", "registry", "rules/budget", "rules/groupconfig", "rules/problem", "rules/pull", "settings", "testing",
	"text/wording", "transport/callerr",
}

func TestLibraries(t *testing.T) {
	needed := map[string]bool{}
	for _, p := range load(t) {
		name, isInternal := strings.CutPrefix(p.ImportPath, module+"/internal/")
		dep := slices.IndexFunc(p.Deps, func(dep string) bool { return below(dep, module+"/pkg") })
		if !isInternal || dep < 0 {
			continue
		}
		folder := slices.IndexFunc(usePkg, func(folder string) bool { return below(name, folder) })
		if folder < 0 {
			t.Errorf("the library internal/%s depends on %s: pass it what it needs, or add it to usePkg", name, p.Deps[dep])
			continue
		}
		needed[usePkg[folder]] = true
	}

	manual, err := os.ReadFile("../../../docs/architecture.md")
	if err != nil {
		t.Fatal(err)
	}
	_, row, _ := strings.Cut(string(manual), "\n| code that builds on `pkg` |")
	row, _, _ = strings.Cut(row, "\n")
	for _, folder := range usePkg {
		if !needed[folder] {
			t.Errorf("internal/%s is a library now: remove it from usePkg and from docs/architecture.md", folder)
		}
		if !strings.Contains(row, "`"+folder+"`") {
			t.Errorf("docs/architecture.md does not say that internal/%s builds on pkg", folder)
		}
	}
}
