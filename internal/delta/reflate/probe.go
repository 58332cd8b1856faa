package reflate

import (
	"bytes"
	"errors"
	"io"

	"github.com/fanout-io/fanout/internal/delta/cores"
)

// The nominal costs on one core, in nanoseconds.
const (
	storedCost = 2  // of a byte of plain text in a stored block
	byteCost   = 4  // of any other byte
	tokenCost  = 40 // of a token
	stepCost   = 5  // of a candidate in a search
	offerCost  = 15 // of a candidate that spell offers
)

const (
	probeWork = 7e6     // nanoseconds of nominal work, after which no further sample starts
	passCost  = 150e3   // nanoseconds to start a pass
	learning  = 30      // bytes that each body needs for its odds, which matter little in a segment of full size
	probeText = 2 << 20 // bytes of plain text that Probe parses
	probeSkip = 4       // one segment in so many is a sample
)

var (
	probeSize = size{enoughPlain: 128 << 10, enoughTokens: 12 << 10, plain: 384 << 10, tokens: 48 << 10}
	errEnough = errors.New("the probe has done enough work")
)

// Probe looks at the start of a blob, up to 1 MiB and cut anywhere. It takes about 20 ms at most. Its results depend on
// head alone: model is a name for people such as "zlib, level 9", share is the expected size of the recipe as a part of
// the blob, and speed is the nominal number of plain bytes that Split or Join handles in a second on one core. Even the
// smallest recipe has about 40 bytes, which share leaves out.
func Probe(head []byte) (model string, share, speed float64, err error) {
	p := probe{votes: map[string]int{}}
	if err := cores.Run(func() error { return p.sample(head[:min(len(head), 1<<20)]) }); err != nil {
		return "", 0, 0, err
	}
	if p.plain == 0 { // nothing is known, so expect a bad case
		return models[other].name, 0.3, 20e6, nil
	}
	model = "no compression"
	maxVotes := 0
	for _, m := range models {
		if p.votes[m.name] > maxVotes {
			model = m.name
			maxVotes = p.votes[m.name]
		}
	}
	return model, float64(p.recipe) / p.blob, float64(p.plain) * 1e9 / float64(p.cost), nil
}

// A probe sums up samples.
type probe struct {
	votes         map[string]int // tokens, by model
	plain, recipe int
	blob          float64
	cost          int64
}

func (p *probe) sample(head []byte) error {
	in := newInflater(bytes.NewReader(head), probeSize)
	s := new(segment)
	c := new(codec)
	var work, pass int64 // of the finished passes, including those of models that did not fit, and of the current one
	c.stop = func() error {
		if c.at == s.start && pass > 0 {
			work += pass + passCost
		}
		pass = c.cost(s)
		if work+pass > 2*probeWork && c.tokens >= 256 {
			return errEnough
		}
		return nil
	}
	for i, text := 0, 0; text < probeText && work+pass < probeWork && i < 8*probeSkip; i++ {
		from := in.offset()
		end := in.next(s)
		if end == io.EOF {
			break
		} else if end != nil && end != errTruncated {
			return end
		}
		text += len(s.plain())
		if len(s.plain()) > 0 && (i%probeSkip == 0 && end == nil || p.plain == 0) {
			if err := c.encode(s); err != nil && err != errEnough {
				return err
			}
			p.votes[c.name] += c.tokens
			p.plain, p.recipe, p.cost = p.plain+c.at-s.start, p.recipe+max(len(s.body)-learning, 4), p.cost+c.cost(s)
			p.blob += float64(in.offset()-from) / 8 * float64(c.at-s.start) / float64(len(s.plain()))
		}
		if end != nil {
			break
		}
	}
	return nil
}

// cost returns the nominal cost of the current pass so far.
func (c *codec) cost(s *segment) int64 {
	perByte := int64(byteCost)
	if len(s.tokens) == 0 {
		perByte = storedCost
	}
	return perByte*int64(c.at-s.start) + tokenCost*int64(c.tokens) + stepCost*int64(c.steps) + offerCost*int64(c.offers)
}
