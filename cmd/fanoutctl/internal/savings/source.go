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

// connect creates the registry client, and returns the manifest of the source. It falls back to plain HTTP
// only if TLS gets no answer, and only for a loopback host or an insecure job.
func (s *source) connect(ctx context.Context, j *Job) (registry.Manifest, error) {
	m, err := s.connectTo(ctx, j, "https://"+s.Host)
	allowsPlainHTTP := j.Insecure || isLoopback(s.Host)
	if allowsPlainHTTP && gotNoAnswer(err) {
		return s.connectTo(ctx, j, "http://"+s.Host)
	}
	return m, err
}

// connectTo sets s.client to a client for registryURL that refuses all writes, and returns the manifest of
// the source.
func (s *source) connectTo(ctx context.Context, j *Job, registryURL string) (m registry.Manifest, err error) {
	s.client, err = registry.New(registry.Config{
		URL:                registryURL,
		CAFile:             j.CAFile,
		InsecureSkipVerify: j.Insecure,
		MayWrite:           func(string) (func(), bool) { return nil, false },
	})
	if err != nil {
		return m, err
	}
	return s.client.Manifest(ctx, s.Repository, cmp.Or(s.Digest, s.Tag))
}

// close closes the connections to the registry, if there are any.
func (s *source) close() {
	if s.client != nil {
		s.client.CloseIdleConnections()
	}
}

// gotNoAnswer reports whether a request has failed before the registry answered. A certificate counts as an
// answer, even if it is not trusted.
func gotNoAnswer(err error) bool {
	if isUntrusted(err) {
		return false
	}
	registryErr, ok := errors.AsType[*registry.Error](err)
	return ok && registryErr.Status == 0 // there was no HTTP response
}

// isUntrusted reports whether err is a failed verification of the registry's certificate.
func isUntrusted(err error) bool { return errors.As(err, new(*tls.CertificateVerificationError)) }

// load connects to the registry, and reads the images of the selected platforms into s.images.
func (s *source) load(ctx context.Context, j *Job, platforms registry.PlatformSelector) error {
	top, err := s.connect(ctx, j)
	if err != nil {
		return err
	}
	if platforms.SelectsNone(top.Content) {
		available := strings.Join(registry.Platforms(top.Content), ", ")
		return fmt.Errorf("it has no image for %s, only for %s", platforms, available)
	}

	manifests, err := s.fetchManifests(ctx, top, platforms)
	if err != nil {
		return err
	}
	// Images needs no platform filter, because it skips the manifests that were not fetched.
	lookUp := func(digest string) ([]byte, error) { return manifests[digest], nil }
	images, err := layerdelta.Images(top.Digest, "" /* platform */, lookUp)
	if err != nil {
		return err
	}

	for _, image := range images {
		if err := s.addImage(ctx, image); err != nil {
			return err
		}
	}
	if len(s.images) == 0 {
		return errors.New("it has no layers")
	}
	return nil
}

// fetchManifests returns the content of top and of its manifests for the selected platforms, by digest.
func (s *source) fetchManifests(
	ctx context.Context, top registry.Manifest, platforms registry.PlatformSelector,
) (map[string][]byte, error) {
	fetch := func(ctx context.Context, digest string) (registry.Manifest, error) {
		if digest == top.Digest {
			return top, nil
		}
		return s.client.Manifest(ctx, s.Repository, digest)
	}

	manifests := map[string][]byte{}
	collect := func(_ *registry.Descriptor, m registry.Manifest, _ registry.Parsed) error {
		manifests[m.Digest] = m.Content
		return nil
	}
	err := platforms.Walk(ctx, fetch, &registry.Descriptor{Digest: top.Digest}, collect)
	return manifests, err
}

// addImage appends an image to s.images, with the normalized name of its platform. It skips attestations,
// which an index lists like images.
func (s *source) addImage(ctx context.Context, image layerdelta.Image) error {
	const attestationPlatform = "unknown/unknown"
	if image.Platform == attestationPlatform {
		return nil
	}

	// An image without a platform would be compared with every image of an index, so consult its config.
	if image.Platform == "" {
		platform, err := s.platformOf(ctx, image.Config)
		if err != nil {
			return err
		}
		image.Platform = platform
	}
	if normalized, err := registry.ParsePlatforms([]string{image.Platform}); err == nil {
		image.Platform = normalized.String()
	}

	s.images = append(s.images, image)
	return nil
}

// imageForPlatformOf returns the first image of s whose platform fits that of other.
func (s *source) imageForPlatformOf(other layerdelta.Image) (layerdelta.Image, bool) {
	for _, image := range s.images {
		if other.Fits(image) {
			return image, true
		}
	}
	return layerdelta.Image{}, false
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
	case s.isTempFileError(err):
		p.Hint = "Set TMPDIR to a directory with space for the unpacked layer."
	}
	return p
}

// isTempFileError reports whether err concerns a temporary file. The only other file is the CA file, which is
// read before the client exists.
func (s *source) isTempFileError(err error) bool {
	_, isFileError := errors.AsType[*fs.PathError](err)
	return isFileError && s.client != nil
}
