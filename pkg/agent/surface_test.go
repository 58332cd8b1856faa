package agent

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	bolt "go.etcd.io/bbolt"

	"github.com/fanout-io/fanout/internal/testing/surface"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/audit"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/deliver"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/view"
)

// description finds the name and the labels of a metric in what prometheus.Desc prints.
var description = regexp.MustCompile(`^Desc\{fqName: "([^"]+)".*, constLabels: \{(.*)\}, variableLabels: \{(.*)\}\}$`)

// TestSurface_Metrics: the metrics and labels that alerts and dashboards use still exist.
func TestSurface_Metrics(t *testing.T) {
	a, _ := describedMetrics(t)
	descs := make(chan *prometheus.Desc)
	go func() { a.Metrics.Describe(descs); close(descs) }()
	now := surface.Items{}
	for d := range descs {
		m := description.FindStringSubmatch(d.String())
		if m == nil {
			t.Errorf("%s: can't be read", d)
			continue
		}
		if !strings.HasPrefix(m[1], "fanout_") {
			continue // metrics of Go and the process
		}
		now.Add(m[1])
		for label := range strings.SplitSeq(m[2]+","+m[3], ",") {
			if name, _, _ := strings.Cut(label, "="); name != "" {
				now.Add(m[1], "label "+name)
			}
		}
	}
	surface.Check(t, "metrics", now)
}

// TestSurface_HTTP: the routes that registries, probes and scripts call still exist.
func TestSurface_HTTP(t *testing.T) {
	a, _ := describedMetrics(t)
	now := surface.Items{}
	for pattern := range a.routes() {
		now.Add(pattern)
	}
	surface.Check(t, "http", now)
}

// TestSurface_Events: the reasons of events still exist.
func TestSurface_Events(t *testing.T) {
	now := surface.Items{}
	for reason := range eventReasons(t) {
		now.Add(reason)
	}
	surface.Check(t, "events", now)
}

// eventReasons finds the reasons of events in the calls that record them, since no list has them all.
func eventReasons(t *testing.T) map[string]bool {
	reasons := map[string]bool{view.NotKnown: true, view.NotAsked: true, rollout.StepReason("group"): true}
	for _, kind := range rollout.StepKinds {
		reasons[rollout.StepReason(kind)] = true
	}
	for file, f := range parsedFiles(t) {
		ast.Inspect(f, func(n ast.Node) bool {
			if reason := reasonOf(n); reason != nil {
				expr := types.ExprString(reason)
				if text, err := strconv.Unquote(expr); err == nil {
					reasons[text] = true
				} else if !strings.HasPrefix(expr, "StepReason(") && expr != "reason" { // reason is a parameter
					t.Errorf("%s: the reason %s of an event is not written out: add its values to this test", file, expr)
				}
			}
			return true
		})
	}
	return reasons
}

// parsedFiles returns the files of the agent's packages without tests.
func parsedFiles(t *testing.T) map[string]*ast.File {
	t.Helper()
	parsed := map[string]*ast.File{}
	err := filepath.WalkDir(".", func(file string, _ fs.DirEntry, err error) error {
		if err == nil && strings.HasSuffix(file, ".go") && !strings.HasSuffix(file, "_test.go") {
			parsed[file], err = parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
		}
		return err
	})
	must(t, err)
	return parsed
}

// reasonOf returns the reason in a call that records an event, or nil for other calls.
func reasonOf(n ast.Node) ast.Expr {
	call, ok := n.(*ast.CallExpr)
	if !ok {
		return nil
	}
	switch fn := strings.ToLower(types.ExprString(call.Fun)); {
	case strings.HasSuffix(fn, ".normal"), strings.HasSuffix(fn, ".warning"), strings.HasSuffix(fn, ".reporterror"):
		return call.Args[0]
	case strings.HasSuffix(fn, ".events.add"):
		return call.Args[1]
	}
	return nil
}

// keyName matches constants with the key, or the prefix of keys, of stored values or gRPC metadata.
var keyName = regexp.MustCompile(`(Key|Keys|Prefix)$`)

// TestSurface_Stored: an agent finds what earlier versions have stored in its data directory. The catalog is stored as
// protobuf messages, which another list has.
func TestSurface_Stored(t *testing.T) {
	now := surface.Items{}
	for name, doc := range map[string]any{
		"ref": store.RefState{}, "value " + history.MarkerKey: history.Counts{}, "value " + history.DistrustKey: history.Distrust{}, "value " + audit.ScrubKey: audit.ScrubState{},
		"value " + history.BaselinePrefix: history.BaselineEntry{}, "value " + deliver.UploadKeys: deliver.UploadSession{},
	} {
		for key, promises := range surface.JSON(name, reflect.TypeOf(doc)) {
			now.Add(key, promises[0]) // its type; no reader relies on a key that is always there
		}
	}
	for _, f := range parsedFiles(t) {
		ast.Inspect(f, func(n ast.Node) bool {
			if spec, ok := n.(*ast.ValueSpec); ok && len(spec.Values) == 1 && keyName.MatchString(spec.Names[0].Name) {
				if key, err := strconv.Unquote(types.ExprString(spec.Values[0])); err == nil {
					now.Add("key " + key)
				}
			}
			return true
		})
	}
	a, _ := describedMetrics(t)
	for _, bucket := range buckets(t, filepath.Join(a.Config.DataDir, "store", "meta.db")) {
		now.Add("bucket " + bucket)
	}
	surface.Check(t, "stored", now)
}

// buckets lists the buckets of a database that may be open.
func buckets(t *testing.T, file string) (names []string) {
	t.Helper()
	data, err := os.ReadFile(file)
	must(t, err)
	snapshot := filepath.Join(t.TempDir(), "copy.db")
	must(t, os.WriteFile(snapshot, data, 0o600))
	db, err := bolt.Open(snapshot, 0o600, &bolt.Options{ReadOnly: true})
	if err != nil {
		t.Fatalf("%s: %v", file, err)
	}
	defer db.Close()
	err = db.View(func(tx *bolt.Tx) error {
		return tx.ForEach(func(name []byte, _ *bolt.Bucket) error { names = append(names, string(name)); return nil })
	})
	if err != nil {
		t.Fatalf("%s: %v", file, err)
	}
	return names
}
