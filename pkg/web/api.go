package web

import (
	"bytes"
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
	// Sentences contains Message in a form that can be translated.
	Sentences view.Sentences `json:"sentences,omitzero"`
}

// errorDocument converts an error, which is usually a gRPC status, to its document.
func errorDocument(err error) Trouble {
	st, ok := status.FromError(err)
	if !ok && errors.Is(err, context.DeadlineExceeded) {
		st = status.FromContextError(err)
	}

	doc := Trouble{Code: st.Code().String(), Message: view.Clean(st.Message())}
	for _, detail := range st.Details() {
		if s, ok := detail.(*sentence.Sentence); ok {
			doc.Sentences.Message = view.SentenceOf(doc.Message, s)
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
	case codes.FailedPrecondition:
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

	// get adds the route of a document. It passes the reader's own Fabric, which returns only what that reader may view.
	get := func(pattern string, answer func(*http.Request, Fabric) (any, error)) {
		routes["GET /api/v1/"+pattern] = s.documentHandler(func(r *http.Request, reader *Reader) (any, error) {
			return answer(r, reader.Fabric)
		})
	}

	if s.cfg.Readers != nil {
		for pattern, answer := range s.readerRoutes() {
			routes[pattern] = s.documentHandler(answer)
		}
	}

	get("tree", func(r *http.Request, f Fabric) (any, error) {
		return lastDocument(view.TreeOf, func(keep func(*adminv1.TreeResponse) error) error {
			return f.Tree(r.Context(), &adminv1.TreeRequest{Group: r.FormValue("group")}, keep)
		})
	})
	get("where", func(r *http.Request, f Fabric) (any, error) {
		return lastDocument(view.WhereOf, func(keep func(*adminv1.WhereResponse) error) error {
			return f.Where(r.Context(), &adminv1.WhereRequest{Ref: r.FormValue("ref"), Running: true}, keep)
		})
	})
	get("pending", func(r *http.Request, f Fabric) (any, error) {
		return lastDocument(view.PendingOf, func(keep func(*adminv1.PendingResponse) error) error {
			return f.Pending(r.Context(), &adminv1.PendingRequest{Site: r.FormValue("site")}, keep)
		})
	})
	get("why", func(r *http.Request, f Fabric) (any, error) {
		w, err := f.Why(r.Context(), &adminv1.WhyRequest{Ref: r.FormValue("ref"), Site: r.FormValue("site")})
		if err != nil {
			return nil, err
		}
		return view.WhyOf(w), nil
	})

	get("rollouts", func(r *http.Request, f Fabric) (any, error) {
		return lastDocument(view.RolloutsOf, func(keep func(*adminv1.RolloutsResponse) error) error {
			return f.Rollouts(r.Context(), &adminv1.RolloutsRequest{}, keep)
		})
	})
	get("rollouts/{id}", func(r *http.Request, f Fabric) (any, error) {
		return lastDocument(rolloutOf, func(keep func(*adminv1.RolloutsResponse) error) error {
			return f.Rollouts(r.Context(), &adminv1.RolloutsRequest{Id: r.PathValue("id")}, keep)
		})
	})

	get("links", func(r *http.Request, f Fabric) (any, error) {
		return fetchLinks(r.Context(), f, r.FormValue("group"))
	})
	get("images", listImages)
	get("events", func(r *http.Request, f Fabric) (any, error) {
		doc := EventList{SchemaVersion: view.SchemaVersion, Events: []view.Event{}}
		err := f.Events(r.Context(), &adminv1.EventsRequest{}, func(e *adminv1.EventsResponse) error {
			doc.Events = append(doc.Events, view.EventOf(e))
			return nil
		})
		return doc, err
	})

	get("conflicts", func(r *http.Request, f Fabric) (any, error) {
		resp, err := f.Conflicts(r.Context())
		return view.ConflictsOf(resp), err
	})
	get("deletions", func(r *http.Request, f Fabric) (any, error) {
		resp, err := f.Deletions(r.Context())
		return view.DeletionsOf(resp), err
	})
	get("version", func(r *http.Request, f Fabric) (any, error) {
		v, err := f.Version(r.Context())
		return view.ServerVersion{Version: v.GetVersion(), Site: v.GetSite(), Group: v.GetGroup()}, err
	})

	return routes
}

// documentHandler returns a handler that identifies the reader, calls document, and writes the result or the
// error as JSON.
func (s *Server) documentHandler(document func(*http.Request, *Reader) (any, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var doc any
		reader, err := s.readerOf(r)
		if err == nil {
			doc, err = document(r, reader)
		}

		switch {
		case errors.Is(err, errNotLoggedIn):
			writeJSON(w, r, http.StatusUnauthorized, errorDocument(err))
		case err != nil:
			writeJSON(w, r, httpStatus(status.Code(err)), errorDocument(err))
		default:
			writeJSON(w, r, http.StatusOK, doc)
		}
	}
}

// lastDocument runs a streaming request, and converts its last message to a document. request must pass each
// message to keep. It is an error if there is no message.
func lastDocument[M, D any](convert func(*M) D, request func(keep func(*M) error) error) (any, error) {
	var lastMessage *M
	keep := func(message *M) error {
		lastMessage = message
		return nil
	}
	if err := request(keep); err != nil {
		return nil, err
	}

	if lastMessage == nil {
		return nil, status.Error(codes.Internal, "the response was empty")
	}
	return convert(lastMessage), nil
}

// rolloutOf converts the response to a request for one rollout. It returns an empty document unless the
// response has exactly one rollout.
func rolloutOf(r *adminv1.RolloutsResponse) view.Rollout {
	if len(r.GetRollouts()) != 1 {
		return view.Rollout{}
	}

	doc := view.RolloutOf(r.GetRollouts()[0], r.GetSites(), view.RolloutsOf(r).AsOf)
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

	// Without the parameter, limit is 0, which means no limit.
	limit, err := strconv.Atoi(r.FormValue("limit"))
	hasValidLimit := err == nil && limit >= 1
	if r.FormValue("limit") != "" && !hasValidLimit {
		return nil, status.Error(codes.InvalidArgument, "limit is not a positive number")
	}

	sortByNewest := r.FormValue("sort") == "newest"
	req := &adminv1.ImagesRequest{Repository: r.FormValue("repository"), All: includeHidden, Contains: r.FormValue("contains")}
	if sortByNewest && limit > 0 && limit < math.MaxInt32 {
		// Request one extra image, to find out whether there are more.
		req.Newest = uint32(limit) + 1
	}

	// A leader of an older version ignores the filter and sends all images, so they are filtered here, too.
	matches := pasted.Finder(req.Contains)
	doc := ImageList{Images: view.Images{SchemaVersion: view.SchemaVersion, Images: []view.Image{}}}
	err = f.Images(r.Context(), req, func(m *adminv1.ImagesResponse) error {
		if !matches(m.GetRef(), m.GetDigest()) {
			return nil
		}
		// In the order by name, the stream can be stopped at the limit.
		isFull := limit > 0 && len(doc.Images.Images) == limit
		if isFull && !sortByNewest {
			doc.More = true
			return errLimitReached // not a failure: it only stops the stream
		}
		doc.Images.Images = append(doc.Images.Images, view.ImageOf(m))
		return nil
	})
	if errors.Is(err, errLimitReached) {
		err = nil
	}

	// The newest images are known only after the whole stream, so the limit is applied after sorting.
	if sortByNewest {
		doc.Sort()
		doc.More = limit > 0 && len(doc.Images.Images) > limit
		if doc.More {
			doc.Images.Images = doc.Images.Images[:limit]
		}
	}
	return doc, err
}

// writeJSON writes doc as the response, with the HTTP status code. It writes the refs of pins as
// REPOSITORY@DIGEST, and compresses the body if the client accepts gzip and that makes it smaller.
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
