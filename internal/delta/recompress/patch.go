package recompress

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
)

// maxInsert is the maximum number of bits that one edit may insert.
const maxInsert = 1 << 20

var errMismatch = errors.New("the recipe does not fit the plain text")

// badRecipe wraps an error from reading or parsing the recipe.
func badRecipe(err error) error {
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return fmt.Errorf("read the recipe: %w", err)
}

// A patcher applies the edits of a recipe to the prediction, which is the encoder's output, and writes the
// blob. Each edit copies some bits of the prediction, skips some, and inserts some bits from the recipe. The
// package comment has the format.
type patcher struct {
	ctx    context.Context
	recipe *bufio.Reader
	blob   io.Writer

	// These are the numbers of bits that are left of the current edit. They are 0 before the first edit.
	toCopy, toSkip, toInsert uint64

	out          []byte // whole bytes of the blob that are not written yet
	pendingBits  uint64 // the bits after out, which do not fill a byte yet
	pendingCount int    // the number of those bits
	crc          uint32 // the CRC-32 of the bytes that are written
}

// add applies edits to the next bytes of the prediction, until these bytes are used up. An edit may span several
// calls. If isLast is true, the prediction ends here, and the recipe must end too.
func (p *patcher) add(predictedBytes []byte, isLast bool) error {
	prediction := bitQueue{buf: predictedBytes}
	for p.ctx.Err() == nil {
		if needsMore := p.copyAndSkip(&prediction); needsMore {
			if isLast {
				return errMismatch
			}
			return p.flush()
		}
		if err := p.insert(); err != nil {
			return err
		}

		if err := p.readEdit(); err != nil {
			return err
		}
		if isEndMark := p.toCopy == 0 && p.toSkip == 0 && p.toInsert == 0; isEndMark {
			// The edits must have used up the prediction, and the blob must end with a whole byte.
			if !isLast || prediction.len() > 0 || p.pendingCount > 0 {
				return errMismatch
			}
			return p.finish()
		}

		if len(p.out) >= chunkSize {
			if err := p.flush(); err != nil {
				return err
			}
		}
	}
	return context.Cause(p.ctx)
}

// copyAndSkip does the first two steps of the current edit, as far as the prediction reaches. It reports whether
// they need more of the prediction.
func (p *patcher) copyAndSkip(prediction *bitQueue) (needsMore bool) {
	p.toCopy -= p.copyBits(prediction, p.toCopy)

	skipped := min(p.toSkip, uint64(prediction.len()))
	prediction.pos += int(skipped)
	p.toSkip -= skipped

	return p.toCopy > 0 || p.toSkip > 0
}

// insert does the last step of the current edit. Its bits follow in the recipe, padded to whole bytes.
func (p *patcher) insert() error {
	inserted := bitQueue{buf: make([]byte, (p.toInsert+7)/8)}
	if _, err := io.ReadFull(p.recipe, inserted.buf); err != nil {
		return badRecipe(err)
	}
	p.copyBits(&inserted, p.toInsert)
	return nil
}

// readEdit reads the three numbers of the next edit, which becomes the current one.
func (p *patcher) readEdit() (err error) {
	for _, n := range []*uint64{&p.toCopy, &p.toSkip, &p.toInsert} {
		if *n, err = binary.ReadUvarint(p.recipe); err != nil {
			return badRecipe(err)
		}
	}
	if p.toInsert > maxInsert {
		return badRecipe(fmt.Errorf("an edit inserts %d bits, and the limit is %d", p.toInsert, maxInsert))
	}
	return nil
}

// copyBits moves up to limit bits from q to the output, and returns how many it has moved.
func (p *patcher) copyBits(q *bitQueue, limit uint64) uint64 {
	limit = min(limit, uint64(q.len()))
	for remaining := int(limit); remaining > 0; remaining -= peekBits {
		n := min(remaining, peekBits)
		p.pendingBits |= lowBits(q.peek(0), n) << p.pendingCount
		q.pos += n
		p.pendingCount += n

		// Append all 8 bytes, but keep only the complete ones. The remaining bits stay pending.
		completeBytes := p.pendingCount / 8
		newLen := len(p.out) + completeBytes
		p.out = binary.LittleEndian.AppendUint64(p.out, p.pendingBits)[:newLen]
		p.pendingBits >>= 8 * completeBytes
		p.pendingCount -= 8 * completeBytes
	}
	return limit
}

// flush writes the complete bytes of the output to the blob.
func (p *patcher) flush() error {
	p.crc = crc32.Update(p.crc, crc32.IEEETable, p.out)
	_, err := p.blob.Write(p.out)
	p.out = p.out[:0]
	return err
}

// finish writes the rest of the blob, and checks that the recipe ends with the blob's checksum.
func (p *patcher) finish() error {
	if err := p.flush(); err != nil {
		return err
	}

	// Exactly 4 bytes must be left, so asking for 5 must give io.EOF.
	rest, err := p.recipe.Peek(5)
	switch {
	case err == nil:
		return badRecipe(errors.New("bytes follow its end"))
	case err != io.EOF || len(rest) < 4:
		return badRecipe(err)
	case binary.LittleEndian.Uint32(rest) != p.crc:
		return errMismatch
	}
	return nil
}
