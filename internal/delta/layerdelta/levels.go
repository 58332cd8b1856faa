package layerdelta

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/internal/delta/cores"
	"github.com/fanout-io/fanout/internal/delta/reflate"
)

// maxLevels is how deep streams are unpacked. A war has two levels: its jars, and their classes.
const maxLevels = 2

const (
	// If one in manyChanges bytes of a tar is in changed streams whose text resembles that of the base, opening
	// the streams usually pays.
	manyChanges = 500
	// One in minorPart bytes of a delta is not worth another pass over the tars.
	minorPart = 20
)

// unpackBudget bounds the text of the streams that one level finds in a tar of some size.
func unpackBudget(tar int64) int64 { return 8*tar + 16<<20 }

// maxUnpacked bounds the size of a tar whose streams are unpacked. It is part of the format.
func maxUnpacked(tar int64) int64 { return tar + maxLevels*unpackBudget(tar) }

// side is the base or the target, with the streams of some levels unpacked.
type side struct {
	File
	budget    int64
	spans     []span   // where the next level may have streams
	streams   []stream // of the next level
	sketch    Sketch   // of their text
	temporary files    // one for each unpacked level
}

func newSide(tar File) *side {
	return &side{File: tar, budget: unpackBudget(tar.Size()), spans: []span{{0, tar.Size()}}}
}

// find looks for the streams of the next level.
func (s *side) find(ctx context.Context) { s.streams = findStreams(ctx, s.File, s.spans, s.budget) }

// confirm unpacks the streams, and sketches their text. It removes those that are not what their zip file declares.
func (s *side) confirm(ctx context.Context) {
	in := newInflater(s.File)
	text := newSketcher()
	s.streams = slices.DeleteFunc(s.streams, func(one stream) bool {
		actual, err := in.inflate(ctx, one.span, &bounded{text, one.plain})
		return err != nil || actual.size != one.size || actual.plain != one.plain
	})
	s.sketch = text.sketch()
}

// together runs some steps at the same time, on threads of low priority.
func together(ctx context.Context, steps ...func(context.Context)) {
	var running sync.WaitGroup
	for _, step := range steps {
		running.Go(func() {
			_ = cores.Run(func() error {
				step(ctx)
				return nil
			})
		})
	}
	running.Wait()
}

func sizes(streams []stream) (packed, text int64) {
	for _, s := range streams {
		packed += s.size
		text += s.plain
	}
	return packed, text
}

// without returns the streams of which others has no copy.
func without(streams, others []stream) []stream {
	has := make(map[stream]bool, len(others))
	anywhere := func(s stream) stream { return stream{span: span{size: s.size}, plain: s.plain, sum: s.sum} }
	for _, s := range others {
		has[anywhere(s)] = true
	}
	return slices.DeleteFunc(slices.Clone(streams), func(s stream) bool { return has[anywhere(s)] })
}

// descend replaces the file by the one that unpack writes, in which its streams are unpacked.
func (s *side) descend(o Options, unpack func(io.Writer) error) error {
	unpacked, err := s.temporary.write(o, unpack)
	if err != nil {
		return err
	}
	s.File = unpacked
	s.spans = s.spans[:0]
	shift := int64(0)
	for _, one := range s.streams {
		s.spans = append(s.spans, span{one.at + shift, one.plain})
		shift += one.plain - one.size
	}
	return nil
}

// compare gives a delta the difference of the tars, with their streams packed or opened. Each way reads both tars. So it
// begins with the more promising one, and tries the other only if that may be better.
func (d *Delta) compare(ctx context.Context, base, tar File, o Options) error {
	least := 4<<10 + d.Tar>>13 // about what a level costs
	rebuild := d.Rebuild
	old := newSide(base)
	next := newSide(tar)
	changed := d.findChanged(ctx, old, next)
	similarity, _ := next.sketch.Similarity(old.sketch)
	opensFirst := similarity > 0 && changed >= max(least, d.Tar/manyChanges)
	if opensFirst {
		err := d.openStreams(ctx, old, next, max(least, changed/minorPart), o)
		cheapLevels := d.levels.size() <= d.Size/minorPart // otherwise they may cost more than they save
		if err == nil && cheapLevels {
			return nil
		}
	}
	if err := d.tryDiff(ctx, base, tar, nil, rebuild, o); err != nil {
		return err
	}
	worthOpening := max(least, d.diff.Size()/minorPart)
	if !opensFirst && d.diff.Size() >= least && changed >= worthOpening {
		_ = d.openStreams(ctx, old, next, worthOpening, o) // the delta is valid without that
	}
	return nil
}

// findChanged finds the streams of the next level that the other side lacks. It returns their packed size in the target,
// or 0 if the base has none to compare them with.
func (d *Delta) findChanged(ctx context.Context, old, next *side) (packed int64) {
	together(ctx, old.find, next.find)
	d.Make += findTime(old.streams) + findTime(next.streams)
	old.streams, next.streams = without(old.streams, next.streams), without(next.streams, old.streams)
	if len(old.streams) == 0 {
		return 0
	}
	together(ctx, old.confirm, next.confirm)
	packed, _ = sizes(next.streams)
	return packed
}

// openStreams tries a difference of version 2. It unpacks only the streams that findChanged has left, so unchanged
// libraries cost no recipe, and no time at the receiver. A further level needs least bytes of changed streams.
func (d *Delta) openStreams(ctx context.Context, old, next *side, least int64, o Options) error {
	defer func() {
		_ = old.temporary.close()
		_ = next.temporary.close()
	}()
	var levels files
	rebuild := d.Rebuild
	for level := range maxLevels {
		if level > 0 && d.findChanged(ctx, old, next) < least {
			break
		}
		if err := unpackLevel(ctx, old, next, &levels, o); err != nil {
			return errors.Join(err, levels.close())
		}
		_, text := sizes(next.streams)
		work := takes(text, packSpeed) + takes(text, scanSpeed) + takes(old.Size()+next.Size(), patchSpeed)
		d.Make += work
		rebuild += work
	}
	return d.tryDiff(ctx, old.File, next.File, levels, rebuild, o)
}

// tryDiff computes the difference of two files, and keeps it if the delta has no smaller one. It takes over the levels.
func (d *Delta) tryDiff(ctx context.Context, base, target File, levels files, rebuild time.Duration, o Options) error {
	var written files
	diff, err := written.write(o, func(w io.Writer) error { return o.diff(ctx, base, whole(target), w) })
	if err != nil {
		return errors.Join(err, written.close(), levels.close())
	}
	d.Make += diffTime(target.Size(), diff.Size())
	d.keepSmaller(levels, diff, rebuild)
	return nil
}

// unpackLevel unpacks the streams of both sides, and adds the list and the recipe to parts.
func unpackLevel(ctx context.Context, old, next *side, parts *files, o Options) error {
	list, err := parts.write(o, func(w io.Writer) error { return writeList(w, old.streams) })
	if err != nil {
		return err
	}
	var g errgroup.Group
	g.Go(func() error {
		return old.descend(o, func(w io.Writer) error { return unpackListed(ctx, old.File, whole(list), w) })
	})
	offsets := make([]int64, len(next.streams))
	for i, s := range next.streams {
		offsets[i] = s.at
	}
	_, err = parts.write(o, func(recipe io.Writer) error {
		return next.descend(o, func(w io.Writer) error {
			return reflate.SplitStreams(ctx, whole(next.File), next.Size(), offsets, w, recipe, o.Workers)
		})
	})
	return errors.Join(err, g.Wait())
}
