package archtest_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/fanout-io/fanout/internal/testing/testcache"
)

const module = "github.com/fanout-io/fanout"

func TestMain(m *testing.M) {
	code := m.Run()
	// "go test" does not know what "go list" and git have read, so it would not notice a new file.
	if err := testcache.DependOn(".gitignore", "go.mod", "cmd", "deploy", "integration", "internal", "pkg", "proto"); err != nil {
		fmt.Fprintln(os.Stderr, "listing the sources:", err)
		code = 1
	}
	os.Exit(code)
}

// onlyIn lists imports that only some packages may use. Tests may import anything.
var onlyIn = []struct {
	imports string   // a path, including everything below it
	in      []string // packages of this module, including everything below them
	why     string
}{
	{"github.com/hashicorp/raft", []string{"pkg/tree"}, "only the tree runs consensus"},
	{"github.com/hashicorp/raft-boltdb", []string{"pkg/tree"}, "only the tree has a raft log"},
	{"go.etcd.io/bbolt", []string{"pkg/store", "pkg/tree", "internal/files/boltfile"},
		"only the store and the raft log have databases"},
	{"github.com/google/go-containerregistry", []string{"internal/registry", "internal/tools/pack", "internal/testing/kube"},
		"registries are accessed through internal/registry, and the other two build images"},
	{"github.com/distribution/distribution", []string{"pkg/registry", "internal/distribution"},
		"only pkg/registry runs a registry"},
	{"github.com/distribution/distribution/v3/registry/handlers", []string{"internal/distribution"},
		"its types slow the build of each package that sees them"},
	{"go.opentelemetry.io", []string{"pkg/tracing", "pkg/agent/internal/testing/agenttest"},
		"traces are sent through pkg/tracing, and tests receive them"},
	{"github.com/coreos/go-oidc", []string{"internal/auth/login"}, "people log in through internal/auth/login"},
	{"golang.org/x/oauth2", []string{"internal/auth/login"}, "people log in through internal/auth/login"},
	{"github.com/expr-lang/expr", []string{"internal/rules/condition"}, "internal/rules/condition bounds the time and memory of expressions"},
	{"github.com/hashicorp/golang-lru", []string{"internal/lru"}, "its generic types slow the build of each package that sees them"},
	{"flag", []string{"cmd", "internal/testing/testcache", "internal/testing/kube"},
		"only commands and test programs read flags"},
	{"github.com/spf13", []string{"cmd", "internal/testing/surface", "internal/testing/manual"},
		"only commands read flags, and tests list them"},
}

// public lists the code that other modules can call. pkg/registry exports internal/registry.
var public = []string{"pkg", "internal/registry"}

// pure packages get all inputs as arguments.
var pure = []string{"pkg/catalog", "pkg/trust", "pkg/reconcile", "pkg/plan", "pkg/access", "internal/rules/condition", "internal/rules/placeholder",
	"internal/rules/keep", "internal/rules/recovery", "internal/rules/notice", "internal/names/grouppath", "internal/files/textfile",
	"internal/files/manifests", "internal/domain/groupconfig", "internal/text/storedtext",
	"internal/names/revocation", "internal/rules/running", "internal/names/digests", "internal/feature",
	"internal/names/pattern", "internal/text/duration", "internal/text/phrase", "internal/names/tagfilter", "internal/names/tagorder", "internal/sorted",
	"internal/names/upgraderef", "internal/verifier"}

// impure lists imports that a pure package may not use.
var impure = []string{
	"os", "net", "math/rand", "crypto/rand", "log", "sync", "context", "runtime", "testing", "syscall",
	"unsafe", "io/fs", "io/ioutil",
}

// harmless lists exceptions from impure.
var harmless = []string{"net/url"}

// impureUses lists functions that a pure package may not use, by package.
var impureUses = map[string][]string{
	"time": {"Now", "Since", "Until", "Sleep", "After", "AfterFunc", "Tick", "NewTimer", "NewTicker", "Local",
		"LoadLocation"},
	"google.golang.org/protobuf/types/known/timestamppb": {"Now"},
}

// environment lists the functions of package os that only commands may use.
var environment = []string{"Getenv", "LookupEnv", "Environ", "ExpandEnv", "Args"}

// badNames do not describe what a package provides.
var badNames = []string{"util", "utils", "common", "types", "models", "helpers", "misc", "base", "shared"}

type pkg struct {
	ImportPath, Name, Dir string
	Standard              bool
	GoFiles               []string
	Imports, Deps         []string
	TestGoFiles           []string
	XTestGoFiles          []string
	TestImports           []string
	XTestImports          []string
}

// rel returns the path within the module, or false for a package of another module.
func (p pkg) rel() (string, bool) { return strings.CutPrefix(p.ImportPath, module+"/") }

// load returns this module's packages, as listed by the go command.
func load(t *testing.T) []pkg {
	t.Helper()
	out, err := goList()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	var pkgs []pkg
	for dec := json.NewDecoder(strings.NewReader(string(out))); ; {
		var p pkg
		if err := dec.Decode(&p); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		pkgs = append(pkgs, p)
	}
	if len(pkgs) < 3 {
		t.Fatalf("go list lists only %d packages", len(pkgs))
	}
	return pkgs
}

// goList runs only once, because it takes a second.
var goList = sync.OnceValues(func() ([]byte, error) {
	cmd := exec.Command("go", "list", "-e",
		"-json=ImportPath,Name,Dir,Standard,GoFiles,Imports,Deps,TestGoFiles,XTestGoFiles,TestImports,XTestImports", "./...")
	cmd.Dir, cmd.Stderr = filepath.Join("..", "..", ".."), os.Stderr
	return cmd.Output()
})

// below reports whether p is root or below it.
func below(p, root string) bool { return p == root || strings.HasPrefix(p, root+"/") }

func belowAny(p string, roots []string) bool {
	return slices.ContainsFunc(roots, func(r string) bool { return below(p, r) })
}

func TestImports(t *testing.T) {
	for _, p := range load(t) {
		from, ok := p.rel()
		if !ok {
			continue
		}
		for _, imported := range p.Imports {
			for _, rule := range onlyIn {
				if below(imported, rule.imports) && !belowAny(from, rule.in) && !below(from, "integration") {
					t.Errorf("%s imports %s: only %s may: %s", from, imported, strings.Join(rule.in, ", "),
						rule.why)
				}
			}
		}
	}
}

// TestPure: pure packages use no clock, randomness, goroutines or I/O, neither directly nor through another
// package of this module.
func TestPure(t *testing.T) {
	found := 0
	for _, p := range load(t) {
		rel, ok := p.rel()
		if !ok || !slices.Contains(pure, rel) {
			continue
		}
		found++
		for _, dep := range p.Deps {
			if to, ours := strings.CutPrefix(dep, module+"/"); ours && !slices.Contains(pure, to) &&
				to != "proto/fanout/catalog/v1" {
				t.Errorf("%s depends on %s, which is not pure", rel, to)
			}
			if below(dep, "google.golang.org/grpc") {
				t.Errorf("%s links %s: stored messages have no services", rel, dep)
			}
		}
		for _, file := range p.GoFiles {
			for _, complaint := range impurities(t, filepath.Join(p.Dir, file), nil) {
				t.Errorf("%s/%s: %s", rel, file, complaint)
			}
		}
	}
	if found != len(pure) {
		t.Errorf("%d of the pure packages %v exist", found, pure)
	}
}

// impurities parses a file, or src if given, and lists what a pure package may not do.
func impurities(t *testing.T, file string, src any) []string {
	t.Helper()
	f, fset := parse(t, file, src)
	var out []string
	complain := func(at token.Pos, what string) {
		out = append(out, "line "+strconv.Itoa(fset.Position(at).Line)+": "+what)
	}
	for _, spec := range f.Imports {
		if p := importPath(spec); belowAny(p, impure) && !slices.Contains(harmless, p) {
			complain(spec.Pos(), "imports "+p)
		} else if spec.Name != nil && spec.Name.Name == "." {
			complain(spec.Pos(), "imports "+p+" without a name, which hides what it uses")
		}
	}
	for p, names := range impureUses {
		for _, sel := range uses(f, p, names) {
			complain(sel.Pos(), "uses "+path.Base(p)+"."+sel.Sel.Name)
		}
	}
	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.GoStmt:
			complain(n.Pos(), "starts a goroutine")
		case *ast.ChanType, *ast.SelectStmt, *ast.SendStmt:
			complain(n.Pos(), "uses a channel")
		}
		return true
	})
	return out
}

func TestPure_RuleBites(t *testing.T) {
	src := `package p
import ("math/rand/v2"; clock "time"; . "strings"; "os"; "net/url")
var now = clock.Now
func f(time interface{ Now() }) { go f(nil); time.Now(); _ = make(chan int); _ = rand.Int(); _ = os.Args; _ = Fields("") }
`
	got := impurities(t, "p.go", src)
	for _, want := range []string{"imports math/rand/v2", "uses time.Now", "imports strings without",
		"imports os", "starts a goroutine", "uses a channel"} {
		if !slices.ContainsFunc(got, func(s string) bool { return strings.Contains(s, want) }) {
			t.Errorf("%q is not reported: %q", want, got)
		}
	}
	if len(got) != 6 {
		t.Errorf("got %q", got)
	}
}

var (
	positions = token.NewFileSet()
	// parsed has the *ast.File of each file on disk, because most rules read the whole module.
	parsed sync.Map
)

// parse parses src, or the file if src is nil.
func parse(t *testing.T, file string, src any) (*ast.File, *token.FileSet) {
	t.Helper()
	if f, found := parsed.Load(file); found && src == nil {
		return f.(*ast.File), positions
	}
	f, err := parser.ParseFile(positions, file, src, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	if src == nil {
		parsed.Store(file, f)
	}
	return f, positions
}

func importPath(spec *ast.ImportSpec) string {
	p, err := strconv.Unquote(spec.Path.Value)
	if err != nil {
		return spec.Path.Value
	}
	return p
}

// uses finds uses of the given names from an imported package, whatever its local name.
func uses(f *ast.File, imported string, names []string) []*ast.SelectorExpr {
	local := ""
	for _, spec := range f.Imports {
		if importPath(spec) == imported {
			local = path.Base(imported)
			if spec.Name != nil {
				local = spec.Name.Name
			}
		}
	}
	if local == "" {
		return nil
	}
	var out []*ast.SelectorExpr
	ast.Inspect(f, func(n ast.Node) bool {
		sel, ok := n.(*ast.SelectorExpr)
		if !ok || !slices.Contains(names, sel.Sel.Name) {
			return true
		}
		if x, ok := sel.X.(*ast.Ident); ok && x.Name == local {
			out = append(out, sel)
		}
		return true
	})
	return out
}

// TestEnvironment: packages do not read the environment and have no init functions.
func TestEnvironment(t *testing.T) {
	for _, p := range load(t) {
		rel, ok := p.rel()
		if !ok || !belowAny(rel, public) {
			continue
		}
		for _, file := range p.GoFiles {
			f, fset := parse(t, filepath.Join(p.Dir, file), nil)
			for _, sel := range uses(f, "os", environment) {
				t.Errorf("%s/%s:%d: os.%s: only commands read flags and environment", rel, file,
					fset.Position(sel.Pos()).Line, sel.Sel.Name)
			}
			for _, decl := range f.Decls {
				if fn, ok := decl.(*ast.FuncDecl); ok && fn.Recv == nil && fn.Name.Name == "init" {
					t.Errorf("%s/%s:%d: an init function: let the owner call it", rel, file,
						fset.Position(fn.Pos()).Line)
				}
			}
		}
	}
}

// commandLogic are packages of commands that know nothing of the command line, the terminal and the connection.
var commandLogic = []string{
	"cmd/fanoutctl/internal/replication", "internal/app/install/harborsetup", "cmd/fanoutctl/internal/kubereport",
}

func TestCommandLogic(t *testing.T) {
	forbidden := []string{"github.com/spf13/cobra", "github.com/spf13/pflag", "golang.org/x/term",
		module + "/cmd/fanoutctl/internal/screen", module + "/cmd/fanoutctl/internal/client"}
	found := 0
	for _, p := range load(t) {
		if rel, _ := p.rel(); slices.Contains(commandLogic, rel) {
			found++
			for _, dep := range p.Deps {
				if belowAny(dep, forbidden) {
					t.Errorf("%s depends on %s: let the command pass in what it needs", rel, dep)
				}
			}
		}
	}
	if found != len(commandLogic) {
		t.Errorf("%d of the packages %v exist", found, commandLogic)
	}
}

// TestTimeZones: the commands know the time zones of plans on every machine, even without a time zone
// database.
func TestTimeZones(t *testing.T) {
	for _, p := range load(t) {
		if rel, ok := p.rel(); ok && slices.Contains([]string{"cmd/fanoutd", "cmd/fanoutctl"}, rel) &&
			!slices.Contains(p.Deps, "time/tzdata") {
			t.Errorf("%s does not link time/tzdata", rel)
		}
	}
}

// TestPackages: every package has a comment and a name that describes what it provides.
func TestPackages(t *testing.T) {
	for _, p := range load(t) {
		rel, ok := p.rel()
		if !ok || len(p.GoFiles)+len(p.TestGoFiles)+len(p.XTestGoFiles) == 0 {
			continue
		}
		if slices.Contains(badNames, p.Name) || slices.Contains(badNames, path.Base(rel)) {
			t.Errorf("%s: name the package after what it provides", rel)
		}
		if below(rel, "proto") {
			continue // described in the .proto files
		}
		files := slices.Concat(p.GoFiles, p.TestGoFiles, p.XTestGoFiles)
		if !slices.ContainsFunc(files, func(file string) bool {
			f, _ := parse(t, filepath.Join(p.Dir, file), nil)
			return f.Doc != nil && len(strings.Fields(f.Doc.Text())) > 3
		}) {
			t.Errorf("%s has no package comment", rel)
		}
	}
}
