package web

import (
	"bytes"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"
)

const (
	// maxFeeds is the maximum number of feeds for all watchers together.
	maxFeeds = 128
	// maxFeedsPerWatcher is the maximum number of feeds to which one watcher may subscribe.
	maxFeedsPerWatcher = 8
	// maxDeletedParts is the maximum number of deleted parts that a feed remembers. Above that number, the
	// feed forgets them all, and the watchers that are behind get the whole document again.
	maxDeletedParts = 1000
	// feedIDLength is the number of random characters in the ID of a feed.
	feedIDLength = 8
)

// errorKey is the key of the part that contains the current error of a feed.
const errorKey = "!"

// part is a piece of a document that is sent to watchers on its own, such as one group of the tree.
type part struct {
	// seq is the number of the change that last set or deleted the part.
	seq uint64
	// json is the content. It is nil if the part was deleted. Such a part stays in the feed, so that watchers
	// can be notified of the deletion.
	json []byte
}

func (p part) isDeleted() bool { return p.json == nil }

// feed holds the latest version of a watched document, divided into parts. A source, which is a function that
// asks the Fabric, updates it. Watchers (the clients of /api/v1/watch) read it in frames: a frame is one
// message with all parts that a watcher lacks.
//
// The changes of a feed are numbered, and each part has the number of its last change. A watcher remembers
// only the last number that it has received, and asks for the parts with higher numbers. For example, if the
// part "hq" last changed in change 3 and "hq/gd" in change 7, a watcher at 5 gets only "hq/gd".
//
// A feed is safe for concurrent use.
type feed struct {
	// name is the name by which clients request the feed, such as "tree" or "where:REF".
	name string
	// id is random. It is different after a restart of the feed, when the numbers of changes begin again.
	id string
	// key is the key of the feed in hub.feeds. It combines the name with Reader.Sees, so that only readers who
	// may view the same data share the feed.
	key string

	// stale signals to the source that a person has changed something through the page, so that the document
	// may be out of date. It has a buffer of one.
	stale chan struct{}

	// cancel stops the source.
	cancel context.CancelFunc
	// idleTimer stops the feed some time after its last watcher has left. It is guarded by hub.mu.
	idleTimer *time.Timer

	// mu guards the fields below.
	mu    sync.Mutex
	parts map[string]part
	// deletedCount is the number of deleted parts in parts.
	deletedCount int
	// seq is the number of the last change.
	seq uint64
	// forgottenUpTo is the number of the change at which the feed last dropped its deleted parts. A watcher
	// that has not reached it may have missed a deletion.
	forgottenUpTo uint64
	// hasResult means that the source has provided a document or an error.
	hasResult bool
	watchers  map[*watcher]bool

	// frame caches the last message for a watcher, because most watchers need the same message. It contains the
	// changes after frameFrom, up to and including frameTo.
	frame     []byte
	frameFrom uint64
	frameTo   uint64
}

// update stores parts as one change, and wakes the watchers. It ignores the parts whose content is unchanged.
// If replaceAll is set, it also deletes all parts that are not in the argument.
func (f *feed) update(parts map[string][]byte, replaceAll bool) {
	f.mu.Lock()
	defer f.mu.Unlock()

	// The first result counts as a change even if it is empty, so that the watchers get a first message.
	changed := !f.hasResult
	f.hasResult = true
	seq := f.seq + 1

	for key, data := range parts {
		if f.hasPart(key) && bytes.Equal(f.parts[key].json, data) {
			continue
		}
		f.setPart(key, data, seq)
		changed = true
	}

	if replaceAll {
		for key, p := range f.parts {
			if _, isKept := parts[key]; isKept || p.isDeleted() {
				continue
			}
			f.markDeleted(key, seq)
			changed = true
		}
	}

	if changed {
		f.commit(seq)
	}
}

// remove deletes the parts with these keys as one change, and wakes the watchers.
func (f *feed) remove(keys ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()

	changed := false
	seq := f.seq + 1
	for _, key := range keys {
		if f.hasPart(key) {
			f.markDeleted(key, seq)
			changed = true
		}
	}
	if changed {
		f.commit(seq)
	}
}

// hasPart reports whether the feed has a part with this key that is not deleted. The caller must hold f.mu.
func (f *feed) hasPart(key string) bool {
	p, exists := f.parts[key]
	return exists && !p.isDeleted()
}

// setPart records that change seq gives a part new content. The caller must hold f.mu.
func (f *feed) setPart(key string, data []byte, seq uint64) {
	if old, exists := f.parts[key]; exists && old.isDeleted() {
		f.deletedCount--
	}
	f.parts[key] = part{seq: seq, json: data}
}

// markDeleted records that change seq deletes a part. If there are too many deleted parts, it forgets all of
// them. The caller must hold f.mu.
func (f *feed) markDeleted(key string, seq uint64) {
	f.parts[key] = part{seq: seq}
	f.deletedCount++
	if f.deletedCount > maxDeletedParts {
		f.deletedCount = 0
		f.forgottenUpTo = seq
		maps.DeleteFunc(f.parts, func(_ string, p part) bool { return p.isDeleted() })
	}
}

// commit makes seq the number of the last change, and wakes the watchers. The caller must hold f.mu.
func (f *feed) commit(seq uint64) {
	f.seq = seq
	for w := range f.watchers {
		w.wake()
	}
}

// setError stores the reason why the document can't be updated now, as the part errorKey. The other parts
// stay. The next update that replaces all parts removes the error.
func (f *feed) setError(doc Trouble) {
	b, err := json.Marshal(doc)
	if err != nil {
		return
	}
	f.update(map[string][]byte{errorKey: b}, false /* replaceAll */)
}

// frameSince returns the message for a watcher that has received all changes up to the number after. next is
// the number that the watcher has reached with this message. frame is nil if there is nothing new. It is
// shared, and must not be modified.
func (f *feed) frameSince(after uint64) (frame []byte, next uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.hasResult || after == f.seq {
		return nil, after
	}

	// The watcher needs the whole document in three cases: it has nothing yet, it may have missed a forgotten
	// deletion, or its number is invalid.
	whole := after == 0 || after < f.forgottenUpTo || after > f.seq
	if whole {
		after = 0
	}

	isCached := f.frame != nil && f.frameFrom == after && f.frameTo == f.seq
	if !isCached {
		f.frame = f.encodeFrame(after, whole)
		f.frameFrom = after
		f.frameTo = f.seq
	}
	return f.frame, f.seq
}

// encodeFrame returns the changes with numbers higher than after, as a JSON object with these keys:
//
//   - "feed" is the name of the feed.
//   - "at" is the position "ID.NUMBER", which the client sends back when it reconnects.
//   - "whole" is present if the message contains the whole document.
//   - "set" maps the keys of new and changed parts to their content.
//   - "gone" lists the keys of deleted parts, if there are any.
//
// The caller must hold f.mu.
func (f *feed) encodeFrame(after uint64, whole bool) []byte {
	var set, gone []string
	for key, p := range f.parts {
		switch {
		case p.seq <= after:
			// The watcher already has this change.
		case !p.isDeleted():
			set = append(set, key)
		case whole:
			// The whole document replaces all that the watcher has, so deletions need no mention.
		default:
			gone = append(gone, key)
		}
	}
	slices.Sort(set)
	slices.Sort(gone)

	// The parts are already encoded, so the object is put together by hand.
	var b bytes.Buffer
	position := f.id + "." + strconv.FormatUint(f.seq, 10)
	b.WriteString(`{"feed":` + quoteJSON(f.name) + `,"at":` + quoteJSON(position))
	if whole {
		b.WriteString(`,"whole":true`)
	}

	b.WriteString(`,"set":{`)
	for i, key := range set {
		if i > 0 {
			b.WriteByte(',')
		}
		b.WriteString(quoteJSON(key) + ":")
		b.Write(f.parts[key].json)
	}
	b.WriteByte('}')

	if len(gone) > 0 {
		b.WriteString(`,"gone":[`)
		for i, key := range gone {
			if i > 0 {
				b.WriteByte(',')
			}
			b.WriteString(quoteJSON(key))
		}
		b.WriteByte(']')
	}

	b.WriteByte('}')
	return b.Bytes()
}

// quoteJSON returns s as a JSON string.
func quoteJSON(s string) string {
	b, err := json.Marshal(s)
	if err != nil { // Encoding a string never fails.
		return `""`
	}
	return string(b)
}
