package pattern

import (
	"encoding/binary"
	"slices"
	"strings"
)

// This file answers two questions about patterns: whether any valid name matches a pattern (Kind.canMatch), and
// whether some patterns match all names that another pattern matches (List and Covers).
//
// Both searches treat a pattern as an automaton. The pattern is parsed into a slice of elements, each of which
// matches one character or repeats. A position is an index in that slice: the elements before it have matched the
// characters so far. Because of wildcards, the same characters can lead to several positions. Two moves need no
// character: leaving an element that repeats, and skipping optional elements, such as "/**" at the end.

// nameState is a state of the finite automaton that accepts valid names. The searches run it together with the
// automata of the patterns, so that they consider only valid names.
type nameState byte

const (
	atStart         nameState = iota // at the start of a part, or after '.' or "__"; a letter or digit must follow
	inWord                           // after a letter or digit; only here may the name end
	afterUnderscore                  // after a single '_'
	afterDash                        // after '-', or after '.' or '_' in the path of a group
	invalid                          // no valid name begins with these characters
)

// nextState returns the state of a name after one more character. In a repository, words are separated by "/",
// ".", "_", "__" or any number of "-". In a group, they are separated by "/", or by any run of ".", "_" and "-".
func (k Kind) nextState(state nameState, c byte) nameState {
	switch {
	case 'a' <= c && c <= 'z', '0' <= c && c <= '9':
		return inWord
	case state == atStart:
		return invalid
	case k.isGroup && (c == '.' || c == '_'): // in a group, these behave like '-'
		return afterDash

	// A separator begins after a word.
	case state == inWord && (c == '/' || c == '.'):
		return atStart
	case state == inWord && c == '_':
		return afterUnderscore
	case state == inWord && c == '-':
		return afterDash

	// A separator continues, as in "__" or "--".
	case state == afterUnderscore && c == '_':
		return atStart
	case state == afterDash && c == '-':
		return afterDash
	}
	return invalid
}

// canMatch reports whether some valid name matches a parsed pattern.
func (k Kind) canMatch(elements []element) bool {
	s := nameSearch{kind: k, elements: elements, seen: map[nameNode]bool{}}
	return s.reachesEnd(0, atStart)
}

// nameSearch is a depth-first search for a valid name that matches a pattern.
type nameSearch struct {
	kind     Kind
	elements []element
	seen     map[nameNode]bool
}

// nameNode is where the first characters of a name lead: to a position in the pattern, and a state of the name.
type nameNode struct {
	position int
	state    nameState
}

// reachesEnd reports whether a name in the given state can be completed so that it matches s.elements[i:].
func (s *nameSearch) reachesEnd(i int, state nameState) bool {
	node := nameNode{position: i, state: state}
	if state == invalid || s.seen[node] {
		return false
	}
	s.seen[node] = true
	if i == len(s.elements) {
		return state == inWord
	}

	// Try to move on without a character, and then with each character that the element matches.
	e := s.elements[i]
	if e.repeats && s.reachesEnd(i+1, state) {
		return true
	}
	if e.skip > 0 && s.reachesEnd(i+e.skip, state) {
		return true
	}
	for _, c := range []byte(e.chars) {
		if s.reachesEnd(i+e.step(), s.kind.nextState(state, c)) {
			return true
		}
	}
	return false
}

// The work of a List is counted in steps, and limited, since some patterns take exponential time to compare.
const (
	// maxWork is the limit, which takes about a second. Thousands of ordinary patterns need a small part of it.
	maxWork = 1 << 23
	// workPerByte is the cost of each byte of an added pattern. It limits the memory of a List.
	workPerByte = 16
	// entriesPerWork is how many entries can be compared by their prefixes in one step.
	entriesPerWork = 16
	// workPerTransition is the fixed cost of following one character in a search.
	workPerTransition = 4
)

// List is an ordered list of patterns of repositories, in which the first match counts. It finds out whether
// its patterns hide a later pattern, that is, whether they match all repositories of that pattern. For
// example, app/** hides app/web-*.
//
// Each pattern has an owner, which is a number that the caller chooses, such as the index of the rule that has
// the pattern. The zero value is an empty list.
type List struct {
	// elements holds the elements of all entries in order. An empty element marks the end of each entry.
	elements []element
	entries  []entry
	// ownerAt maps the position in elements at which an entry ends to the owner of that entry.
	ownerAt map[int]int
	// work is the number of steps spent so far. See maxWork.
	work int
}

// entry is one alternative of a pattern in a List.
type entry struct {
	prefix string // the text with which all matching names begin
	start  int    // the position of the entry's first element in List.elements
}

// Add appends a pattern. It ignores the pattern, or its remaining alternatives, once maxWork is reached.
func (l *List) Add(pattern string, owner int) {
	if l.ownerAt == nil {
		l.ownerAt = map[int]int{}
	}

	for _, alternative := range Alternatives(pattern) {
		if !l.spend(workPerByte * len(alternative)) {
			return
		}
		l.entries = append(l.entries, entry{prefix: prefixOf(alternative), start: len(l.elements)})
		l.elements = append(l.elements, parseElements(alternative)...)
		l.elements = append(l.elements, element{})
		l.ownerAt[len(l.elements)-1] = owner
	}
}

// Covers reports whether patterns match all repositories that others match. It returns false if the patterns
// are too complex to decide that.
func Covers(patterns, others []string) bool {
	var list List
	for _, p := range patterns {
		const anyOwner = 0
		list.Add(p, anyOwner)
	}

	for _, other := range others {
		isCovered := slices.Contains(patterns, other) || list.Hiders(other) != nil
		if !isCovered {
			return false
		}
	}
	return true
}

// Hiders returns the sorted owners of the entries that hide pattern: for each repository of pattern, the first
// entry that matches it. For example, if a/** has the owner 1 and b/** the owner 2, {a,b}/web gives 1 and 2.
//
// It returns nil if some repository matches pattern but no entry, or if the patterns are too complex to decide.
func (l *List) Hiders(pattern string) []int {
	var owners []int
	for _, alternative := range Alternatives(pattern) {
		alternativeOwners, isHidden := l.hidersOfAlternative(alternative)
		if !isHidden {
			return nil
		}
		owners = append(owners, alternativeOwners...)
	}
	slices.Sort(owners)
	return slices.Compact(owners)
}

// searchState is the state of a search after the first characters of a name.
type searchState struct {
	name      nameState
	inPattern []int // the possible positions in the pattern, sorted
	inList    []int // the possible positions in List.elements, sorted
}

// key encodes the state for use as the key of a map.
func (s searchState) key() []byte {
	// The length of inPattern shows where inList begins.
	key := []byte{byte(s.name)}
	for _, i := range slices.Concat([]int{len(s.inPattern)}, s.inPattern, s.inList) {
		key = binary.AppendUvarint(key, uint64(i))
	}
	return key
}

// hidersOfAlternative implements Hiders for a pattern without alternatives. owners may have duplicates.
//
// It does a breadth-first search over all valid names, one character at a time, and follows the pattern and the
// list together. Names that lead to the same searchState behave alike, so each state is expanded only once. The
// search stops as soon as a name matches the pattern, but no entry of the list.
func (l *List) hidersOfAlternative(pattern string) (owners []int, isHidden bool) {
	starts := l.candidateStarts(pattern)
	if len(starts) == 0 {
		return nil, false
	}

	// As in l.elements, an empty element marks the end. A name matches if it leads to that element.
	elements := append(parseElements(pattern), element{})
	end := len(elements) - 1
	queue := []searchState{{
		name:      atStart,
		inPattern: reachable(elements, []int{0}),
		inList:    reachable(l.elements, starts),
	}}
	seen := map[string]bool{}

	for len(queue) > 0 {
		current := queue[0]
		queue = queue[1:]

		nameMatchesPattern := current.name == inWord && slices.Contains(current.inPattern, end)
		if nameMatchesPattern {
			owner, found := l.firstOwnerAt(current.inList)
			if !found {
				return nil, false
			}
			owners = append(owners, owner)
		}

		// Extend the name by each character with which it can still match the pattern.
		for _, c := range []byte(nameChars) {
			next := searchState{
				name:      Repositories.nextState(current.name, c),
				inPattern: advance(elements, current.inPattern, c),
			}
			if next.name == invalid || len(next.inPattern) == 0 {
				continue
			}
			if !l.spend(workPerTransition + len(current.inPattern) + len(current.inList)) {
				return nil, false // the patterns are too complex
			}

			next.inList = advance(l.elements, current.inList, c)
			if key := next.key(); !seen[string(key)] {
				seen[string(key)] = true
				queue = append(queue, next)
			}
		}
	}
	return owners, true
}

// firstOwnerAt returns the owner of the first entry that ends at one of the sorted positions. That is the first
// entry that matches the name which has led to these positions.
func (l *List) firstOwnerAt(positions []int) (owner int, found bool) {
	for _, position := range positions {
		if owner, isEnd := l.ownerAt[position]; isEnd {
			return owner, true
		}
	}
	return 0, false
}

// candidateStarts returns the start positions of the entries that may share a name with a pattern, judging by
// their prefixes. It returns nil if maxWork is reached.
func (l *List) candidateStarts(pattern string) (starts []int) {
	if !l.spend(len(pattern) + len(l.entries)/entriesPerWork) {
		return nil
	}

	prefix := prefixOf(pattern)
	for _, e := range l.entries {
		if strings.HasPrefix(prefix, e.prefix) || strings.HasPrefix(e.prefix, prefix) {
			starts = append(starts, e.start)
		}
	}
	return starts
}

// spend adds steps to the work of the list, and reports whether the work is still below maxWork.
func (l *List) spend(steps int) (withinLimit bool) {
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
	for n := 0; n < len(positions); n++ { // positions grows during the loop
		i := positions[n]
		e := elements[i]
		isOptional := e.repeats || e.skip > 0
		if !isOptional || seen[i] {
			continue
		}

		seen[i] = true
		if e.repeats {
			positions = append(positions, i+1)
		}
		if e.skip > 0 {
			positions = append(positions, i+e.skip)
		}
	}

	slices.Sort(positions)
	return slices.Compact(positions)
}
