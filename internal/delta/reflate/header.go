package reflate

import "slices"

// The header of a dynamic block describes its Huffman codes. An encoder derives these codes from how often
// each symbol occurs in the block. So the header can be predicted from the block's tokens, by running the same
// algorithm with the same rules for ties. A style names such an algorithm.
const (
	goStyle   = iota // as in Go's compress/flate
	zlibStyle        // as in zlib
	rawStyle         // no prediction: the recipe contains the header's bits
)

const (
	// maxHeaderCodeLength is the length of the longest code for a header symbol. A header stores the code
	// lengths of its block as header symbols, each of which stands for one length or for a run of equal
	// lengths.
	maxHeaderCodeLength = 7

	// These are the limits for the runs that the header symbols stand for.
	minRun         = 3
	maxPreviousRun = 6
	minLongZeroRun = 11
	maxLongZeroRun = 138
)

// predictHeader returns the code lengths that an encoder of the given style chooses for a block with these
// counts of symbols. It also writes the header that the encoder would write, from after the block type.
func predictHeader(style int, counts histogram, w *bitWriter) (lengths codeLengths) {
	if style == goStyle && slices.Max(counts[litSymbols:]) == 0 {
		// Go gives one distance a code even if the block has no matches.
		counts[litSymbols] = 1
	}
	buildLengths(style, counts[:litSymbols], maxCodeLength, lengths[:litSymbols])
	buildLengths(style, counts[litSymbols:], maxCodeLength, lengths[litSymbols:])

	writeHeader(style, &lengths, w)
	return lengths
}

// buildLengths sets code lengths of at most limit bits for symbols with the given counts, with the algorithm of
// a style. lengths must be all zero.
func buildLengths(style int, counts []uint32, limit int, lengths []uint8) {
	if style == goStyle {
		packageMergeLengths(counts, limit, lengths)
	} else {
		huffmanLengths(counts, limit, lengths)
	}
}

// writeHeader writes the header for a block with these code lengths. It has three counts, then a Huffman code for
// the header symbols, and then the lengths as such symbols (RFC 1951, section 3.2.7).
func writeHeader(style int, lengths *codeLengths, w *bitWriter) {
	// Turn the code lengths into header symbols. In Go's style, a run may continue from one alphabet into the other.
	lit := trimZeros(lengths[:litSymbols], minLitCount)
	dist := trimZeros(lengths[litSymbols:], minDistCount)
	runs := make([]run, 0, len(lengths))
	if style == goStyle {
		runs = appendRuns(runs, slices.Concat(lit, dist))
	} else {
		runs = appendRuns(runs, lit)
		runs = appendRuns(runs, dist)
	}

	code := newHeaderCode(style, runs)
	var reordered [len(headerSymbolOrder)]uint8
	for i, s := range headerSymbolOrder {
		reordered[i] = code.lengths[s]
	}
	listedLengths := trimZeros(reordered[:], minHeaderCount)

	w.put(len(lit)-minLitCount, 5)
	w.put(len(dist)-minDistCount, 5)
	w.put(len(listedLengths)-minHeaderCount, 4)
	for _, length := range listedLengths {
		w.put(int(length), 3)
	}
	for _, r := range runs {
		code.writeRun(r, w)
	}
}

// headerCode is the Huffman code for the header symbols.
type headerCode struct {
	lengths [len(headerSymbolOrder)]uint8
	codes   [len(headerSymbolOrder)]uint16
}

// newHeaderCode returns the code that an encoder of the given style chooses for these runs.
func newHeaderCode(style int, runs []run) (c headerCode) {
	var counts [len(headerSymbolOrder)]uint32
	for _, r := range runs {
		counts[r.symbol]++
	}
	buildLengths(style, counts[:], maxHeaderCodeLength, c.lengths[:])
	assignCodes(c.lengths[:], c.codes[:]) // lengths from buildLengths always form a valid code
	return c
}

// writeRun writes a header symbol. One that repeats a length is followed by extra bits for its count.
func (c *headerCode) writeRun(r run, w *bitWriter) {
	w.put(int(c.codes[r.symbol]), uint(c.lengths[r.symbol]))
	if r.symbol >= repeatPrevious {
		span := repeatSpans[r.symbol-repeatPrevious]
		w.put(int(r.count)-int(span.base), uint(span.extra))
	}
}

// trimZeros removes the zeros at the end of b, but keeps at least minLen elements.
func trimZeros(b []uint8, minLen int) []uint8 {
	for len(b) > minLen && b[len(b)-1] == 0 {
		b = b[:len(b)-1]
	}
	return b
}

// A run is one header symbol, which stands for count equal code lengths.
type run struct{ symbol, count uint8 }

// appendRuns appends the header symbols for a list of code lengths. At each position it takes the longest
// possible run.
func appendRuns(runs []run, lengths []uint8) []run {
	for i := 0; i < len(lengths); {
		length := lengths[i]
		n := 1
		for n < maxLongZeroRun && i+n < len(lengths) && lengths[i+n] == length {
			n++
		}

		r := run{length, 1}
		switch {
		case length == 0 && n >= minLongZeroRun:
			r = run{repeatZeroLong, uint8(n)}
		case length == 0 && n >= minRun:
			r = run{repeatZeroShort, uint8(n)}
		case n >= minRun && i > 0 && lengths[i-1] == length:
			r = run{repeatPrevious, uint8(min(n, maxPreviousRun))}
		}
		runs = append(runs, r)
		i += int(r.count)
	}
	return runs
}

// A leaf is a symbol that occurs. It has its count above its symbol, so that sorting orders the leaves by both.
type leaf uint32

const leafSymbolBits = 9

func newLeaf(symbol int, count uint32) leaf { return leaf(count<<leafSymbolBits | uint32(symbol)) }

func (l leaf) symbol() int   { return int(l % (1 << leafSymbolBits)) }
func (l leaf) count() uint32 { return uint32(l >> leafSymbolBits) }

// packageMergeLengths sets the best code lengths of at most limit bits for symbols with the given counts.
// lengths must be all zero.
//
// It uses the package-merge algorithm, which builds one sorted list for each bit of the limit. The first list
// has the n symbols that occur, called leaves. Each further list has the leaves again, merged with packages:
// the sums of neighbouring pairs in the previous list. The algorithm selects the first 2n-2 entries of the
// last list, and each selected package selects its pair in the previous list. The code length of a symbol is
// the number of lists in which it is selected.
//
// It breaks ties as Go does: a package comes before a leaf, and a lower symbol before a higher one.
func packageMergeLengths(counts []uint32, limit int, lengths []uint8) {
	leaves := make([]leaf, 0, litSymbols)
	for s, count := range counts {
		if count > 0 {
			leaves = append(leaves, newLeaf(s, count))
			lengths[s] = 1
		}
	}
	n := len(leaves)
	if n <= 2 { // one bit is enough, and the loop above has set that length
		return
	}
	slices.Sort(leaves)
	limit = min(limit, n-1)

	// Build the lists. Each one needs only the previous one, so two buffers take turns.
	var leavesBefore [maxCodeLength][2 * litSymbols]uint16
	previous := make([]uint32, 0, 2*litSymbols)
	list := make([]uint32, 0, 2*litSymbols)
	for level := range limit {
		list = mergeList(list, leaves, previous, leavesBefore[level][:])
		previous, list = list, previous[:0]
	}

	// Select entries, from the last list to the first. A leaf that is selected in one list is also selected in all later
	// lists, so the last assignment to its length counts all of them.
	selected := 2*n - 2
	for level := limit - 1; level >= 0; level-- {
		selectedLeaves := int(leavesBefore[level][selected])
		for _, l := range leaves[:selectedLeaves] {
			lengths[l.symbol()] = uint8(limit - level)
		}
		selectedPackages := selected - selectedLeaves
		selected = 2 * selectedPackages
	}
}

// mergeList fills an empty list with the counts of the leaves and of the packages from the previous list, in
// ascending order. It sets leavesBefore[i] to the number of leaves among the first i entries.
func mergeList(list []uint32, leaves []leaf, previous []uint32, leavesBefore []uint16) []uint32 {
	used := 0 // the number of leaves in list
	for used < len(leaves) || len(previous) >= 2 {
		hasLeaf := used < len(leaves)
		hasPackage := len(previous) >= 2
		if !hasLeaf || (hasPackage && previous[0]+previous[1] <= leaves[used].count()) {
			list = append(list, previous[0]+previous[1])
			previous = previous[2:]
		} else {
			list = append(list, leaves[used].count())
			used++
		}
		leavesBefore[len(list)] = uint16(used)
	}
	return list
}

// A node is a leaf or an inner node of a Huffman tree.
type node struct {
	// weight is count<<8 | height. So of two nodes with equal counts, the one with the flatter subtree is
	// lighter.
	weight uint32
	// id is the symbol of a leaf. Inner nodes are numbered from litSymbols on.
	id uint16
}

// parentOf returns a new inner node above a and b.
func parentOf(a, b node, id uint16) node {
	count := a.weight>>8 + b.weight>>8
	height := max(a.weight&255, b.weight&255) + 1
	return node{count<<8 + height, id}
}

// siftDown moves heap[i] down to its place in a min-heap. It treats equal weights exactly as zlib does, since
// that determines the code lengths.
func siftDown(heap []node, i int) {
	moving := heap[i]
	for child := 2*i + 1; child < len(heap); child = 2*i + 1 {
		if child+1 < len(heap) && heap[child+1].weight <= heap[child].weight {
			child++
		}
		if moving.weight <= heap[child].weight {
			break
		}
		heap[i] = heap[child]
		i = child
	}
	heap[i] = moving
}

// huffmanLengths sets code lengths of at most limit bits for symbols with the given counts. lengths must be
// all zero.
//
// It uses Huffman's algorithm: join the two lightest nodes under a new parent, until one tree is left. The
// code length of a symbol is its depth in that tree. It breaks ties, and shortens codes that are too long,
// exactly as zlib does.
func huffmanLengths(counts []uint32, limit int, lengths []uint8) {
	var parent, depth [2 * litSymbols]uint16 // by the id of a node
	leaves := appendLeafNodes(make([]node, 0, litSymbols), counts)
	order := buildTree(leaves, parent[:])

	// Compute the depths from the root down, and cut them off at the limit.
	var perLength [17]int // the number of codes of each length
	excess := 0
	for _, id := range slices.Backward(order) {
		depth[id] = depth[parent[id]] + 1
		if int(depth[id]) > limit {
			depth[id] = uint16(limit)
			excess++
		}
		if isSymbol(id) {
			lengths[id] = uint8(depth[id])
			perLength[depth[id]]++
		}
	}

	if excess > 0 {
		makeRoom(perLength[:], limit, excess)
		handOutLengths(perLength[:], limit, order, lengths)
	}
}

// isSymbol reports whether the node with this id is a leaf.
func isSymbol(id uint16) bool { return id < litSymbols }

// appendLeafNodes fills an empty slice with a node for each symbol that occurs.
func appendLeafNodes(nodes []node, counts []uint32) []node {
	maxSymbol := -1
	for s, count := range counts {
		if count > 0 {
			nodes = append(nodes, node{count << 8, uint16(s)})
			maxSymbol = s
		}
	}

	// If fewer than two symbols occur, zlib adds unused ones, so that the code is complete. It takes the symbol
	// after the highest one if that is at most 2, and otherwise the symbol 0.
	for len(nodes) < 2 {
		s := 0
		if maxSymbol < 2 {
			maxSymbol++
			s = maxSymbol
		}
		nodes = append(nodes, node{1 << 8, uint16(s)})
	}
	return nodes
}

// buildTree joins the leaves to a tree, and sets the parent of each node. It returns the ids of all nodes but the
// root in the order of their joining, so the lightest comes first. It overwrites the leaves.
func buildTree(leaves []node, parent []uint16) (order []uint16) {
	heap := leaves
	for i := len(heap)/2 - 1; i >= 0; i-- {
		siftDown(heap, i)
	}

	order = make([]uint16, 0, 2*len(leaves))
	for id := uint16(litSymbols); len(heap) > 1; id++ {
		// Remove the lightest node.
		a := heap[0]
		heap[0] = heap[len(heap)-1]
		heap = heap[:len(heap)-1]
		siftDown(heap, 0)

		// Replace the second lightest by the parent of both.
		b := heap[0]
		heap[0] = parentOf(a, b, id)
		siftDown(heap, 0)

		order = append(order, a.id, b.id)
		parent[a.id] = id
		parent[b.id] = id
	}
	return order
}

// makeRoom corrects the number of codes of each length, after the cut at the limit has left more codes than there
// is room for. Each round moves a shorter code one level down, where one of the excess codes becomes its sibling.
func makeRoom(perLength []int, limit, excess int) {
	for ; excess > 0; excess -= 2 {
		length := limit - 1
		for perLength[length] == 0 {
			length--
		}
		perLength[length]--
		perLength[length+1] += 2
		perLength[limit]--
	}
}

// handOutLengths gives the lengths that perLength counts to the symbols in order, the longest to the lightest.
func handOutLengths(perLength []int, limit int, order []uint16, lengths []uint8) {
	length := limit
	for _, id := range order {
		if !isSymbol(id) {
			continue
		}
		for perLength[length] == 0 {
			length--
		}
		lengths[id] = uint8(length)
		perLength[length]--
	}
}
