package recompress

import (
	"bytes"
	"cmp"
	"io"
	"slices"

	"github.com/klauspost/compress/zstd"
)

// Identify returns the encoder that reproduces head, which is the start of a blob. It considers only the
// libraries that are in allowed and are [Available], and returns false if none of their encoders fits.
//
// head may end at any byte, and should have 1 MiB unless the blob is shorter. [Split] may still find that the
// rest of the blob differs.
func Identify(head []byte, allowed Set) (Encoder, bool) { return IdentifyBy(head, allowed, editShare) }

// A Distance compares the start of a blob with an encoder's output, and returns the share of the blob that the
// output gets wrong. known is false if the output is too short to judge. If isComplete is false, output is
// only a prefix of the encoder's output.
type Distance func(head, output []byte, isComplete bool) (share float64, known bool)

// IdentifyBy is like [Identify], but rates the encoders with the given Distance. It decompresses head,
// compresses the result again with each encoder whose header fits, and returns the encoder with the smallest
// distance. It returns false if no distance is known and at most maxShare.
func IdentifyBy(head []byte, allowed Set, distance Distance) (Encoder, bool) {
	candidates := candidatesFor(head, allowed)
	if len(candidates) == 0 {
		return Encoder{}, false
	}

	text, _, err := unpack(bytes.NewReader(head), encoderWindow)
	if err != nil {
		return Encoder{}, false
	}
	defer text.Close()

	// There are two rounds. The first compresses only one block, which rejects most encoders cheaply. The
	// second goes beyond the first chunk of 1 MiB, because only there does pgzip differ from plain gzip.
	blockSize := 64 << 10
	if candidates[0].Needs() == klauspostZstd {
		blockSize = 128 << 10
	}

	var plain bytes.Buffer

	for _, size := range []int{blockSize, chunkSize + 4*blockSize} {
		// An error is expected, since head is usually cut off. It only means that there is no more text.
		// io.EOF means that head is the whole blob.
		_, err := io.CopyN(&plain, text, int64(size-plain.Len()))
		r := round{head: head, plain: plain.Bytes(), isComplete: err == io.EOF, isLast: err != nil || size > blockSize}

		candidates = r.survivors(candidates, distance)
		if len(candidates) == 0 {
			return Encoder{}, false
		}
		if r.isLast {
			break
		}
	}

	best := slices.MinFunc(candidates, func(a, b candidate) int { return cmp.Compare(a.share, b.share) })
	return best.Encoder, true
}

// A candidate is an encoder that may have written the blob.
type candidate struct {
	Encoder
	share float64 // its Distance from the blob in the latest round
}

// candidatesFor returns the allowed and available encoders that could have written the header of a blob.
func candidatesFor(head []byte, allowed Set) (candidates []candidate) {
	for id, s := range specs {
		// Available comes last, since its first call is slow.
		if s.library&allowed != 0 && s.matchesHeader(head) && s.library&Available() != 0 {
			candidates = append(candidates, candidate{Encoder: Encoder{byte(id)}})
		}
	}
	return candidates
}

// A round compresses the start of the plain text with each candidate, and compares the output with the blob.
type round struct {
	head       []byte // the start of the blob
	plain      []byte // the start of its plain text
	isComplete bool   // plain is the whole text
	isLast     bool   // no round follows
}

// survivors rates the candidates, and returns those that may still fit.
func (r round) survivors(candidates []candidate, distance Distance) (kept []candidate) {
	for _, c := range candidates {
		output, err := c.predict(r.plain, r.isComplete)
		share, known := distance(r.head, output, r.isComplete)
		if err != nil {
			continue
		}
		if known && share > maxShare {
			continue
		}
		if !known && r.isLast {
			continue // no later round can judge it
		}
		kept = append(kept, candidate{c.Encoder, share})
	}
	return kept
}

// matchesHeader reports whether the header of a blob could have been written by this encoder.
func (s *spec) matchesHeader(head []byte) bool {
	if s.library == klauspostZstd {
		return bytes.HasPrefix(head, []byte(s.header)) || isShortZstdHeader(head)
	}
	if len(head) < 10 || string(head[:3]) != gzipMagic { // a gzip header has at least 10 bytes
		return false
	}

	// Programs may set the file name and the timestamp, but only the library sets bytes 8 and 9: the flag for
	// the level, and the operating system. So these two bytes must match.
	if string(head[8:10]) != s.header[8:] {
		return false
	}

	// Bytes 4 to 7 are the timestamp. Zero is the default of Go's own gzip. So a blob with a zero timestamp
	// matches only the encoders whose header has a zero timestamp too.
	zeroTime := goHeader[4:8]
	if string(head[4:8]) == zeroTime {
		return s.header[4:8] == zeroTime
	}
	return true
}

// isShortZstdHeader reports whether head begins with a header that klauspost/zstd writes for a short text. The library
// states the size of a text only if it fits into one block, and such a header differs from the usual one.
func isShortZstdHeader(head []byte) bool {
	const maxBlockSize, minWindowSize = 128 << 10, 1 << 10

	var header zstd.Header
	if header.Decode(head) != nil || !header.HasCheckSum || header.FrameContentSize > maxBlockSize {
		return false
	}
	// FCS is the frame content size, which is the size of the text.
	return header.HasFCS || header.WindowSize <= minWindowSize
}

// editShare is the Distance of [Identify]: the size of the edits that turn the output into head, divided by
// the size of head.
func editShare(head, output []byte, isComplete bool) (share float64, known bool) {
	const minCompared = 64 // bytes
	if !isComplete {
		head = head[:min(len(head), len(output))]
		if len(head) < minCompared {
			return 0, false
		}
	}

	var d differ
	// The differ fails only if too much differs. The whole blob then counts as wrong.
	if d.add(head, output, true /* isLast */) != nil {
		return 1, true
	}
	return float64(d.cost) / float64(len(head)), true
}
