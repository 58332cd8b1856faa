package bugreport

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"runtime/pprof"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"
	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/config"
)

// cpuProfileTime is for how long the use of the processor is sampled.
const cpuProfileTime = 5 * time.Second

// Text is a file of plain text.
func Text(name string, read func() string) Source {
	return Source{name, func(_ context.Context, r *Redactor) ([]byte, error) { return []byte(r.Text(read())), nil }}
}

// Message is a file with a message as JSON.
func Message(name string, read func(context.Context) proto.Message) Source {
	return JSON(name, func(ctx context.Context) ([]byte, error) { return protojson.Marshal(read(ctx)) })
}

// JSON is a file with a JSON document.
func JSON(name string, read func(context.Context) ([]byte, error)) Source {
	return Source{name, func(ctx context.Context, r *Redactor) ([]byte, error) {
		data, err := read(ctx)
		if err != nil {
			return nil, err
		}
		var doc any
		if err := json.Unmarshal(data, &doc); err != nil {
			return nil, err
		}
		return json.MarshalIndent(r.redactDocument(doc), "", "  ")
	}}
}

// Config is the configuration with its defaults. The file itself is not used, since its comments may have secrets.
func Config(cfg *config.Config) Source {
	return Source{"config.yaml", func(_ context.Context, r *Redactor) ([]byte, error) {
		data, err := yaml.Marshal(cfg)
		if err != nil {
			return nil, err
		}
		var doc any
		if err := yaml.Unmarshal(data, &doc); err != nil {
			return nil, err
		}
		return yaml.Marshal(r.redactDocument(doc))
	}}
}

// Metrics is what Prometheus would scrape.
func Metrics(gatherer prometheus.Gatherer) Source {
	return Text("metrics.txt", func() string {
		var out strings.Builder
		families, err := gatherer.Gather()
		if err != nil {
			fmt.Fprintf(&out, "# Some metrics are missing: %q\n", err)
		}
		for _, family := range families {
			_, _ = expfmt.MetricFamilyToText(&out, family) // Gather has checked it
		}
		return out.String()
	})
}

// Goroutines has the stacks of all goroutines. This format omits the arguments of calls, which may be parts of keys.
func Goroutines() Source { return profile("goroutines.txt", "goroutine", 1) }

// HeapProfile shows which code has allocated memory. It has none of that memory's content.
func HeapProfile() Source { return profile("heap.pprof", "heap", 0) }

func profile(name, kind string, format int) Source {
	return Source{name, func(context.Context, *Redactor) ([]byte, error) {
		var out bytes.Buffer
		err := pprof.Lookup(kind).WriteTo(&out, format)
		return out.Bytes(), err
	}}
}

// CPUProfile shows which code uses the processor. A process can record only one at a time.
func CPUProfile() Source {
	return Source{"cpu.pprof", func(ctx context.Context, _ *Redactor) ([]byte, error) {
		var out bytes.Buffer
		if err := pprof.StartCPUProfile(&out); err != nil {
			return nil, err
		}
		wait.Sleep(ctx, cpuProfileTime)
		pprof.StopCPUProfile()
		return out.Bytes(), nil
	}}
}
