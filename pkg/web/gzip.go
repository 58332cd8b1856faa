package web

import (
	"bytes"
	"compress/gzip"
	"net/http"
	"strings"
)

// minGzipSize is the size in bytes below which a body is not worth compressing.
const minGzipSize = 1 << 10

// acceptsGzip reports whether the client accepts responses that are compressed with gzip.
func acceptsGzip(r *http.Request) bool {
	for part := range strings.SplitSeq(r.Header.Get("Accept-Encoding"), ",") {
		name, params, _ := strings.Cut(strings.TrimSpace(part), ";")
		if name == "gzip" {
			// A quality of 0 means that the client refuses the encoding.
			switch strings.ReplaceAll(params, " ", "") {
			case "q=0", "q=0.0", "q=0.00", "q=0.000":
				return false
			}
			return true
		}
	}
	return false
}

// compress returns b compressed with gzip. It returns nil if b is small, or if compression would not make it
// smaller.
func compress(b []byte) ([]byte, error) {
	if len(b) < minGzipSize {
		return nil, nil
	}

	var out bytes.Buffer
	z := gzip.NewWriter(&out)
	if _, err := z.Write(b); err != nil {
		return nil, err
	}
	if err := z.Close(); err != nil {
		return nil, err
	}

	if out.Len() >= len(b) {
		return nil, nil
	}
	return out.Bytes(), nil
}
