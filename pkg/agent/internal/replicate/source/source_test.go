package source

import (
	"context"
	"errors"
	"testing"

	"github.com/fanout-io/fanout/pkg/transfer"
)

// named is a Source that notes when it is asked. It is also the Blob that it opens.
type named struct {
	Blob
	name  string
	err   error
	asked *string
}

func (s named) Manifest(context.Context, transfer.Request) (m Manifest, err error) {
	*s.asked += s.name
	m.Content = []byte(s.name)
	return m, s.err
}

func (s named) Open(context.Context, transfer.Request, func() error) (Blob, error) {
	*s.asked += s.name
	return s, s.err
}

func (s named) Has(context.Context, transfer.Request) (bool, error) {
	*s.asked += s.name
	if errors.Is(s.err, transfer.ErrNotFound) {
		return false, nil
	}
	return s.err == nil, s.err
}

func TestChain(t *testing.T) {
	t.Parallel()
	lacks, down := transfer.ErrNotFound, transfer.ErrUnavailable
	for _, tt := range []struct {
		name        string
		sources     []error // of the sources a, b and c
		asked, from string
		err, hasErr error
	}{
		{"no source", nil, "", "", lacks, nil},
		{"the first has it", []error{nil, nil}, "a", "a", nil, nil},
		{"the last has it", []error{lacks, down, nil}, "abc", "c", nil, nil},
		{"all lack it", []error{lacks, lacks}, "ab", "", lacks, nil},
		{"the first is down", []error{down, lacks}, "ab", "", lacks, down},
		{"the last is down", []error{lacks, down}, "ab", "", down, down},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var chain Chain
			var asked string
			for i, err := range tt.sources {
				chain = append(chain, named{name: "abc"[i : i+1], err: err, asked: &asked})
			}
			check := func(method string, right bool, err, want error) {
				t.Helper()
				if asked != tt.asked || !right || !errors.Is(err, want) {
					t.Errorf("%s asked %q, want %q; right result: %t; error %v, want %v",
						method, asked, tt.asked, right, err, want)
				}
				asked = ""
			}
			m, err := chain.Manifest(t.Context(), transfer.Request{})
			check("Manifest", err != nil || string(m.Content) == tt.from, err, tt.err)
			blob, err := chain.Open(t.Context(), transfer.Request{}, nil)
			check("Open", err != nil || blob.(named).name == tt.from, err, tt.err)
			has, err := chain.Has(t.Context(), transfer.Request{})
			check("Has", has == (tt.from != ""), err, tt.hasErr)
		})
	}
}
