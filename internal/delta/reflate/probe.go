package reflate

import (
	"bytes"
	"errors"
	"io"

	"github.com/fanout-io/fanout/internal/delta/cores"
)

// The nominal costs of the work on one core, in nanoseconds. Probe adds these up instead of measuring time, so
// that its results depend only on its input.
const (
	storedCost    = 2     // for each byte of plain text in a stored block
	byteCost      = 4     // for each other byte of plain text
	tokenCost     = 40    // for each token
	stepCost      = 5     // for each candidate that matcher.find tries
	offerCost     = 15    // for each candidate that codec.spellToken offers
	passStartCost = 150e3 // for the start of each pass over a segment
)

const (
	// probeWork is the nominal work in nanoseconds after which Probe starts no further sample. After twice
	// that work, Probe also ends the current sample, as soon as the sample has minSampleTokens tokens.
	probeWork       = 7e6
	minSampleTokens = 256

	// Probe parses at most probeHead bytes of the blob, probeText bytes of plain text, and probeSegments segments.
	probeHead     = 1 << 20
	probeText     = 2 << 20
	probeSegments = 8 * sampleEvery

	// sampleEvery is the number of parsed segments for each one that is encoded as a sample.
	sampleEvery = 4

	// learningBytes is roughly how many bytes the recipe of each segment spends until the arithmetic coder has
	// learned its probabilities. Probe subtracts it from its small samples, since it matters little in a
	// segment of full size.
	learningBytes = 30
)

// If Probe finds no text to sample, it reports these pessimistic values.
const (
	unknownShare = 0.3
	unknownSpeed = 20e6
)

// probeLimits gives small segments, so that a sample is cheap.
var probeLimits = segmentLimits{enoughPlain: 128 << 10, enoughTokens: 12 << 10, maxPlain: 384 << 10, maxTokens: 48 << 10}

// errWorkLimit ends the encoding of a sample early. It is no failure.
var errWorkLimit = errors.New("the probe has done enough work")

// Probe estimates how well Split will do on a gzip blob, by encoding some samples from its start. head may be
// cut off at any byte, and only its first 1 MiB is used. Probe takes about 20 ms at most, and its results
// depend only on head:
//
//   - model names the encoder for people, such as "zlib, level 9".
//   - share is the expected size of the recipe, as a share of the blob's size. It leaves out the roughly 40 bytes that
//     even the smallest recipe has.
//   - speed is the nominal number of bytes of plain text that Split or Join handles in a second, on one core.
func Probe(head []byte) (model string, share, speed float64, err error) {
	p := probe{votes: map[string]int{}}
	if err := cores.Run(func() error { return p.sample(head[:min(len(head), probeHead)]) }); err != nil {
		return "", 0, 0, err
	}
	if p.plainBytes == 0 {
		return models[genericModel].name, unknownShare, unknownSpeed, nil
	}

	share = float64(p.recipeBytes) / p.blobBytes
	speed = float64(p.plainBytes) * 1e9 / float64(p.cost)
	return p.leadingModel(), share, speed, nil
}

// A probe has the totals of all samples.
type probe struct {
	votes map[string]int // the number of tokens that each model has encoded, by the model's name

	// These are the sizes of the samples as plain text, in the recipe, and in the blob.
	plainBytes, recipeBytes int
	blobBytes               float64

	cost int64 // the nominal cost of the last pass over each sample, in nanoseconds
}

// leadingModel returns the name of the model that has encoded the most tokens.
func (p *probe) leadingModel() string {
	name := "no compression"
	maxVotes := 0
	for _, m := range models {
		if p.votes[m.name] > maxVotes {
			name = m.name
			maxVotes = p.votes[m.name]
		}
	}
	return name
}

// sample parses head into segments, which are parts of the blob that can be encoded on their own. It encodes some
// of them, and adds the results to the totals.
func (p *probe) sample(head []byte) error {
	in := newInflater(bytes.NewReader(head), probeLimits)
	seg := new(segment)
	sampler := new(codec)
	var work workMeter
	sampler.checkStop = func() error { return work.check(sampler, seg) }

	textSize := 0
	for i := 0; i < probeSegments && textSize < probeText && work.total() < probeWork; i++ {
		from := in.bitOffset()
		err := in.next(seg)
		if err == io.EOF {
			return nil
		}
		isTruncated := err == errTruncated // head ends within this segment
		if err != nil && !isTruncated {
			return err
		}
		textSize += len(seg.plain())

		if p.wantsSample(i, seg, isTruncated) {
			if err := sampler.encode(seg); err != nil && err != errWorkLimit {
				return err
			}
			p.addSample(sampler, seg, in.bitOffset()-from)
		}
		if isTruncated {
			return nil
		}
	}
	return nil
}

// wantsSample reports whether the segment with the given index should be encoded as a sample.
func (p *probe) wantsSample(index int, seg *segment, isTruncated bool) bool {
	if len(seg.plain()) == 0 {
		return false
	}
	if p.plainBytes == 0 {
		return true // any segment will do while there is no sample yet
	}
	return index%sampleEvery == 0 && !isTruncated
}

// workMeter adds up the nominal work of a codec, which makes one pass over a segment for each model that it tries.
type workMeter struct {
	earlierPasses int64 // including those whose model did not fit
	currentPass   int64
}

func (w *workMeter) total() int64 { return w.earlierPasses + w.currentPass }

// check records the progress of c, which calls it regularly while it encodes seg. It returns errWorkLimit if the
// sample should end.
func (w *workMeter) check(c *codec, seg *segment) error {
	// Only a new pass moves the position back to the start of the segment.
	isNewPass := c.at == seg.start && w.currentPass > 0
	if isNewPass {
		w.earlierPasses += w.currentPass + passStartCost
	}
	w.currentPass = c.passCost(seg)

	if w.total() > 2*probeWork && c.tokenCount >= minSampleTokens {
		return errWorkLimit
	}
	return nil
}

// addSample adds a segment that c has just encoded to the totals. blobBits is the size of the segment in the blob. The
// codec may have stopped early, so only the part that it has covered is counted.
func (p *probe) addSample(c *codec, seg *segment, blobBits int64) {
	covered := c.at - seg.start
	p.votes[c.name] += c.tokenCount
	p.plainBytes += covered
	p.recipeBytes += max(len(seg.body)-learningBytes, 4) // a body has at least 4 bytes
	p.cost += c.passCost(seg)
	p.blobBytes += float64(blobBits) / 8 * float64(covered) / float64(len(seg.plain()))
}

// passCost returns the nominal cost of the current pass so far, in nanoseconds.
func (c *codec) passCost(s *segment) int64 {
	perByte := int64(byteCost)
	if len(s.tokens) == 0 {
		perByte = storedCost
	}
	return perByte*int64(c.at-s.start) + tokenCost*int64(c.tokenCount) + stepCost*int64(c.steps) + offerCost*int64(c.offers)
}
