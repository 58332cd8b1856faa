package savings

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/url"
	"path"
	"strings"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
	"github.com/fanout-io/fanout/internal/names/pasted"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/text/wording"
)

// maxConfigBytes is the maximum number of bytes that are read from the config of an image.
const maxConfigBytes = 1 << 20

// source is an image or an index in a registry.
type source struct {
	pasted.Name
	client *registry.Client   // set by connect
	images []layerdelta.Image // one image for each selected platform, set by load
}

// parseSource parses the name of an image, and completes it with Docker's defaults.
func parseSource(text string) (*source, error) {
	name := pasted.Parse(text)
	hasBadTag := name.Tag != "" && !registry.ValidTag(name.Tag)
	hasBadDigest := strings.Contains(text, "@") && !registry.ValidDigest(name.Digest)
	if name.IsHarborPage || !registry.ValidRepository(name.Repository) || hasBadTag || hasBadDigest {
		return nil, &advice.Error{
			What:  fmt.Sprintf("%q is not the name of an image", text),
			Usage: true,
			Hint:  "Write HOST/REPOSITORY:TAG or HOST/REPOSITORY@sha256:DIGEST.",
		}
	}

	if name.Host == "" || name.Host == "index.docker.io" {
		name.Host = "docker.io"
	}
	if name.Host == "docker.io" && !strings.Contains(name.Repository, "/") {
		name.Repository = "library/" + name.Repository
	}
	if name.Tag == "" && name.Digest == "" {
		name.Tag = "latest"
	}
	return &source{Name: name}, nil
}

func (s *source) String() string { return pasted.Join(s.Host+"/"+s.Repository, s.Tag, s.Digest) }

// isLoopback reports whether a host, which may have a port, is a loopback name or address.
func isLoopback(host string) bool {
	name := (&url.URL{Host: host}).Hostname()
	return strings.HasSuffix("."+name, ".localhost") || net.ParseIP(name).IsLoopback()
}

// connect creates the registry client, which refuses all writes, and returns the manifest of the source. It
// falls back to plain HTTP only if TLS gets no answer, and only for a loopback host or an insecure job.
func (s *source) connect(ctx context.Context, j *Job) (m registry.Manifest, err error) {
	allowsPlainHTTP := j.Insecure || isLoopback(s.Host)
	for _, scheme := range []string{"https://", "http://"} {
		s.client, err = registry.New(registry.Config{
			URL:                scheme + s.Host,
			CAFile:             j.CAFile,
			InsecureSkipVerify: j.Insecure,
			MayWrite:           func(string) (func(), bool) { return nil, false },
		})
		if err != nil {
			return m, err
		}

		m, err = s.client.Manifest(ctx, s.Repository, cmp.Or(s.Digest, s.Tag))
		registryErr, _ := errors.AsType[*registry.Error](err)
		gotNoResponse := registryErr != nil && registryErr.Status == 0
		connectionFailed := gotNoResponse && !isUntrusted(err)
		if !connectionFailed || !allowsPlainHTTP {
			break
		}
	}
	return m, err
}

// isUntrusted reports whether err is a failed verification of the registry's certificate.
func isUntrusted(err error) bool { return errors.As(err, new(*tls.CertificateVerificationError)) }

// load reads the images of the selected platforms.
func (s *source) load(ctx context.Context, j *Job, platforms registry.PlatformSelector) error {
	topManifest, err := s.connect(ctx, j)
	if err != nil {
		return err
	}
	if platforms.SelectsNone(topManifest.Content) {
		available := strings.Join(registry.Platforms(topManifest.Content), ", ")
		return fmt.Errorf("it has no image for %s, only for %s", platforms, available)
	}

	manifests := map[string][]byte{}
	getManifest := func(ctx context.Context, digest string) (registry.Manifest, error) {
		if digest == topManifest.Digest {
			return topManifest, nil
		}
		return s.client.Manifest(ctx, s.Repository, digest)
	}
	storeManifest := func(_ *registry.Descriptor, image registry.Manifest, _ registry.Parsed) error {
		manifests[image.Digest] = image.Content
		return nil
	}
	err = platforms.Walk(ctx, getManifest, &registry.Descriptor{Digest: topManifest.Digest}, storeManifest)
	if err != nil {
		return err
	}

	// Walk has fetched only the manifests of the selected platforms, and Images skips the others. So Images
	// needs no platform filter. Its error is returned after the loop.
	storedManifest := func(digest string) ([]byte, error) { return manifests[digest], nil }
	images, err := layerdelta.Images(topManifest.Digest, "" /* platform */, storedManifest)
	for _, image := range images {
		if image.Platform == "unknown/unknown" {
			// This is an attestation, and not an image.
			continue
		}
		if image.Platform == "" {
			// Read the platform from the config, or the image would be compared with every image of an index.
			if image.Platform, err = s.platformOf(ctx, image.Config); err != nil {
				return err
			}
		}
		// Normalize the name of the platform.
		if p, err := registry.ParsePlatforms([]string{image.Platform}); err == nil {
			image.Platform = p.String()
		}
		s.images = append(s.images, image)
	}

	if err == nil && len(s.images) == 0 {
		return errors.New("it has no layers")
	}
	return err
}

// platformOf returns the platform that the config of an image names, or "" if it names none.
func (s *source) platformOf(ctx context.Context, config layerdelta.Blob) (string, error) {
	r, err := s.client.OpenBlob(ctx, s.Repository, config.Digest, 0 /* offset */, min(config.Size, maxConfigBytes))
	if err != nil {
		return "", err
	}
	defer r.Close()

	content, err := io.ReadAll(r)
	var c struct{ OS, Architecture, Variant string }
	// A config that is not valid JSON names no platform.
	_ = json.Unmarshal(content, &c)
	return path.Join(c.OS, c.Architecture, c.Variant), err
}

// explain returns err with the name of the source in front, and with a hint if there is one.
func (s *source) explain(err error) error {
	p := &advice.Error{What: s.String() + ": " + wording.Of(err), Err: err}
	switch {
	case errors.Is(err, registry.ErrUnauthorized), errors.Is(err, registry.ErrDenied):
		p.Hint = "Check the name. If the image is private, run: docker login " + s.Host
	case isUntrusted(err):
		p.Hint = "Give the authority of the certificate with --ca-file, or use --insecure."
	case errors.Is(err, registry.ErrUnavailable):
		p.Hint = "Check the host. A registry on another machine needs --insecure for plain HTTP."
	case errors.As(err, new(*fs.PathError)) && s.client != nil:
		p.Hint = "Set TMPDIR to a directory with space for the unpacked layer."
	}
	return p
}
