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

// cpuProfileTime is the duration of the CPU profile.
const cpuProfileTime = 5 * time.Second

// Text returns the source of a plain text file, whose content read returns.
func Text(name string, read func() string) Source {
	return Source{name, func(_ context.Context, r *Redactor) ([]byte, error) {
		return []byte(r.Text(read())), nil
	}}
}

// Message returns the source of a JSON file that contains the protobuf message that read returns.
func Message(name string, read func(context.Context) proto.Message) Source {
	return JSON(name, func(ctx context.Context) ([]byte, error) { return protojson.Marshal(read(ctx)) })
}

// JSON returns the source of a file that contains the JSON document that read returns.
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

// Config returns the source of a file with the parsed configuration, including its defaults. The configuration
// file itself is not used, since its comments may contain secrets.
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

// Metrics returns the source of a file with the metrics, as Prometheus would scrape them.
func Metrics(gatherer prometheus.Gatherer) Source {
	return Text("metrics.txt", func() string {
		var out strings.Builder
		families, err := gatherer.Gather()
		if err != nil {
			fmt.Fprintf(&out, "# Some metrics are missing: %q\n", err)
		}

		for _, family := range families {
			// Gather has already validated the family.
			_, _ = expfmt.MetricFamilyToText(&out, family)
		}
		return out.String()
	})
}

// Goroutines returns the source of a file with the stacks of all goroutines. The chosen format omits the
// arguments of calls, which may be parts of keys.
func Goroutines() Source { return profile("goroutines.txt", "goroutine", 1) }

// HeapProfile returns the source of a profile that shows which code has allocated memory. The profile does not
// include the content of that memory.
func HeapProfile() Source { return profile("heap.pprof", "heap", 0) }

// profile returns the source of the runtime profile of the given kind. format is the debug parameter of
// pprof.Profile.WriteTo: 0 selects the binary format, and 1 selects text.
func profile(name, kind string, format int) Source {
	return Source{name, func(context.Context, *Redactor) ([]byte, error) {
		var out bytes.Buffer
		err := pprof.Lookup(kind).WriteTo(&out, format)
		return out.Bytes(), err
	}}
}

// CPUProfile returns the source of a profile that shows which code uses the CPU. A process can record only one
// CPU profile at a time, so the source fails while another profile is being recorded.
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
