package archtest_test

import (
	"go/ast"
	"go/types"
	"slices"
	"testing"
)

// TestRefStateHasOneOwner: only package refs writes the stored state of a ref. Its state in memory is not exported.
func TestRefStateHasOneOwner(t *testing.T) {
	eachAgentFile(t, checkOwners)
	for src, want := range map[string]int{
		"package keeper; func f() { k.Store.PutRefState(ref, st) }": 1,
		"package keeper; var forget = s.DeleteRefState":             1,
		"package refs; func f() { t.Store.PutRefState(ref, st) }":   0,
		"package keeper; type Keeper struct{ *admin.Server }":       1,
	} {
		if got := complaints(t, "sample.go", src, checkOwners); len(got) != want {
			t.Errorf("%s: %q", src, got)
		}
	}
}

// checkOwners also keeps a part from embedding something that has all other parts.
func checkOwners(f *ast.File, complain complain) {
	writers := []string{"PutRefState", "DeleteRefState", "UpdateRefStates"}
	wholes := []string{"*Agent", "*admin.Server", "*local.Site"}
	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.SelectorExpr:
			if slices.Contains(writers, n.Sel.Name) && f.Name.Name != "refs" && f.Name.Name != "store" {
				complain(n, "use a transition of refs.Table instead of "+n.Sel.Name)
			}
		case *ast.StructType:
			for _, field := range n.Fields.List {
				if len(field.Names) == 0 && slices.Contains(wholes, types.ExprString(field.Type)) {
					complain(field, "declare what the part needs, instead of embedding "+types.ExprString(field.Type))
				}
			}
		}
		return true
	})
}
