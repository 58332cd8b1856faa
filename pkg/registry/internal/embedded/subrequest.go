package embedded

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"strings"

	"github.com/distribution/distribution/v3/registry/api/errcode"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/registry/oci"
)

// manifestTypes is an Accept header for all types of manifests that the distribution registry stores.
var manifestTypes = strings.Join([]string{
	registry.MediaTypeOCIIndex,
	registry.MediaTypeOCIManifest,
	registry.MediaTypeDockerList,
	registry.MediaTypeDockerManifest,
}, ", ")

// manifestStore reads and writes the manifests of one repository on behalf of a client. It passes subrequests to
// an inner handler. They are copies of the client's request, so a notification names that client.
type manifestStore struct {
	handler http.Handler
	request *http.Request
	repo    string
}

// get returns the manifest of a tag or a digest, or registry.ErrNotFound.
func (s manifestStore) get(reference string) (registry.Manifest, error) {
	response := s.send(http.MethodGet, reference, registry.Manifest{})
	if response.status == http.StatusNotFound {
		return registry.Manifest{}, registry.ErrNotFound
	}
	if err := response.expect(http.StatusOK); err != nil {
		return registry.Manifest{}, fmt.Errorf("reading %s: %w", reference, err)
	}

	return registry.Manifest{
		MediaType: oci.MediaType(response.header),
		Digest:    response.header.Get(digestHeader),
		Content:   response.body.Bytes(),
	}, nil
}

// put stores a manifest under a tag.
func (s manifestStore) put(tag string, m registry.Manifest) error {
	if err := s.send(http.MethodPut, tag, m).expect(http.StatusCreated); err != nil {
		return fmt.Errorf("writing %s: %w", tag, err)
	}
	return nil
}

// deleteTag deletes a tag, and leaves its manifest to the garbage collection.
func (s manifestStore) deleteTag(tag string) error {
	if err := s.send(http.MethodDelete, tag, registry.Manifest{}).expect(http.StatusAccepted); err != nil {
		return fmt.Errorf("deleting %s: %w", tag, err)
	}
	return nil
}

// send makes one subrequest. It continues if the client leaves, so that no change of several steps is cut short.
func (s manifestStore) send(method, reference string, body registry.Manifest) *bufferedResponse {
	r := s.request.Clone(context.WithoutCancel(s.request.Context()))
	r.Method = method
	r.URL = &url.URL{Path: "/v2/" + s.repo + "/manifests/" + reference}
	r.RequestURI = r.URL.Path
	r.Body = io.NopCloser(bytes.NewReader(body.Content))
	r.ContentLength = int64(len(body.Content))
	r.Header.Set("Content-Type", body.MediaType)
	r.Header.Set("Accept", manifestTypes)
	r.Header.Del("If-None-Match")
	return serveBuffered(s.handler, r)
}

// bufferedResponse is a response in memory. It is only for requests about manifests, whose size is limited.
type bufferedResponse struct {
	status int
	header http.Header
	body   bytes.Buffer
}

// serveBuffered returns the response of a handler to r.
func serveBuffered(handler http.Handler, r *http.Request) *bufferedResponse {
	response := &bufferedResponse{status: http.StatusOK, header: http.Header{}}
	handler.ServeHTTP(response, r)
	return response
}

// errorResponse returns the response that reports err to a client.
func errorResponse(err error) *bufferedResponse {
	response := &bufferedResponse{header: http.Header{}}
	_ = errcode.ServeJSON(response, err)
	return response
}

func (b *bufferedResponse) Header() http.Header { return b.header }

func (b *bufferedResponse) WriteHeader(status int) { b.status = status }

func (b *bufferedResponse) Write(p []byte) (int, error) { return b.body.Write(p) }

// expect returns an error with the body of the response, unless the response has the given status.
func (b *bufferedResponse) expect(status int) error {
	if b.status == status {
		return nil
	}
	return fmt.Errorf("status %d: %s", b.status, oci.Clean(b.body.String()))
}

// sendTo sends the response to a client.
func (b *bufferedResponse) sendTo(w http.ResponseWriter) {
	maps.Copy(w.Header(), b.header)
	w.WriteHeader(b.status)
	_, _ = w.Write(b.body.Bytes())
}
