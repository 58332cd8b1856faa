package archtest_test

import (
	"go/ast"
	"testing"
)

// TestOnlyRouteAsksAgents: within the agent, only package route creates a client of the admin service.
func TestOnlyRouteAsksAgents(t *testing.T) {
	eachAgentFile(t, checkAdminClients)
	for src, want := range map[string]int{
		"package expiry; var c = adminv1.NewAdminServiceClient(conn)": 1,
		"package admin; var connect = pb.NewAdminServiceClient":       1,
		"package route; var c = adminv1.NewAdminServiceClient(conn)":  0,
	} {
		if got := complaints(t, "sample.go", src, checkAdminClients); len(got) != want {
			t.Errorf("%s: %q", src, got)
		}
	}
}

func checkAdminClients(f *ast.File, complain complain) {
	ast.Inspect(f, func(n ast.Node) bool {
		if sel, ok := n.(*ast.SelectorExpr); ok && sel.Sel.Name == "NewAdminServiceClient" && f.Name.Name != "route" {
			complain(n, "get the client from route.Router")
		}
		return true
	})
}
