package registry

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func TestStoredSize(t *testing.T) {
	const blob = "0123456789"
	serve := func(file string, stated int) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "application/octet-stream")
			http.ServeContent(w, r, "", time.Time{}, io.NewSectionReader(strings.NewReader(file), 0, int64(stated)))
		}
	}
	ignoreRange := func(h http.HandlerFunc) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			r.Header.Del("Range")
			h(w, r)
		}
	}
	redirect := func(h http.HandlerFunc) http.HandlerFunc {
		storage := httptest.NewServer(h)
		t.Cleanup(storage.Close)
		return http.RedirectHandler(storage.URL, http.StatusTemporaryRedirect).ServeHTTP
	}
	answer := func(code int) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(code) }
	}
	failRanges := func(code int) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Range") != "" {
				w.WriteHeader(code)
				return
			}
			serve(blob, 10)(w, r)
		}
	}
	failOnce := func(h http.HandlerFunc) http.HandlerFunc {
		var hasFailed atomic.Bool
		return func(w http.ResponseWriter, r *http.Request) {
			if !hasFailed.Swap(true) {
				w.WriteHeader(http.StatusGatewayTimeout)
				return
			}
			h(w, r)
		}
	}
	for name, c := range map[string]struct {
		get  http.HandlerFunc
		want error
	}{
		"intact":                    {serve(blob, 10), nil},
		"cut":                       {serve("01", 10), ErrCutShort},
		"cut, behind a proxy":       {answer(http.StatusBadGateway), ErrCutShort},
		"missing":                   {answer(http.StatusNotFound), ErrNotFound},
		"outage":                    {answer(http.StatusServiceUnavailable), ErrUnavailable},
		"no ranges":                 {ignoreRange(serve(blob, 10)), nil},
		"no ranges, cut":            {ignoreRange(serve("01", 10)), ErrCutShort},
		"storage":                   {redirect(serve(blob, 10)), nil},
		"storage, cut":              {redirect(serve("01", 2)), ErrCutShort},
		"storage, missing":          {redirect(answer(http.StatusNotFound)), ErrCutShort},
		"storage is not followed":   {http.RedirectHandler("ftp://127.0.0.1:1/blob", http.StatusFound).ServeHTTP, nil},
		"storage is down":           {answer(http.StatusInternalServerError), ErrUnavailable},
		"ranges fail":               {failRanges(http.StatusInternalServerError), ErrCutShort},
		"ranges are refused":        {failRanges(http.StatusNotImplemented), nil},
		"proxy gives up":            {answer(http.StatusGatewayTimeout), nil},
		"cut, after a short outage": {failOnce(serve("01", 10)), ErrCutShort},
		"rate limit":                {answer(http.StatusTooManyRequests), ErrTooMany},
		"storage refuses agents":    {redirect(answer(http.StatusForbidden)), nil},
	} {
		t.Run(name, func(t *testing.T) {
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.Method == http.MethodGet && strings.Contains(r.URL.Path, "/blobs/") {
					c.get(w, r)
				} else {
					serve(blob, len(blob))(w, r) // from the cache
				}
			}))
			defer server.Close()
			client, err := New(Config{URL: server.URL})
			if err != nil {
				t.Fatal(err)
			}
			size, err := StoredSize(t.Context(), client, "app/web", DigestOf([]byte(blob)), 10)
			if !errors.Is(err, c.want) || err == nil && size != 10 {
				t.Errorf("got %d, %v; want %v", size, err, c.want)
			}
		})
	}
}
