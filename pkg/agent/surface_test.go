package agent

import (
	"go/ast"
	"go/types"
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
	"github.com/fanout-io/fanout/pkg/store"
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

// keyName matches constants with the key, or the prefix of keys, of stored values or gRPC metadata.
var keyName = regexp.MustCompile(`(Key|Keys|Prefix)$`)

// TestSurface_Stored: an agent finds what earlier versions have stored in its data directory. The catalog is stored as
// protobuf messages, which another list has.
func TestSurface_Stored(t *testing.T) {
	now := surface.Items{}
	for name, doc := range map[string]any{
		"ref": store.RefState{}, "value " + history.MarkerKey: history.MarkerCounters{}, "value " + history.LossKey: history.Loss{}, "value " + audit.ScrubKey: audit.ScrubState{},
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
