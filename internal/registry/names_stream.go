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
	// maxNameBytes limits the size of one entry in a list. The size of the whole response is not limited,
	// because a registry without pagination returns the whole list at once.
	maxNameBytes = 1 << 20
	// maxNames limits the number of entries in one response, in case the response never ends.
	maxNames = 10_000_000
)

// readNames returns the names in one page of a list of tags or repositories, and closes the response. field is
// the JSON field that contains the names. Invalid names are logged and skipped. The body is decoded as a
// stream, because it may be very large.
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

// entryReader is a reader that fails with errLongEntry once more than maxNameBytes were read for one entry of
// a list. The caller marks the beginning of each entry with startEntry.
type entryReader struct {
	source io.Reader
	// entryBytes counts the bytes that were read since the last call of startEntry.
	entryBytes int
	// sourceErr is the last error of source other than io.EOF. It distinguishes a failed read from invalid
	// JSON.
	sourceErr error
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

// startEntry resets the count of bytes, because the next entry begins.
func (r *entryReader) startEntry() { r.entryBytes = 0 }

// decodeNames decodes a JSON object whose given field is an array of strings, and returns the strings that
// keep accepts. It skips all other fields.
func decodeNames(reader *entryReader, field string, keep func(string) bool) ([]string, error) {
	decoder := json.NewDecoder(reader)
	if err := expectDelim(decoder, '{'); err != nil {
		return nil, err
	}

	var names []string
	for decoder.More() {
		reader.startEntry()
		token, err := decoder.Token()
		if err != nil {
			return nil, err
		}

		// As in json.Unmarshal, the case of a key is ignored, and the last of two equal keys counts.
		key, _ := token.(string)
		if strings.EqualFold(key, field) {
			names, err = decodeNameArray(decoder, reader, field, keep)
		} else {
			err = skipValue(decoder, reader)
		}
		if err != nil {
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

// decodeNameArray decodes the next JSON value as an array of strings, and returns the strings that keep accepts.
// reader is the reader of decoder, and field names the array in errors.
func decodeNameArray(decoder *json.Decoder, reader *entryReader, field string, keep func(string) bool) ([]string, error) {
	opening, err := decoder.Token()
	if err != nil {
		return nil, err
	}
	if opening == nil {
		return nil, nil // The value null stands for an empty list.
	}
	if opening != json.Delim('[') {
		return nil, fmt.Errorf("%s is %v, not a list", field, opening)
	}

	var names []string
	for count := 0; decoder.More(); count++ {
		reader.startEntry()
		if count == maxNames {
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
	return names, nil
}

// expectDelim reads the next token, and returns an error unless it is the delimiter want.
func expectDelim(decoder *json.Decoder, want json.Delim) error {
	token, err := decoder.Token()
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	if err != nil {
		return err
	}
	if token != want {
		return fmt.Errorf("%v where %v should be", token, want)
	}
	return nil
}

// skipValue reads and discards the next JSON value, including all values nested in it. reader is the reader of
// decoder. Each token counts as one of its entries, so the value as a whole may have any size.
func skipValue(decoder *json.Decoder, reader *entryReader) error {
	depth := 0
	for {
		reader.startEntry()
		token, err := decoder.Token()
		if err != nil {
			return err
		}

		switch token {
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
