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
	storedCost = 2  // of a byte of plain text in a stored block
	byteCost   = 4  // of any other byte
	tokenCost  = 40 // of a token
	stepCost   = 5  // of a candidate in a search
	offerCost  = 15 // of a candidate that spell offers
)

const (
	probeWork     = 7e6     // nanoseconds of nominal work, after which no further sample starts
	passStartCost = 150e3   // nanoseconds to start a pass
	learningBytes = 30      // bytes that each body needs for its odds, which matter little in a segment of full size
	probeText     = 2 << 20 // bytes of plain text that Probe parses
	sampleEvery   = 4       // one segment in so many is a sample
)

var (
	probeLimits = segmentLimits{enoughPlain: 128 << 10, enoughTokens: 12 << 10, maxPlain: 384 << 10, maxTokens: 48 << 10}
	errEnough   = errors.New("the probe has done enough work")
)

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
	if err := cores.Run(func() error { return p.sample(head[:min(len(head), 1<<20)]) }); err != nil {
		return "", 0, 0, err
	}
	if p.plainBytes == 0 { // nothing is known, so expect a bad case
		return models[genericModel].name, 0.3, 20e6, nil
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
	return model, float64(p.recipeBytes) / p.blobBytes, float64(p.plainBytes) * 1e9 / float64(p.cost), nil
}

// A probe has the totals of all samples.
type probe struct {
	votes                   map[string]int // tokens, by model
	plainBytes, recipeBytes int
	blobBytes               float64
	cost                    int64
}

// sample parses head into segments, encodes some of them, and adds the results to the totals.
func (p *probe) sample(head []byte) error {
	in := newInflater(bytes.NewReader(head), probeLimits)
	seg := new(segment)
	sampler := new(codec)
	var finishedWork, currentWork int64 // of the finished passes, including those of models that did not fit, and of the current one
	sampler.checkStop = func() error {
		if sampler.at == seg.start && currentWork > 0 {
			finishedWork += currentWork + passStartCost
		}
		currentWork = sampler.passCost(seg)
		if finishedWork+currentWork > 2*probeWork && sampler.tokenCount >= 256 {
			return errEnough
		}
		return nil
	}
	for i, text := 0, 0; text < probeText && finishedWork+currentWork < probeWork && i < 8*sampleEvery; i++ {
		from := in.bitOffset()
		parseErr := in.next(seg)
		if parseErr == io.EOF {
			break
		} else if parseErr != nil && parseErr != errTruncated {
			return parseErr
		}
		text += len(seg.plain())
		if len(seg.plain()) > 0 && (i%sampleEvery == 0 && parseErr == nil || p.plainBytes == 0) {
			if err := sampler.encode(seg); err != nil && err != errEnough {
				return err
			}
			p.votes[sampler.name] += sampler.tokenCount
			p.plainBytes, p.recipeBytes, p.cost = p.plainBytes+sampler.at-seg.start, p.recipeBytes+max(len(seg.body)-learningBytes, 4), p.cost+sampler.passCost(seg)
			p.blobBytes += float64(in.bitOffset()-from) / 8 * float64(sampler.at-seg.start) / float64(len(seg.plain()))
		}
		if parseErr != nil {
			break
		}
	}
	return nil
}

// passCost returns the nominal cost of the current pass so far, in nanoseconds.
func (c *codec) passCost(s *segment) int64 {
	perByte := int64(byteCost)
	if len(s.tokens) == 0 {
		perByte = storedCost
	}
	return perByte*int64(c.at-s.start) + tokenCost*int64(c.tokenCount) + stepCost*int64(c.steps) + offerCost*int64(c.offers)
}
