package demo

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"time"

	specs "github.com/opencontainers/image-spec/specs-go"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/opencontainers/go-digest"

	"github.com/fanout-io/fanout/internal/registry"
)

// repository is the repository of the sample image.
const repository = "demo/hello"

// These constants determine the size of the sample image's layer.
const (
	sampleProducts = 120
	sampleShops    = 200 // each shop has its own price for each product
	pictureSize    = 24 << 10
)

// tag returns the tag of a version of the sample image. The first version is 0.
func tag(version int) string { return fmt.Sprintf("1.%d", version) }

// ref returns the repository and the tag of a version of the sample image.
func ref(version int) string { return repository + ":" + tag(version) }

// memoryBlob implements registry.BlobSource for a blob that is completely in memory.
type memoryBlob []byte

func (c memoryBlob) Size() int64 { return int64(len(c)) }

func (c memoryBlob) Wait(_ context.Context, off int64) (int64, error) {
	return int64(len(c)) - off, nil
}

func (c memoryBlob) ReadAt(p []byte, off int64) (int, error) {
	return bytes.NewReader(c).ReadAt(p, off)
}

// pushSample builds and pushes a version of the sample image, and returns the total size of its blobs.
func pushSample(ctx context.Context, client *registry.Client, version int) (size int64, err error) {
	layer, diffID, err := sampleLayer(version)
	if err != nil {
		return 0, err
	}
	return pushImage(ctx, client, repository, tag(version), layer, diffID)
}

// pushStub pushes an image that has only one small file. It stands for a further application.
func pushStub(ctx context.Context, client *registry.Client, repo, tagName string) error {
	var packed bytes.Buffer
	tarWriter := tar.NewWriter(&packed)
	if err := errors.Join(addFile(tarWriter, "version", []byte(repo+":"+tagName), time.Time{}), tarWriter.Close()); err != nil {
		return err
	}

	var zipped bytes.Buffer
	gzipWriter := gzip.NewWriter(&zipped)
	_, err := gzipWriter.Write(packed.Bytes())
	if err := errors.Join(err, gzipWriter.Close()); err != nil {
		return err
	}

	_, err = pushImage(ctx, client, repo, tagName, zipped.Bytes(), digest.FromBytes(packed.Bytes()))
	return err
}

// pushImage pushes an image with one layer, and returns the total size of its blobs. diffID is the digest of the
// uncompressed layer.
func pushImage(
	ctx context.Context, client *registry.Client, repo, tagName string, layer []byte, diffID digest.Digest,
) (size int64, err error) {
	config, err := json.Marshal(v1.Image{
		Platform: v1.Platform{OS: "linux", Architecture: "amd64"},
		RootFS:   v1.RootFS{Type: "layers", DiffIDs: []digest.Digest{diffID}},
	})
	if err != nil {
		return 0, err
	}

	configDesc, err := pushBlob(ctx, client, repo, v1.MediaTypeImageConfig, config)
	if err != nil {
		return 0, err
	}
	layerDesc, err := pushBlob(ctx, client, repo, v1.MediaTypeImageLayerGzip, layer)
	if err != nil {
		return 0, err
	}

	manifest := v1.Manifest{
		Versioned: specs.Versioned{SchemaVersion: 2},
		MediaType: v1.MediaTypeImageManifest,
		Config:    configDesc,
		Layers:    []v1.Descriptor{layerDesc},
	}
	raw, err := json.Marshal(manifest)
	if err != nil {
		return 0, err
	}
	m := registry.Manifest{MediaType: manifest.MediaType, Digest: digest.FromBytes(raw).String(), Content: raw}
	return configDesc.Size + layerDesc.Size, client.PutManifest(ctx, repo, tagName, m)
}

// pushBlob uploads a blob to a repository, and returns its descriptor.
func pushBlob(ctx context.Context, client *registry.Client, repo, mediaType string, blob []byte) (v1.Descriptor, error) {
	desc := v1.Descriptor{MediaType: mediaType, Digest: digest.FromBytes(blob), Size: int64(len(blob))}
	_, err := client.PushBlob(ctx, repo, desc.Digest.String(), memoryBlob(blob))
	return desc, err
}

// sampleLayer returns the layer of a web shop, compressed as Docker does, and the digest of the uncompressed
// layer. Each version changes some prices, replaces one picture, and gives all files a new modification time.
// The layer is small, so that even a busy machine computes its deltas in time.
func sampleLayer(version int) (layer []byte, diffID digest.Digest, err error) {
	var zipped bytes.Buffer
	gzipWriter := gzip.NewWriter(&zipped)
	digester := digest.Canonical.Digester()
	tarWriter := tar.NewWriter(io.MultiWriter(gzipWriter, digester.Hash()))

	built := time.Date(2026, 1, 1+version, 0, 0, 0, 0, time.UTC)
	for product := range sampleProducts {
		pricesErr := addFile(tarWriter, fmt.Sprintf("shop/%03d/prices.json", product), samplePrices(product, version), built)
		pictureErr := addFile(tarWriter, fmt.Sprintf("shop/%03d/picture.jpg", product), samplePicture(product, version), built)
		err = errors.Join(err, pricesErr, pictureErr)
	}

	err = errors.Join(err, tarWriter.Close(), gzipWriter.Close())
	return zipped.Bytes(), digester.Digest(), err
}

// addFile writes a regular file into a tar archive.
func addFile(w *tar.Writer, name string, data []byte, modTime time.Time) error {
	header := &tar.Header{Name: name, Mode: 0o644, Size: int64(len(data)), ModTime: modTime}
	_ = w.WriteHeader(header) // if this fails, Write fails too
	_, err := w.Write(data)
	return err
}

// samplePrices returns the prices of a product, as one line of JSON for each shop.
func samplePrices(product, version int) (prices []byte) {
	// The seed does not depend on the version, so most prices stay the same.
	numbers := rand.New(rand.NewPCG(uint64(product), 0))
	for shop := range sampleShops {
		price := numbers.IntN(10000)
		hasDiscount := numbers.IntN(100) < version // each version adds about 1 % of the shops
		if hasDiscount {
			price -= price / 10
		}
		prices = fmt.Appendf(prices, `{"product": %d, "shop": %d, "price": %d}`+"\n", product, shop, price)
	}
	return prices
}

// samplePicture returns the picture of a product, which consists of random bytes. Version N has new pictures
// for the first N products.
func samplePicture(product, version int) []byte {
	var edition byte
	if product < version {
		edition = 1
	}
	seed := [32]byte{byte(product), edition}

	picture := make([]byte, pictureSize)
	_, _ = rand.NewChaCha8(seed).Read(picture) // it never fails
	return picture
}
