package surface_test

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/testing/surface"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/plan"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/pkg/web"
	_ "github.com/fanout-io/fanout/proto/fanout/admin/v1" // linked for Protos, as are those that it imports
)

// documents lists all JSON documents, by the commands and routes that write them.
var documents = map[string]any{
	"access can":                        view.Permission{},
	"access list, access apply":         view.Access{},
	"apply":                             view.Applied{},
	"status":                            view.Status{},
	"ca init, ca issue":                 view.Certificate{},
	"ca revoke, ca unrevoke":            view.Revocation{},
	"ca rotate":                         view.RotatedAuthority{},
	"ca rotate --finish":                view.FinishedRotation{},
	"catalog restore, catalog adopt":    view.RestoredCatalog{},
	"bug-report":                        view.BugReport{},
	"restore":                           view.RestoredFiles{},
	"catalog save":                      view.SavedCatalog{},
	"config contexts":                   view.Contexts{},
	"conflicts":                         view.Conflicts{},
	"deletions":                         view.Deletions{},
	"budget":                            view.Budgets{},
	"budget override":                   view.BudgetOverride{},
	"deletions allow and restore":       view.Settled{},
	"clock accept":                      view.AcceptedClock{},
	"describe":                          view.Describe{},
	"diff":                              view.Diff{},
	"doctor":                            view.Doctor{},
	"node check":                        view.Node{},
	"init in a pod":                     view.FirstPod{},
	"epoch accept":                      view.AcceptedEpoch{},
	"events":                            view.Event{},
	"freeze, thaw":                      view.Freeze{},
	"group forget":                      view.ForgottenGroups{},
	"harbor setup":                      view.HarborSetup{},
	"harbor cutover":                    view.Cutover{},
	"harbor import-rules":               view.ImportedRules{},
	"images":                            view.Images{},
	"links":                             view.Links{},
	"login":                             view.Login{},
	"member add":                        view.MemberAdded{},
	"member lead":                       view.Lead{},
	"member list":                       view.Members{},
	"member remove":                     view.MemberRemoved{},
	"plan":                              view.Plans{},
	"policy":                            view.Policies{},
	"promote":                           view.Promotion{},
	"publish":                           view.Publish{},
	"publish -f":                        view.Pin{},
	"publish --existing":                view.Existing{},
	"release diff":                      view.ReleaseDiff{},
	"rollout list":                      view.Rollouts{},
	"rollout show":                      view.Rollout{},
	"get sites":                         view.Picture{}.Sites(),
	"seed export, seed import":          view.Seed{},
	"savings":                           view.Savings{},
	"shadow report":                     view.ShadowReport{},
	"pull-account create":               view.ChangedPullAccount{},
	"pull-account list":                 view.PullAccounts{},
	"fanoutd join":                      view.JoinedSite{},
	"token create":                      view.NewToken{},
	"token delete":                      view.DeletedToken{},
	"token list":                        view.Tokens{},
	"top":                               view.Top{},
	"trust":                             view.SigningKeys{},
	"tree":                              view.Tree{},
	"undo, conflicts settle":            view.Changed{},
	"unpublish":                         view.Unpublish{},
	"verify":                            view.Verify{},
	"version":                           view.Version{},
	"where":                             view.Where{},
	"why":                               view.Why{},
	"audit":                             view.Calls{},
	"init":                              view.FirstSite{},
	"GET /api/v1/events":                web.EventList{},
	"GET /api/v1/images":                web.ImageList{},
	"GET /api/v1/pending":               view.Pending{},
	"GET /api/v1/rollouts/ID/actions":   web.RolloutActions{},
	"GET /api/v1/session":               web.Session{},
	"GET /api/v1/version":               view.ServerVersion{},
	"POST /api/v1/rollouts/ID/VERB":     web.RolloutAction{},
	"GET /api/v1/ that is not answered": web.Trouble{},
}

func TestSurface_JSON(t *testing.T) {
	now := surface.Items{}
	for name, doc := range documents {
		maps.Copy(now, surface.JSON(name, reflect.TypeOf(doc)))
	}
	surface.Check(t, "json", now)
}

// TestSurface_AllDocuments: every type of pkg/view with a schema version is in documents.
func TestSurface_AllDocuments(t *testing.T) {
	known := map[string]bool{}
	for _, doc := range documents {
		known[reflect.TypeOf(doc).Name()] = true
	}
	files, err := filepath.Glob(filepath.Join("..", "..", "..", "pkg", "view", "*.go"))
	if err != nil {
		t.Fatal(err)
	}
	found := 0
	for _, file := range files {
		f, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(f, func(n ast.Node) bool {
			spec, isType := n.(*ast.TypeSpec)
			if !isType {
				return true
			}
			s, isStruct := spec.Type.(*ast.StructType)
			if !isStruct || len(s.Fields.List) == 0 || len(s.Fields.List[0].Names) == 0 ||
				s.Fields.List[0].Names[0].Name != "SchemaVersion" {
				return true
			}
			found++
			if !known[spec.Name.Name] {
				t.Errorf("view.%s is a document: add it to the documents of this test", spec.Name.Name)
			}
			return true
		})
	}
	if found < 25 {
		t.Errorf("only %d documents were found", found)
	}
}

func TestSurface_Protos(t *testing.T) {
	surface.Check(t, "proto", surface.Protos("fanout."))
}

// TestSurface_Configuration: every key is read, and has its default if a file omits it.
func TestSurface_Configuration(t *testing.T) {
	text := "site: hq-a\ngroup: hq\ndataDir: /data\nraft: {listen: '127.0.0.1:7401'}\nfabric: {listen: " +
		"'127.0.0.1:7400'}\nregistry: {type: embedded, listen: '127.0.0.1:5000'}\n"
	cfg, err := config.Parse("test.yaml", []byte(text), func(string) (string, bool) { return "", false })
	if err != nil {
		t.Fatal(err)
	}
	now := surface.YAML(reflect.TypeFor[config.Config]())
	for name := range now {
		if v, ok := valueOf(reflect.ValueOf(cfg), name); ok {
			now.Add(name, fmt.Sprintf("default %q", fmt.Sprint(v)))
		}
	}
	surface.Check(t, "config", now)
}

// valueOf returns the value of a dotted key, or false if the key is in a list or has other keys below it.
func valueOf(v reflect.Value, path string) (any, bool) {
	for name := range strings.SplitSeq(path, ".") {
		v = reflect.Indirect(v)
		if strings.HasSuffix(name, "]") || strings.HasSuffix(name, "}") {
			return nil, false
		}
		t := v.Type()
		for i := range t.NumField() {
			if t.Field(i).Tag.Get("yaml") == name {
				v = v.Field(i)
				break
			}
		}
	}
	return v.Interface(), v.Kind() != reflect.Struct
}

// TestSurface_Files: files with every key and value of the first release are still accepted.
func TestSurface_Files(t *testing.T) {
	files, err := filepath.Glob(filepath.Join("testdata", "files", "*.yaml"))
	if err != nil || len(files) < 6 {
		t.Fatalf("%q, %v", files, err)
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		switch kind, _, _ := strings.Cut(strings.TrimSuffix(filepath.Base(file), ".yaml"), "-"); kind {
		case "fanoutd":
			_, err = config.Parse(file, text, func(string) (string, bool) { return "5000", true })
		case "plan":
			_, err = plan.Parse(file, text, time.LoadLocation)
		case "policies":
			_, _, err = plan.ParsePolicies(file, text)
		default:
			t.Errorf("%s: no parser for this kind of file", file)
		}
		if err != nil {
			t.Errorf("users have such files, so they must stay valid: %v", err)
		}
	}
}
