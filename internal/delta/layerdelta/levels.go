package layerdelta

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/internal/delta/cores"
	"github.com/fanout-io/fanout/internal/delta/reflate"
)

// maxLevels is how deep streams are unpacked. A war has two levels: its jars, and their classes.
const maxLevels = 2

// unpackBudget bounds the text of the streams that one level finds in a tar of some size.
func unpackBudget(tar int64) int64 { return 8*tar + 16<<20 }

// maxUnpacked bounds the size of a tar whose streams are unpacked. It is part of the format.
func maxUnpacked(tar int64) int64 { return tar + maxLevels*unpackBudget(tar) }

// side is the base or the target, with the streams of some levels unpacked.
type side struct {
	File
	budget  int64
	spans   []span        // where the next level may have streams
	streams []stream      // of the next level
	hasSome chan struct{} // closed as soon as a stream is found
	onFound func()
}

func newSide(tar File) *side {
	s := &side{File: tar, budget: unpackBudget(tar.Size()), spans: []span{{0, tar.Size()}}, hasSome: make(chan struct{})}
	s.onFound = sync.OnceFunc(func() { close(s.hasSome) })
	return s
}

// find looks for the streams of the next level, and returns the size of their text.
func (s *side) find(ctx context.Context) (text int64) {
	_ = cores.Run(func() error {
		s.streams = findStreams(ctx, s.File, s.spans, s.budget, s.onFound)
		return nil
	})
	_, text = sizes(s.streams)
	return text
}

// confirm removes the streams that are not what their zip file declares.
func (s *side) confirm(ctx context.Context) {
	_ = cores.Run(func() error {
		s.streams = confirmed(ctx, s.File, s.streams)
		return nil
	})
}

func sizes(streams []stream) (packed, text int64) {
	for _, s := range streams {
		packed, text = packed+s.size, text+s.plain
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

// descend replaces the file by the one in which its streams are unpacked.
func (s *side) descend(unpacked File) {
	s.File, s.spans = unpacked, s.spans[:0]
	shift := int64(0)
	for _, one := range s.streams {
		s.spans = append(s.spans, span{one.at + shift, one.plain})
		shift += one.plain - one.size
	}
}

// openStreams turns a delta into one of version 2, if that is smaller. It unpacks only the streams that the other side
// lacks, so unchanged libraries cost no recipe, and no time at the receiver.
func (d *Delta) openStreams(ctx context.Context, base File, open Opener, o Options) error {
	least := 4<<10 + d.Tar>>13 // about what a level costs
	if d.diff.Size() < least {
		return nil
	}
	var temporary, parts files
	defer func() { _, _ = temporary.close(), parts.close() }()
	old, next, searched, err := d.findFirstLevel(ctx, base, open, &temporary, o)
	if err != nil {
		return err
	}
	rebuild := d.Rebuild
	for level := range maxLevels {
		if level > 0 {
			searched += old.find(ctx) + next.find(ctx)
		}
		old.streams, next.streams = without(old.streams, next.streams), without(next.streams, old.streams)
		old.confirm(ctx)
		next.confirm(ctx)
		packed, text := sizes(next.streams)
		if len(old.streams) == 0 || packed < max(least, d.diff.Size()/20) {
			break
		}
		if err := unpackLevel(ctx, old, next, &temporary, &parts, o); err != nil {
			return err
		}
		rebuild += takes(text, packSpeed) + takes(text, scanSpeed) + takes(old.Size()+next.Size(), patchSpeed)
	}
	if d.Make += takes(d.Tar, unpackSpeed) + takes(searched, scanSpeed) + rebuild - d.Rebuild; len(parts) == 0 {
		return nil
	}
	diff, err := parts.write(o, func(w io.Writer) error { return o.diff(ctx, old.File, whole(next.File), w) })
	if err != nil {
		return err
	}
	d.Make += diffTime(next.Size(), diff.Size())
	size := int64(headerSize) + d.Recipe + int64(8*(len(parts)-1))
	for _, f := range parts {
		size += f.Size()
	}
	if size < d.Size {
		d.Size, d.Rebuild = size, rebuild
		d.levels, d.diff, parts = parts[:len(parts)-1], diff, files{d.diff}
	}
	return nil
}

var errNoStreams = errors.New("the base has no streams")

// findFirstLevel finds the streams of both sides at the same time, since each search unpacks all of them on one core.
// searched is the size of their text.
func (d *Delta) findFirstLevel(
	ctx context.Context, base File, open Opener, temporary *files, o Options,
) (old, next *side, searched int64, err error) {
	old = newSide(base)
	var oldText, nextText int64
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		oldText = old.find(ctx)
		if oldText == 0 {
			return errNoStreams
		}
		return nil
	})
	g.Go(func() error {
		select {
		case <-old.hasSome: // otherwise the target need not be unpacked
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		tar, err := temporary.write(o, func(w io.Writer) error {
			return withTar(open, func(tar io.Reader) error { return copyAll(ctx, &bounded{w, d.Tar}, tar) })
		})
		if err != nil {
			return err
		}
		next = newSide(tar)
		nextText = next.find(ctx)
		return nil
	})
	err = g.Wait()
	return old, next, oldText + nextText, err
}

// unpackLevel unpacks the streams of both sides, and adds the list and the recipe to parts.
func unpackLevel(ctx context.Context, old, next *side, temporary, parts *files, o Options) error {
	list, err := parts.write(o, func(w io.Writer) error { return writeList(w, old.streams) })
	if err != nil {
		return err
	}
	unpacked, err := temporary.write(o, func(w io.Writer) error { return unpackListed(ctx, old.File, whole(list), w) })
	if err != nil {
		return err
	}
	old.descend(unpacked)
	offsets := make([]int64, len(next.streams))
	for i, s := range next.streams {
		offsets[i] = s.at
	}
	_, err = parts.write(o, func(recipe io.Writer) (err error) {
		unpacked, err = temporary.write(o, func(w io.Writer) error {
			return reflate.SplitStreams(ctx, whole(next.File), next.Size(), offsets, w, recipe, o.Workers)
		})
		return err
	})
	next.descend(unpacked)
	return err
}
