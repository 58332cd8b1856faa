package layerdelta

import (
	"context"
	"io"
	"slices"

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
	spans   []span   // where the next level may have streams
	streams []stream // of the next level
}

func newSide(tar File) *side {
	return &side{File: tar, budget: unpackBudget(tar.Size()), spans: []span{{0, tar.Size()}}}
}

// find looks for the streams of the next level, and returns the size of their text.
func (s *side) find(ctx context.Context) (text int64) {
	_ = cores.Run(func() error {
		s.streams = findStreams(ctx, s.File, s.spans, s.budget)
		return nil
	})
	_, text = sizes(s.streams)
	return text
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
	anywhere := func(s stream) stream { s.at = 0; return s }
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
	old := newSide(base)
	searched := old.find(ctx)
	if searched == 0 {
		return nil
	}
	var temporary, parts files
	defer func() { _, _ = temporary.close(), parts.close() }()
	tar, err := temporary.write(o, func(w io.Writer) error {
		return withTar(open, func(tar io.Reader) error { return copyAll(ctx, &bounded{w, d.Tar}, tar) })
	})
	if err != nil {
		return err
	}
	next, rebuild := newSide(tar), d.Rebuild
	for level := range maxLevels {
		if level > 0 {
			searched += old.find(ctx)
		}
		searched += next.find(ctx)
		old.streams, next.streams = without(old.streams, next.streams), without(next.streams, old.streams)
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
