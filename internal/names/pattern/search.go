package pattern

import (
	"encoding/binary"
	"slices"
	"strings"
)

// nameState is a state of the finite automaton that accepts valid names. The searches in this file run it
// together with the automata of patterns (see element), so that they consider only valid names.
type nameState byte

const (
	atStart nameState = iota // of a part, or after '.' or "__": a letter or digit must follow
	inWord                   // the name may end here
	afterUnderscore
	afterDash // or after any separator in the path of a group
	invalid
)

// nextState returns the state of a name after one more character.
func (k Kind) nextState(state nameState, c byte) nameState {
	switch {
	case 'a' <= c && c <= 'z', '0' <= c && c <= '9':
		return inWord
	case state == atStart:
		return invalid
	case c == '-' && state != afterUnderscore, k.isGroup && (c == '.' || c == '_'):
		return afterDash
	case state == inWord && (c == '/' || c == '.'), state == afterUnderscore && c == '_':
		return atStart
	case state == inWord && c == '_':
		return afterUnderscore
	}
	return invalid
}

// canMatch reports whether some valid name matches a parsed pattern. It does a depth-first search over the
// pairs of a position in the pattern and a state of the name.
func (k Kind) canMatch(elements []element) bool {
	type state struct {
		part int
		at   nameState
	}
	seen := map[state]bool{}
	var from func(i int, at nameState) bool
	from = func(i int, at nameState) bool {
		if at == invalid || seen[state{i, at}] {
			return false
		}
		seen[state{i, at}] = true
		if i == len(elements) {
			return at == inWord
		}
		p := elements[i]
		return p.repeats && from(i+1, at) || p.skip > 0 && from(i+p.skip, at) ||
			slices.ContainsFunc([]byte(p.chars), func(c byte) bool { return from(i+p.step(), k.nextState(at, c)) })
	}
	return from(0, atStart)
}

// maxWork bounds the steps of a List, since some patterns take exponential time to compare. It takes about
// a second. Thousands of ordinary patterns need a small part of it.
const maxWork = 1 << 23

// List is an ordered list of patterns of repositories, in which the first match counts. It finds out whether
// its patterns hide a later pattern, that is, whether they match all repositories of that pattern. Each
// pattern has an owner, which is a number that the caller chooses. The zero value is an empty list.
type List struct {
	elements []element // of all entries; an empty part follows each entry
	entries  []entry
	ownerAt  map[int]int // by the index of the empty part
	work     int
}

// entry is one alternative of a pattern in a List.
type entry struct {
	prefix string // of all names that it matches
	start  int    // in List.parts
}

// Add appends a pattern. It ignores the pattern, or its remaining alternatives, once maxWork is reached.
func (l *List) Add(pattern string, owner int) {
	if l.ownerAt == nil {
		l.ownerAt = map[int]int{}
	}

	for _, alternative := range Alternatives(pattern) {
		if !l.spend(16 * len(alternative)) { // this bounds the memory
			return
		}
		l.entries = append(l.entries, entry{prefixOf(alternative), len(l.elements)})
		l.elements = append(append(l.elements, parseElements(alternative)...), element{})
		l.ownerAt[len(l.elements)-1] = owner
	}
}

// Covers reports whether patterns match all repositories that others match. It returns false if the patterns
// are too complex to decide that.
func Covers(patterns, others []string) bool {
	others = slices.DeleteFunc(slices.Clone(others), func(p string) bool { return slices.Contains(patterns, p) })

	var list List
	for _, p := range patterns {
		list.Add(p, 0)
	}
	return !slices.ContainsFunc(others, func(p string) bool { return list.Hiders(p) == nil })
}

// Hiders checks whether the list matches all repositories that pattern matches. If so, it returns the sorted
// owners of the entries that are the first match for any of these repositories. It returns nil if some
// repository matches only pattern, or if the patterns are too complex to decide.
func (l *List) Hiders(pattern string) []int {
	var owners []int
	for _, alternative := range Alternatives(pattern) {
		more, isHidden := l.hidersOfAlternative(alternative)
		if !isHidden {
			return nil
		}
		owners = append(owners, more...)
	}
	slices.Sort(owners)
	return slices.Compact(owners)
}

// hidersOfAlternative follows all names at once through a pattern and through the list, until a name matches only the pattern.
func (l *List) hidersOfAlternative(pattern string) (owners []int, isHidden bool) {
	var starts []int
	if l.spend(len(pattern) + len(l.entries)/16) {
		prefix := prefixOf(pattern)
		for _, e := range l.entries {
			if strings.HasPrefix(prefix, e.prefix) || strings.HasPrefix(e.prefix, prefix) {
				starts = append(starts, e.start)
			}
		}
	}
	if len(starts) == 0 {
		return nil, false
	}
	type state struct {
		at          nameState
		own, listed []int // the parts that are next
	}
	elements := append(parseElements(pattern), element{})
	queue := []state{{atStart, reachable(elements, []int{0}), reachable(l.elements, starts)}}
	seen := map[string]bool{}
	for ; len(queue) > 0; queue = queue[1:] {
		s := queue[0]
		if s.at == inWord && slices.Contains(s.own, len(elements)-1) {
			i := slices.IndexFunc(s.listed, func(i int) bool {
				_, end := l.ownerAt[i]
				return end
			})
			if i < 0 {
				return nil, false
			}
			owners = append(owners, l.ownerAt[s.listed[i]])
		}
		for _, c := range []byte(nameChars) {
			next := state{at: Repositories.nextState(s.at, c), own: advance(elements, s.own, c)}
			if next.at == invalid || len(next.own) == 0 {
				continue
			}
			if !l.spend(4 + len(s.own) + len(s.listed)) {
				return nil, false
			}
			next.listed = advance(l.elements, s.listed, c)
			key := []byte{byte(next.at)}
			for _, i := range slices.Concat([]int{len(next.own)}, next.own, next.listed) {
				key = binary.AppendUvarint(key, uint64(i))
			}
			if !seen[string(key)] {
				seen[string(key)] = true
				queue = append(queue, next)
			}
		}
	}
	return owners, true
}

// spend adds steps to the work of the list, and reports whether the work is still below maxWork.
func (l *List) spend(steps int) bool {
	l.work = min(l.work+steps, maxWork)
	return l.work < maxWork
}

// prefixOf returns the text with which all names that match a pattern begin.
func prefixOf(pattern string) string {
	if i := strings.IndexAny(pattern, `*?[\`); i >= 0 {
		return strings.TrimSuffix(pattern[:i], "/") // a/** also matches a
	}
	return pattern
}

// advance returns the sorted positions that can be reached from the given positions by matching the character
// c.
func advance(elements []element, positions []int, c byte) []int {
	var next []int
	for _, i := range positions {
		if strings.IndexByte(elements[i].chars, c) >= 0 {
			next = append(next, i+elements[i].step())
		}
	}
	return reachable(elements, next)
}

// reachable returns the given positions, together with all positions that can be reached from them without
// matching a character. The result is sorted, and may reuse the memory of the argument.
func reachable(elements []element, positions []int) []int {
	seen := map[int]bool{}
	for n := 0; n < len(positions); n++ {
		i := positions[n]
		if p := elements[i]; (p.repeats || p.skip > 0) && !seen[i] {
			seen[i], positions = true, append(positions, i+1-p.step(), i+p.skip)
		}
	}

	slices.Sort(positions)
	return slices.Compact(positions)
}
