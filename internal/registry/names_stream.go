package registry

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
)

const (
	// maxNameBytes bounds the size of one entry in a list. The list itself may have any length, as registries
	// without pages return all of it at once.
	maxNameBytes = 1 << 20
	// maxNames bounds a page, in case a response never ends.
	maxNames = 10_000_000
)

// readNames reads the valid names in a field of a response one by one, and closes the response.
func (c *Client) readNames(ctx context.Context, req call, resp *http.Response, field string,
	isValid func(string) bool) ([]string, error) {
	defer closeBody(resp)
	body := &entryReader{source: resp.Body}
	names, err := decodeNames(body, field, func(name string) bool {
		if isValid(name) {
			return true
		}
		c.log.Warn("the registry lists an invalid name: skipping it", "name", c.clean(name),
			"repository", req.repo)
		return false
	})
	switch {
	case err == nil:
		return names, nil
	case errors.Is(err, errLongEntry), errors.Is(err, errLongList):
		return nil, req.invalidResponse(resp, err.Error())
	case body.sourceErr != nil:
		return nil, c.requestError(ctx, req, &requestTrace{}, body.sourceErr)
	}
	return nil, req.invalidResponse(resp, "the answer is not valid JSON: "+c.clean(err.Error()))
}

var (
	errLongEntry = fmt.Errorf("an entry of its list exceeds %d bytes", maxNameBytes)
	errLongList  = fmt.Errorf("its list has more than %d entries in one answer", maxNames)
)

// entryReader bounds the size of one entry.
type entryReader struct {
	source     io.Reader
	entryBytes int
	sourceErr  error // of from, except io.EOF
}

func (r *entryReader) Read(p []byte) (int, error) {
	if r.entryBytes > maxNameBytes {
		return 0, errLongEntry
	}
	n, err := r.source.Read(p)
	r.entryBytes += n
	if err != nil && err != io.EOF {
		r.sourceErr = err
	}
	return n, err
}

// startEntry starts another entry.
func (r *entryReader) startEntry() { r.entryBytes = 0 }

// decodeNames returns the strings that keep accepts from the array in a field of a JSON object.
func decodeNames(reader *entryReader, field string, keep func(string) bool) (names []string, err error) {
	decoder := json.NewDecoder(reader)
	if err := expectDelim(decoder, '{'); err != nil {
		return nil, err
	}
	for decoder.More() {
		reader.startEntry()
		key, err := decoder.Token()
		if err != nil {
			return nil, err
		}
		if name, _ := key.(string); !strings.EqualFold(name, field) {
			if err := skipValue(decoder, reader); err != nil {
				return nil, err
			}
			continue
		}
		opening, err := decoder.Token()
		if err != nil {
			return nil, err
		}
		names = nil
		if opening == nil {
			continue // null: an empty list
		}
		if opening != json.Delim('[') {
			return nil, fmt.Errorf("%s is %v, not a list", field, opening)
		}
		for n := 0; decoder.More(); n++ {
			reader.startEntry()
			if n == maxNames {
				return nil, errLongList
			}
			token, err := decoder.Token()
			if err != nil {
				return nil, err
			}
			name, ok := token.(string)
			if !ok {
				return nil, fmt.Errorf("%s has an entry that is not a string", field)
			}
			if keep(name) {
				names = append(names, name)
			}
		}
		if err := expectDelim(decoder, ']'); err != nil {
			return nil, err
		}
	}
	if err := expectDelim(decoder, '}'); err != nil {
		return nil, err
	}
	if _, err := decoder.Token(); err != io.EOF {
		return nil, errors.Join(errors.New("something follows the list"), err)
	}
	return names, nil
}

func expectDelim(d *json.Decoder, want json.Delim) error {
	t, err := d.Token()
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	if err == nil && t != want {
		err = fmt.Errorf("%v where %v should be", t, want)
	}
	return err
}

// skipValue skips a value of any kind.
func skipValue(d *json.Decoder, r *entryReader) error {
	for depth := 0; ; {
		r.startEntry()
		t, err := d.Token()
		if err != nil {
			return err
		}
		switch t {
		case json.Delim('{'), json.Delim('['):
			depth++
		case json.Delim('}'), json.Delim(']'):
			depth--
		}
		if depth == 0 {
			return nil
		}
	}
}
