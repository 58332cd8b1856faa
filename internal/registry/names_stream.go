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
func (c *Client) readNames(ctx context.Context, in call, resp *http.Response, field string,
	valid func(string) bool) ([]string, error) {
	defer closeBody(resp)
	body := &entryReader{from: resp.Body}
	names, err := decodeNames(body, field, func(name string) bool {
		if valid(name) {
			return true
		}
		c.log.Warn("the registry lists an invalid name: skipping it", "name", c.clean(name),
			"repository", in.repo)
		return false
	})
	switch {
	case err == nil:
		return names, nil
	case errors.Is(err, errLongEntry), errors.Is(err, errLongList):
		return nil, in.invalidResponse(resp, err.Error())
	case body.err != nil:
		return nil, c.requestError(ctx, in, &trace{}, body.err)
	}
	return nil, in.invalidResponse(resp, "the answer is not valid JSON: "+c.clean(err.Error()))
}

var (
	errLongEntry = fmt.Errorf("an entry of its list exceeds %d bytes", maxNameBytes)
	errLongList  = fmt.Errorf("its list has more than %d entries in one answer", maxNames)
)

// entryReader bounds the size of one entry.
type entryReader struct {
	from io.Reader
	read int
	err  error // of from, except io.EOF
}

func (r *entryReader) Read(p []byte) (int, error) {
	if r.read > maxNameBytes {
		return 0, errLongEntry
	}
	n, err := r.from.Read(p)
	r.read += n
	if err != nil && err != io.EOF {
		r.err = err
	}
	return n, err
}

// next starts another entry.
func (r *entryReader) next() { r.read = 0 }

// decodeNames returns the strings that keep accepts from the array in a field of a JSON object.
func decodeNames(r *entryReader, field string, keep func(string) bool) (names []string, err error) {
	d := json.NewDecoder(r)
	if err := expect(d, '{'); err != nil {
		return nil, err
	}
	for d.More() {
		r.next()
		key, err := d.Token()
		if err != nil {
			return nil, err
		}
		if name, _ := key.(string); !strings.EqualFold(name, field) {
			if err := skipValue(d, r); err != nil {
				return nil, err
			}
			continue
		}
		open, err := d.Token()
		if err != nil {
			return nil, err
		}
		names = nil
		if open == nil {
			continue // null: an empty list
		}
		if open != json.Delim('[') {
			return nil, fmt.Errorf("%s is %v, not a list", field, open)
		}
		for n := 0; d.More(); n++ {
			r.next()
			if n == maxNames {
				return nil, errLongList
			}
			t, err := d.Token()
			if err != nil {
				return nil, err
			}
			name, ok := t.(string)
			if !ok {
				return nil, fmt.Errorf("%s has an entry that is not a string", field)
			}
			if keep(name) {
				names = append(names, name)
			}
		}
		if err := expect(d, ']'); err != nil {
			return nil, err
		}
	}
	if err := expect(d, '}'); err != nil {
		return nil, err
	}
	if _, err := d.Token(); err != io.EOF {
		return nil, errors.Join(errors.New("something follows the list"), err)
	}
	return names, nil
}

func expect(d *json.Decoder, want json.Delim) error {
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
		r.next()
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
