package archtest_test

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// The rules in this file let whole agents run in the virtual time of testing/synctest.

// outsideAgents lists what the agent links but never runs, with the reason.
var outsideAgents = map[string]string{
	"internal/env":       "it has the real surroundings",
	"pkg/join/ports.go":  "fanoutd join looks for free ports before there is an agent",
	"pkg/join/enroll.go": "fanoutd join tries addresses before there is an agent",
}

// surroundings lists what reaches the real machine, by package.
var surroundings = map[string][]string{
	"net": {"Listen", "ListenConfig", "ListenPacket", "ListenTCP", "ListenUDP", "ListenUnix", "Dial", "Dialer",
		"DialTimeout", "DialTCP", "DialUDP", "DialUnix", "Resolver", "DefaultResolver", "LookupHost", "LookupIP",
		"LookupAddr", "LookupCNAME", "LookupSRV", "ResolveTCPAddr", "Interfaces", "InterfaceAddrs"},
	"net/http":                  {"DefaultClient", "DefaultTransport", "Get", "Head", "Post", "PostForm", "ListenAndServe"},
	"crypto/tls":                {"Dial", "DialWithDialer", "Dialer", "Listen"},
	"syscall":                   {"Statfs"},
	"os/signal":                 {"Notify", "NotifyContext"},
	"github.com/hashicorp/raft": {"NewTCPTransport", "NewTCPTransportWithConfig", "NewTCPTransportWithLogger"},
}

// eachAgentFile calls check for each file of this module that is linked into an agent, and reports its complaints.
func eachAgentFile(t *testing.T, check func(*ast.File, complain), except ...string) {
	t.Helper()
	pkgs := load(t)
	agent := pkgs[slices.IndexFunc(pkgs, func(p pkg) bool { return p.ImportPath == module+"/pkg/agent" })]
	for _, p := range pkgs {
		rel, _ := p.rel()
		if p.ImportPath != agent.ImportPath && !slices.Contains(agent.Deps, p.ImportPath) || outsideAgents[rel] != "" {
			continue
		}
		for _, file := range p.GoFiles {
			if name := path.Join(rel, file); outsideAgents[name] == "" && !slices.Contains(except, name) {
				for _, complaint := range complaints(t, filepath.Join(p.Dir, file), nil, check) {
					t.Errorf("%s:%s", name, complaint)
				}
			}
		}
	}
}

type complain func(at ast.Node, what string)

// complaints parses a file, or src if given, and returns what check complains about, as "LINE: WHAT".
func complaints(t *testing.T, file string, src any, check func(*ast.File, complain)) (out []string) {
	t.Helper()
	f, fset := parse(t, file, src)
	check(f, func(at ast.Node, what string) {
		out = append(out, fmt.Sprintf("%d: %s", fset.Position(at.Pos()).Line, what))
	})
	return out
}

// TestSurroundings: an agent listens, dials and draws random numbers only through internal/env.
func TestSurroundings(t *testing.T) { eachAgentFile(t, checkSurroundings) }

func checkSurroundings(f *ast.File, complain complain) {
	for _, spec := range f.Imports {
		if below(importPath(spec), "math/rand") {
			complain(spec, "use env.Env instead of "+importPath(spec))
		}
	}
	for p, names := range surroundings {
		for _, sel := range uses(f, p, names) {
			complain(sel, "use env.Env instead of "+types.ExprString(sel))
		}
	}
	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.CompositeLit:
			if n.Type != nil && types.ExprString(n.Type) == "http.Transport" {
				complain(n, "use env.Env.Transport instead of http.Transport")
			}
		case *ast.CallExpr:
			if types.ExprString(n.Fun) == "grpc.NewClient" && !strings.HasPrefix(types.ExprString(n.Args[0]), `"passthrough:`) {
				complain(n, "use a passthrough address, so that the dialer resolves the name and not gRPC")
			}
		}
		return true
	})
}

// TestLocks: no function waits while it holds a mutex. A goroutine that waits for the mutex would stop virtual time,
// and could not be canceled. The rule sees one function at a time, and takes a call with a context as a wait.
func TestLocks(t *testing.T) {
	eachAgentFile(t, checkLocks)
}

func checkLocks(f *ast.File, complain complain) {
	ast.Inspect(f, func(n ast.Node) bool {
		if block, ok := n.(*ast.BlockStmt); ok {
			for i, stmt := range block.List {
				if mutex := locked(stmt); mutex != "" {
					checkHeld(mutex, block.List[i+1:], complain)
				}
			}
		}
		return true
	})
}

// locked returns the mutex that a statement locks, or "".
func locked(stmt ast.Stmt) string { return receiver(stmt, "Lock", "RLock") }

// receiver returns x if a statement is x.M() for one of some methods, or "".
func receiver(stmt ast.Stmt, methods ...string) string {
	if e, ok := stmt.(*ast.ExprStmt); ok {
		for _, m := range methods {
			if x, ok := strings.CutSuffix(types.ExprString(e.X), "."+m+"()"); ok {
				return x
			}
		}
	}
	return ""
}

// checkHeld complains about waits in the statements that run before a mutex is unlocked.
func checkHeld(mutex string, stmts []ast.Stmt, complain complain) {
	for _, stmt := range stmts {
		if receiver(stmt, "Unlock", "RUnlock") == mutex {
			return
		}
		ast.Inspect(stmt, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.FuncLit, *ast.GoStmt:
				return false
			case *ast.BlockStmt:
				checkHeld(mutex, n.List, complain)
				return false
			case *ast.CaseClause:
				checkHeld(mutex, n.Body, complain)
				return false
			}
			if waits(n) {
				complain(n, "this waits while "+mutex+" is locked: unlock it first, or use wait.Lock")
			}
			_, isSelect := n.(*ast.SelectStmt)
			return !isSelect
		})
	}
}

// waits reports whether a node may wait for time or the network.
func waits(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.SelectStmt:
		return !slices.ContainsFunc(n.Body.List, func(c ast.Stmt) bool { return c.(*ast.CommClause).Comm == nil })
	case *ast.UnaryExpr:
		return n.Op == token.ARROW
	case *ast.CallExpr:
		name := types.ExprString(n.Fun)
		if slices.Contains([]string{".Sleep", ".Send", ".Recv", ".SendMsg", ".RecvMsg", ".RoundTrip"}, path.Ext(name)) {
			return true
		}
		return len(n.Args) > 0 && strings.HasSuffix(strings.ToLower(types.ExprString(n.Args[0])), "ctx") &&
			!strings.HasPrefix(name, "context.") && path.Ext(name) != ".Log"
	}
	return false
}

func TestVirtualTime_RulesBite(t *testing.T) {
	const head = `package p; import (network "net"; "net/http"); func f() {`
	for body, want := range map[string]int{
		`network.Listen("tcp", ""); _ = new(network.Dialer); network.SplitHostPort("")`: 2,
		`_, _ = http.DefaultClient, &http.Transport{}; var _ *http.Transport`:           2,
		`grpc.NewClient(addr); grpc.NewClient("passthrough:///" + addr)`:                1,
		`mu.Lock(); defer mu.Unlock(); c.Get(ctx); <-done; select { case <-done: }`:     3,
		`mu.RLock(); if x { time.Sleep(1) }; mu.RUnlock(); c.Get(ctx)`:                  1,
		`mu.Lock(); if x { mu.Unlock(); <-done; return }; go c.Get(ctx); mu.Unlock()`:   0,
		`mu.Lock(); select { case <-done: default: }; context.Cause(ctx); mu.Unlock()`:  0,
	} {
		src := head + body + "}"
		got := append(complaints(t, "p.go", src, checkSurroundings), complaints(t, "p.go", src, checkLocks)...)
		if len(got) != want {
			t.Errorf("%s: got %q, want %d complaints", body, got, want)
		}
	}
	if got := complaints(t, "p.go", `package p; import "math/rand/v2"`, checkSurroundings); len(got) != 1 {
		t.Errorf("math/rand: got %q", got)
	}
}
