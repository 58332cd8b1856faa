package agent

import (
	"fmt"
	"testing"

	"github.com/klauspost/compress/zstd"

	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// chunkedLayer returns a version of a layer with a zstd frame for each of its fifty files. Each version changes one.
func chunkedLayer(version int) (layer []byte) {
	encoder, _ := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1))
	defer encoder.Close()
	for file := range 50 {
		seed := uint64(file)
		if file == version {
			seed += 1000
		}
		layer = encoder.EncodeAll(fmt.Appendf(nil, "%x", registrytest.Bytes(seed, 40_000)), layer)
	}
	return layer
}

func TestDelta_ZstdChunked(t *testing.T) { inWorld(t, testDeltaZstdChunked) }

func testDeltaZstdChunked(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "c", group: "hq/c"})
	hq, city := sites["hq-a"], sites["c"]
	link := hq.throttleLink(hq.name, city.name)
	city.waitServes("app/web:1", hq.push("app/web:1", registrytest.NewImage(1, chunkedLayer(1))))

	before := link.Bytes()
	update := chunkedLayer(2)
	city.waitServes("app/web:2", hq.push("app/web:2", registrytest.NewImage(2, update)))
	if sent := link.Bytes() - before; sent > int64(len(update)/10) {
		t.Errorf("the link has carried %d bytes for a layer of %d", sent, len(update))
	}
}
