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

	// Report the model that has encoded the most tokens.
	model = "no compression"
	maxVotes := 0
	for _, m := range models {
		if p.votes[m.name] > maxVotes {
			model = m.name
			maxVotes = p.votes[m.name]
		}
	}

	share = float64(p.recipeBytes) / p.blobBytes
	speed = float64(p.plainBytes) * 1e9 / float64(p.cost)
	return model, share, speed, nil
}

// A probe has the totals of all samples.
type probe struct {
	votes map[string]int // the number of tokens that each model has encoded, by the model's name

	// These are the sizes of the samples as plain text, in the recipe, and in the blob.
	plainBytes, recipeBytes int
	blobBytes               float64

	cost int64 // the nominal cost of the last pass over each sample, in nanoseconds
}

// sample parses head into segments, encodes some of them, and adds the results to the totals.
func (p *probe) sample(head []byte) error {
	in := newInflater(bytes.NewReader(head), probeLimits)
	seg := new(segment)
	sampler := new(codec)

	// The codec makes one pass over a segment for each model that it tries, and calls checkStop regularly.
	// checkStop adds up the work: currentWork for the current pass, and finishedWork for all earlier passes,
	// even failed ones.
	var finishedWork, currentWork int64
	sampler.checkStop = func() error {
		// Only a new pass moves the position back to the start of the segment.
		isNewPass := sampler.at == seg.start && currentWork > 0
		if isNewPass {
			finishedWork += currentWork + passStartCost
		}
		currentWork = sampler.passCost(seg)
		if finishedWork+currentWork > 2*probeWork && sampler.tokenCount >= minSampleTokens {
			return errWorkLimit
		}
		return nil
	}

	textSize := 0
	for i := 0; i < probeSegments && textSize < probeText && finishedWork+currentWork < probeWork; i++ {
		from := in.bitOffset()
		parseErr := in.next(seg)
		if parseErr == io.EOF {
			break
		}
		if parseErr != nil && parseErr != errTruncated {
			return parseErr
		}
		textSize += len(seg.plain())

		// Any segment will do while there is no sample yet, even a truncated one.
		isRegularSample := i%sampleEvery == 0 && parseErr == nil
		isWanted := isRegularSample || p.plainBytes == 0
		if isWanted && len(seg.plain()) > 0 {
			if err := sampler.encode(seg); err != nil && err != errWorkLimit {
				return err
			}
			p.addSample(sampler, seg, in.bitOffset()-from)
		}

		if parseErr != nil { // errTruncated: head ends within this segment
			break
		}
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
