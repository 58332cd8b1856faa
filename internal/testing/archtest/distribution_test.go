package archtest_test

import (
	"slices"
	"testing"
)

// runRegistries are the packages that run an embedded registry or a whole agent, or whose tests do.
var runRegistries = []string{
	"cmd/fanoutctl", "cmd/fanoutctl/internal/demo", "cmd/fanoutd", "integration", "internal/distribution",
	"internal/registry", "internal/testing/registryfixture", "internal/testing/sim",
	"pkg/agent", "pkg/registry", "pkg/registry/internal/embedded",
}

// TestDistribution: no other package links the distribution registry, which adds seconds to the build of each test program.
func TestDistribution(t *testing.T) {
	pkgs := load(t)
	deps := map[string][]string{}
	for _, p := range pkgs {
		deps[p.ImportPath] = p.Deps
	}
	isDistribution := func(path string) bool { return below(path, "github.com/distribution/distribution") }
	linksDistribution := func(path string) bool {
		return isDistribution(path) || slices.ContainsFunc(deps[path], isDistribution)
	}

	for _, p := range pkgs {
		rel, _ := p.rel()
		imports := slices.Concat(p.Imports, p.TestImports, p.XTestImports)
		through := slices.IndexFunc(imports, linksDistribution)
		allowed := slices.Contains(runRegistries, rel)
		switch {
		case through >= 0 && !allowed:
			t.Errorf("%s links distribution through %s: import the client from internal/registry", rel, imports[through])
		case through < 0 && allowed:
			t.Errorf("%s no longer links distribution: remove it from runRegistries", rel)
		}
	}
}
