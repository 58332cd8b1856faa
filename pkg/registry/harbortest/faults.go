package harbortest

import (
	"io"
	"net/http"
	"strings"
)

// Fault replaces a response.
type Fault struct {
	// Match selects the requests; nil: all. It may call methods of the Harbor.
	Match func(*http.Request) bool
	// Times is how often the fault occurs; 0: until it is removed.
	Times int
	// Status, Code, Message and RetryAfter of the response.
	Status              int
	Code, Message       string
	RetryAfter          string
	ContentType, Body   string
	Location, Challenge string
	// Hang sends no response until the client or Close ends the request.
	Hang bool
	// CutAfter processes the request with this many bytes of its body, and then breaks the connection.
	CutAfter int64
	// CutAnswer processes the request, and breaks the connection instead of sending the response.
	CutAnswer bool
}

type fault struct {
	Fault
	left int
}

// AddFault activates a fault, until remove is called.
func (h *Harbor) AddFault(f Fault) (remove func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	entry := &fault{Fault: f, left: f.Times}
	h.faults = append(h.faults, entry)
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		for i, other := range h.faults {
			if other == entry {
				h.faults = append(h.faults[:i:i], h.faults[i+1:]...)
				return
			}
		}
	}
}

// On matches requests by method and a part of the path. Empty strings match everything.
func On(method, pathPart string) func(*http.Request) bool {
	return func(r *http.Request) bool {
		return (method == "" || r.Method == method) && strings.Contains(r.URL.Path, pathPart)
	}
}

// strike returns the fault for a request. Match is called without the lock, so it may change the knobs.
func (h *Harbor) strike(r *http.Request) *fault {
	for _, f := range append([]*fault(nil), h.faults...) {
		if f.Match != nil {
			h.mu.Unlock()
			matches := f.Match(r)
			h.mu.Lock()
			if !matches {
				continue
			}
		}
		if f.Times > 0 {
			if f.left == 0 {
				continue
			}
			f.left--
		}
		return f
	}
	return nil
}

// serveFault answers a request as a fault says.
func (h *Harbor) serveFault(w http.ResponseWriter, r *http.Request, f *fault) {
	switch {
	case f.Hang:
		select {
		case <-r.Context().Done():
		case <-h.done:
		}
		panic(http.ErrAbortHandler)
	case f.CutAfter > 0:
		r.Body = io.NopCloser(&cutReader{r: r.Body, left: f.CutAfter})
		h.route(discard{}, r)
		panic(http.ErrAbortHandler)
	case f.CutAnswer:
		h.route(discard{}, r)
		panic(http.ErrAbortHandler)
	}
	if f.RetryAfter != "" {
		w.Header().Set("Retry-After", f.RetryAfter)
	}
	if f.Location != "" {
		w.Header().Set("Location", f.Location)
	}
	if f.Challenge != "" {
		w.Header().Set("WWW-Authenticate", f.Challenge)
	}
	if f.Body != "" {
		w.Header().Set("Content-Type", f.ContentType)
		w.WriteHeader(f.Status)
		_, _ = io.WriteString(w, f.Body)
		return
	}
	fail(w, f.Status, f.Code, f.Message)
}

type cutReader struct {
	r    io.Reader
	left int64
}

func (c *cutReader) Read(p []byte) (int, error) {
	if c.left == 0 {
		return 0, io.ErrUnexpectedEOF
	}
	if int64(len(p)) > c.left {
		p = p[:c.left]
	}
	n, err := c.r.Read(p)
	c.left -= int64(n)
	return n, err
}

type discard struct{}

func (discard) Header() http.Header         { return http.Header{} }
func (discard) Write(p []byte) (int, error) { return len(p), nil }
func (discard) WriteHeader(int)             {}
