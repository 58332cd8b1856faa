package web

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"math"
	"net/http"
	"strconv"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/names/pasted"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// errLimitReached stops a stream of responses once the requested number of entries has arrived. It is not
// reported to the client.
var errLimitReached = errors.New("enough")

// Trouble is the document that the API returns for an error. It is unrelated to the protobuf message of the
// same name.
type Trouble struct {
	// Code is the gRPC code, such as "NotFound".
	Code string `json:"code"`
	// Message describes the error.
	Message string `json:"message"`
	// ExactCause identifies the error, such as "verifier-runs". It is empty if the agent names no cause.
	ExactCause string `json:"exactCause,omitempty"`
	// Sentences contains Message in a form that can be translated.
	Sentences view.Sentences `json:"sentences,omitzero"`
}

// errorDocument converts an error, which is usually a gRPC status, to its document.
func errorDocument(err error) Trouble {
	st, isStatus := status.FromError(err)
	if !isStatus && errors.Is(err, context.DeadlineExceeded) {
		st = status.FromContextError(err)
	}

	doc := Trouble{Code: st.Code().String(), Message: view.Clean(st.Message())}

	// An agent may attach the message in a form that can be translated, and its cause.
	for _, detail := range st.Details() {
		switch detail := detail.(type) {
		case *sentence.Sentence:
			doc.Sentences.Message = view.SentenceOf(doc.Message, detail)
		case *treev1.Trouble:
			doc.ExactCause = cmp.Or(detail.GetExactCause(), detail.GetCause())
		}
	}
	return doc
}

// httpStatus returns the HTTP status code for a gRPC error code.
func httpStatus(c codes.Code) int {
	switch c {
	case codes.NotFound:
		return http.StatusNotFound
	case codes.InvalidArgument:
		return http.StatusBadRequest
	case codes.FailedPrecondition, codes.AlreadyExists:
		return http.StatusConflict
	case codes.Unavailable, codes.ResourceExhausted:
		return http.StatusServiceUnavailable
	case codes.PermissionDenied, codes.Unauthenticated:
		return http.StatusForbidden
	case codes.DeadlineExceeded:
		return http.StatusGatewayTimeout
	}
	return http.StatusInternalServerError
}

// ImageList is the document of /api/v1/images.
type ImageList struct {
	view.Images
	// More means that there are more images than requested.
	More bool `json:"more"`
}

// EventList is the document of /api/v1/events.
type EventList struct {
	SchemaVersion int          `json:"schemaVersion"`
	Events        []view.Event `json:"events"`
}

// routes returns the handlers for the page and for the documents, keyed by their patterns for http.ServeMux.
func (s *Server) routes() map[string]http.HandlerFunc {
	routes := map[string]http.HandlerFunc{
		"GET /{$}": func(w http.ResponseWriter, r *http.Request) {
			s.serveFile(w, r, s.indexFile(r))
		},
		"GET /assets/{name}": func(w http.ResponseWriter, r *http.Request) {
			s.serveFile(w, r, r.PathValue("name"))
		},
		"GET /api/v1/watch": s.watch,
	}

	hasLogins := s.cfg.Readers != nil
	if hasLogins {
		for pattern, document := range s.readerRoutes() {
			routes[pattern] = s.documentHandler(document)
		}
	}

	// A reader is the person who uses the page. Each reader has a Fabric that returns only what they may view.
	for pattern, document := range fabricDocuments {
		routes["GET /api/v1/"+pattern] = s.documentHandler(func(r *http.Request, reader *Reader) (any, error) {
			return document(r, reader.Fabric)
		})
	}
	return routes
}

// fabricDocuments has the function that returns each document, by the document's path below /api/v1/.
var fabricDocuments = map[string]func(*http.Request, Fabric) (any, error){
	"tree":          getTree,
	"where":         getWhere,
	"pending":       getPending,
	"why":           getWhy,
	"rollouts":      listRollouts,
	"rollouts/{id}": getRollout,
	"links":         listLinks,
	"images":        listImages,
	"events":        listEvents,
	"conflicts":     listConflicts,
	"deletions":     listDeletions,
	"version":       getVersion,
	"versions":      getBoard,
}

func getTree(r *http.Request, f Fabric) (any, error) {
	req := &adminv1.TreeRequest{Group: r.FormValue("group")}
	resp, err := lastResponse(r.Context(), f.Tree, req)
	if err != nil {
		return nil, err
	}
	return view.TreeOf(resp), nil
}

func getWhere(r *http.Request, f Fabric) (any, error) {
	req := &adminv1.WhereRequest{Ref: r.FormValue("ref"), Running: true}
	resp, err := lastResponse(r.Context(), f.Where, req)
	if err != nil {
		return nil, err
	}
	return view.WhereOf(resp), nil
}

func getPending(r *http.Request, f Fabric) (any, error) {
	req := &adminv1.PendingRequest{Site: r.FormValue("site")}
	resp, err := lastResponse(r.Context(), f.Pending, req)
	if err != nil {
		return nil, err
	}
	return view.PendingOf(resp), nil
}

func getWhy(r *http.Request, f Fabric) (any, error) {
	resp, err := f.Why(r.Context(), &adminv1.WhyRequest{Ref: r.FormValue("ref"), Site: r.FormValue("site")})
	if err != nil {
		return nil, err
	}
	return view.WhyOf(resp), nil
}

func listRollouts(r *http.Request, f Fabric) (any, error) {
	resp, err := lastResponse(r.Context(), f.Rollouts, &adminv1.RolloutsRequest{})
	if err != nil {
		return nil, err
	}
	return view.RolloutsOf(resp), nil
}

func getRollout(r *http.Request, f Fabric) (any, error) {
	req := &adminv1.RolloutsRequest{Id: r.PathValue("id"), Versions: true}
	resp, err := lastResponse(r.Context(), f.Rollouts, req)
	if err != nil {
		return nil, err
	}
	return rolloutOf(resp), nil
}

func listLinks(r *http.Request, f Fabric) (any, error) {
	return fetchLinks(r.Context(), f, r.FormValue("group"))
}

func listEvents(r *http.Request, f Fabric) (any, error) {
	doc := EventList{SchemaVersion: view.SchemaVersion, Events: []view.Event{}}
	err := f.Events(r.Context(), &adminv1.EventsRequest{}, func(e *adminv1.EventsResponse) error {
		doc.Events = append(doc.Events, view.EventOf(e))
		return nil
	})
	return doc, err
}

func listConflicts(r *http.Request, f Fabric) (any, error) {
	resp, err := f.Conflicts(r.Context())
	return view.ConflictsOf(resp), err
}

func listDeletions(r *http.Request, f Fabric) (any, error) {
	resp, err := f.Deletions(r.Context())
	return view.DeletionsOf(resp), err
}

func getVersion(r *http.Request, f Fabric) (any, error) {
	v, err := f.Version(r.Context())
	return view.ServerVersion{Version: v.GetVersion(), Site: v.GetSite(), Group: v.GetGroup()}, err
}

// documentHandler returns a handler that identifies the reader, calls document, and writes the result or the
// error as JSON.
func (s *Server) documentHandler(document func(*http.Request, *Reader) (any, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		reader, err := s.readerOf(r)
		if err != nil {
			writeError(w, r, err)
			return
		}

		doc, err := document(r, reader)
		if err != nil {
			writeError(w, r, err)
			return
		}
		writeJSON(w, r, http.StatusOK, doc)
	}
}

// writeError writes the document of an error, with the HTTP status code that fits it.
func writeError(w http.ResponseWriter, r *http.Request, err error) {
	code := httpStatus(status.Code(err))
	if errors.Is(err, errNotLoggedIn) {
		code = http.StatusUnauthorized
	}
	writeJSON(w, r, code, errorDocument(err))
}

// lastResponse calls a streaming method of a Fabric, and returns its last message. It is an error if there is no
// message.
func lastResponse[Request, Response any](
	ctx context.Context, method func(context.Context, *Request, func(*Response) error) error, req *Request,
) (*Response, error) {
	var last *Response
	err := method(ctx, req, func(resp *Response) error {
		last = resp
		return nil
	})
	if err != nil {
		return nil, err
	}

	if last == nil {
		return nil, status.Error(codes.Internal, "the response was empty")
	}
	return last, nil
}

// rolloutOf converts the response to a request for one rollout. It returns an empty document unless the
// response has exactly one rollout.
func rolloutOf(r *adminv1.RolloutsResponse) view.Rollout {
	if len(r.GetRollouts()) != 1 {
		return view.Rollout{}
	}

	list := view.RolloutsOf(r)
	doc := view.RolloutOf(r.GetRollouts()[0], r.GetSites(), list.AsOf)
	doc.Versions = list.Rollouts[0].Versions
	doc.PreviousRelease = list.Rollouts[0].PreviousRelease
	doc.SharedWith = r.GetShared()
	doc.WithoutWave = r.GetWithoutWave()
	doc.HalfWay = r.GetHalfWay()
	return doc
}

// listImages returns the document of /api/v1/images. The parameters "repository" and "contains" filter the
// images, and "limit" limits their number. "all" adds signature tags and deleted refs. The images are sorted
// by name, unless "sort" is "newest".
func listImages(r *http.Request, f Fabric) (any, error) {
	// A missing or invalid value counts as false.
	includeHidden, _ := strconv.ParseBool(r.FormValue("all"))

	limit, err := parseLimit(r.FormValue("limit"))
	if err != nil {
		return nil, err
	}

	req := &adminv1.ImagesRequest{Repository: r.FormValue("repository"), All: includeHidden, Contains: r.FormValue("contains")}
	if r.FormValue("sort") == "newest" {
		return newestImages(r.Context(), f, req, limit)
	}
	return firstImages(r.Context(), f, req, limit)
}

// noLimit is the limit of a request for all images.
const noLimit = 0

// parseLimit parses the parameter "limit". It returns noLimit if the parameter is missing.
func parseLimit(param string) (int, error) {
	if param == "" {
		return noLimit, nil
	}
	limit, err := strconv.Atoi(param)
	if err != nil || limit < 1 {
		return 0, status.Error(codes.InvalidArgument, "limit is not a positive number")
	}
	return limit, nil
}

// firstImages returns up to limit images in the order in which the Fabric sends them, which is by name.
func firstImages(ctx context.Context, f Fabric, req *adminv1.ImagesRequest, limit int) (ImageList, error) {
	// A leader of an older version ignores the filter and sends all images, so they are filtered here, too.
	matches := pasted.Finder(req.Contains)
	doc := ImageList{Images: view.Images{SchemaVersion: view.SchemaVersion, Images: []view.Image{}}}
	err := f.Images(ctx, req, func(m *adminv1.ImagesResponse) error {
		if !matches(m.GetRef(), m.GetDigest()) {
			return nil
		}
		if limit != noLimit && len(doc.Images.Images) == limit {
			doc.More = true
			return errLimitReached
		}
		doc.Images.Images = append(doc.Images.Images, view.ImageOf(m))
		return nil
	})
	if errors.Is(err, errLimitReached) {
		return doc, nil
	}
	return doc, err
}

// newestImages returns up to limit images, the newest first.
func newestImages(ctx context.Context, f Fabric, req *adminv1.ImagesRequest, limit int) (ImageList, error) {
	if limit != noLimit && limit < math.MaxInt32 {
		// Request one extra image, to find out whether there are more.
		req.Newest = uint32(limit) + 1
	}

	// The newest images are known only after the whole stream, so the limit is applied after sorting.
	doc, err := firstImages(ctx, f, req, noLimit)
	if err != nil {
		return ImageList{}, err
	}
	doc.Sort()
	if limit != noLimit && len(doc.Images.Images) > limit {
		doc.Images.Images = doc.Images.Images[:limit]
		doc.More = true
	}
	return doc, nil
}

// writeJSON writes doc as the response, with the HTTP status code. It writes the refs of pins (images that are
// published by their digest) as REPOSITORY@DIGEST. It compresses the body if the client accepts gzip and that
// makes it smaller.
func writeJSON(w http.ResponseWriter, r *http.Request, code int, doc any) {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(doc); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}

	h := w.Header()
	h.Set("Content-Type", "application/json; charset=utf-8")
	h.Set("Cache-Control", "no-store")
	h.Set("Vary", "Accept-Encoding")

	body := []byte(pasted.FormatPins(b.String()))
	if acceptsGzip(r) {
		// compress returns nil if compression is not worthwhile.
		if compressed, err := compress(body); err == nil && compressed != nil {
			h.Set("Content-Encoding", "gzip")
			body = compressed
		}
	}

	h.Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(code)
	_, _ = w.Write(body)
}
