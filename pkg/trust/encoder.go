package trust

import (
	"bytes"
	"encoding/binary"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// encoder builds the payloads that are signed. Each method appends a value, either with a fixed size or
// preceded by its length, so that different sequences of values have different encodings.
//
// Signer and verifier must compute exactly the same bytes. Protobuf's own encoding is not suitable, since it
// may differ between versions of its library.
type encoder struct{ bytes.Buffer }

func (e *encoder) number(n uint64) { e.Write(binary.BigEndian.AppendUint64(nil, n)) }

func (e *encoder) flag(set bool) {
	if set {
		e.WriteByte(1)
	} else {
		e.WriteByte(0)
	}
}

func (e *encoder) bytes(b []byte) {
	e.number(uint64(len(b)))
	e.Write(b)
}

// text appends strings, but not their number. Use list if that number varies.
func (e *encoder) text(values ...string) {
	for _, s := range values {
		e.number(uint64(len(s)))
		e.WriteString(s)
	}
}

// list appends the number of strings, and then the strings.
func (e *encoder) list(values []string) {
	e.number(uint64(len(values)))
	e.text(values...)
}

func (e *encoder) descriptors(list []*catalogv1.Descriptor) {
	e.number(uint64(len(list)))
	for _, d := range list {
		e.descriptor(d)
	}
}

func (e *encoder) descriptor(d *catalogv1.Descriptor) {
	e.text(d.GetMediaType(), d.GetDigest(), d.GetArtifactType())
	e.number(uint64(d.GetSize()))
}

// time appends a timestamp. A missing timestamp is encoded differently from a zero one.
func (e *encoder) time(t *timestamppb.Timestamp) {
	e.flag(t != nil)
	e.number(uint64(t.GetSeconds()))
	e.number(uint64(t.GetNanos()))
}

// duration appends a duration. A missing duration is encoded differently from a zero one.
func (e *encoder) duration(d *durationpb.Duration) {
	e.flag(d != nil)
	e.number(uint64(d.GetSeconds()))
	e.number(uint64(d.GetNanos()))
}
