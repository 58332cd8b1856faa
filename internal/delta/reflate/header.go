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
// bitreader.go describes the form of a header.
func predictHeader(style int, counts histogram, w *bitWriter) (lengths codeLengths) {
	buildLengths := huffmanLengths
	if style == goStyle {
		buildLengths = packageMergeLengths
		if slices.Max(counts[litSymbols:]) == 0 {
			// Go gives one distance a code even if the block has no matches.
			counts[litSymbols] = 1
		}
	}
	buildLengths(counts[:litSymbols], maxCodeLength, lengths[:litSymbols])
	buildLengths(counts[litSymbols:], maxCodeLength, lengths[litSymbols:])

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

	// Build the code for the header symbols.
	var (
		headerCounts             [len(headerSymbolOrder)]uint32
		headerLengths, reordered [len(headerSymbolOrder)]uint8
		headerCodes              [len(headerSymbolOrder)]uint16
	)
	for _, r := range runs {
		headerCounts[r.symbol]++
	}
	buildLengths(headerCounts[:], maxHeaderCodeLength, headerLengths[:])
	assignCodes(headerLengths[:], headerCodes[:]) // lengths from buildLengths always form a valid code
	for i, s := range headerSymbolOrder {
		reordered[i] = headerLengths[s]
	}
	list := trimZeros(reordered[:], minHeaderCount)

	// Write the three counts of 5, 5 and 4 bits, the code for the header symbols, and then these symbols.
	w.put((len(lit)-minLitCount)|(len(dist)-minDistCount)<<5|(len(list)-minHeaderCount)<<10, 14)
	for _, n := range list {
		w.put(int(n), 3)
	}
	for _, r := range runs {
		w.put(int(headerCodes[r.symbol]), uint(headerLengths[r.symbol]))
		if r.symbol >= repeatPrevious {
			span := repeatSpans[r.symbol-repeatPrevious]
			w.put(int(r.count)-int(span.base), uint(span.extra))
		}
	}
	return lengths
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
	// A leaf has its count above its symbol, so that sorting orders the leaves by both.
	const symbolBits = 9
	leaves := make([]uint32, 0, litSymbols)
	for s, n := range counts {
		if n > 0 {
			leaves = append(leaves, n<<symbolBits|uint32(s))
			lengths[s] = 1
		}
	}
	n := len(leaves)
	if n <= 2 { // one bit is enough, and the loop above has set that length
		return
	}
	slices.Sort(leaves)
	limit = min(limit, n-1)

	// Build the lists. leavesBefore[level][i] is the number of leaves among the first i entries of that level's list.
	var leavesBefore [maxCodeLength][2 * litSymbols]uint16
	previous := make([]uint32, 0, 2*litSymbols)
	list := make([]uint32, 0, 2*litSymbols)
	for level := range limit {
		for leaf, pair := 0, 0; leaf < n || pair+1 < len(previous); {
			takesPackage := pair+1 < len(previous)
			if takesPackage && leaf < n {
				takesPackage = previous[pair]+previous[pair+1] <= leaves[leaf]>>symbolBits
			}

			if takesPackage {
				list = append(list, previous[pair]+previous[pair+1])
				pair += 2
			} else {
				list = append(list, leaves[leaf]>>symbolBits)
				leaf++
			}
			leavesBefore[level][len(list)] = uint16(leaf)
		}
		previous, list = list, previous[:0]
	}

	// Select entries, from the last list to the first. A leaf that is selected in one list is also selected in all later
	// lists, so the last assignment to its length counts all of them.
	selected := 2*n - 2
	for level := limit - 1; level >= 0; level-- {
		selectedLeaves := int(leavesBefore[level][selected])
		for _, leaf := range leaves[:selectedLeaves] {
			lengths[leaf&(1<<symbolBits-1)] = uint8(limit - level)
		}
		selected = 2 * (selected - selectedLeaves)
	}
}

// A node is a leaf or an inner node of a Huffman tree.
type node struct {
	// weight is count<<8 | height. So of two nodes with equal counts, the one with the flatter subtree is
	// lighter.
	weight uint32
	// id is the symbol of a leaf. Inner nodes are numbered from litSymbols on.
	id uint16
}

// siftDown moves heap[i] down to its place in a min-heap. It treats equal weights exactly as zlib does, since
// that determines the code lengths.
func siftDown(heap []node, i int) {
	v := heap[i]
	for j := 2*i + 1; j < len(heap); i, j = j, 2*j+1 {
		if j+1 < len(heap) && heap[j+1].weight <= heap[j].weight {
			j++
		}
		if v.weight <= heap[j].weight {
			break
		}
		heap[i] = heap[j]
	}
	heap[i] = v
}

// huffmanLengths sets code lengths of at most limit bits for symbols with the given counts. lengths must be
// all zero.
//
// It uses Huffman's algorithm: join the two lightest nodes under a new parent, until one tree is left. The
// code length of a symbol is its depth in that tree. It breaks ties, and shortens codes that are too long,
// exactly as zlib does.
func huffmanLengths(counts []uint32, limit int, lengths []uint8) {
	heap := make([]node, 0, litSymbols)
	maxSymbol := -1
	for s, n := range counts {
		if n > 0 {
			heap = append(heap, node{n << 8, uint16(s)})
			maxSymbol = s
		}
	}

	// If fewer than two symbols occur, zlib adds unused ones, so that the code is complete.
	for len(heap) < 2 {
		s := 0
		if maxSymbol < 2 {
			maxSymbol++
			s = maxSymbol
		}
		heap = append(heap, node{1 << 8, uint16(s)})
	}

	for i := len(heap)/2 - 1; i >= 0; i-- {
		siftDown(heap, i)
	}

	// Build the tree. order lists the nodes as they are joined, so the lightest comes first.
	var parent, depth [2 * litSymbols]uint16
	order := make([]uint16, 0, 2*litSymbols)
	for id := uint16(litSymbols); len(heap) > 1; id++ {
		a := heap[0]
		heap[0] = heap[len(heap)-1]
		heap = heap[:len(heap)-1]
		siftDown(heap, 0)
		b := heap[0]

		order = append(order, a.id, b.id)
		parent[a.id] = id
		parent[b.id] = id

		// The low 8 bits of a weight are the height, and the bits above them are the count.
		count := a.weight&^255 + b.weight&^255
		height := max(a.weight&255, b.weight&255) + 1
		heap[0] = node{count + height, id}
		siftDown(heap, 0)
	}

	// Compute the depths from the root down, and cut them off at the limit. perLength counts the codes of each
	// length.
	var perLength [17]int
	excess := 0
	for _, id := range slices.Backward(order) {
		depth[id] = depth[parent[id]] + 1
		if int(depth[id]) > limit {
			depth[id] = uint16(limit)
			excess++
		}
		if id < litSymbols {
			lengths[id] = uint8(depth[id])
			perLength[depth[id]]++
		}
	}
	if excess == 0 {
		return
	}

	// The cut has left more codes than there is room for. Each round makes room by moving a shorter code one
	// level down, where one of the excess codes becomes its sibling.
	for ; excess > 0; excess -= 2 {
		n := limit - 1
		for perLength[n] == 0 {
			n--
		}
		perLength[n]--
		perLength[n+1] += 2
		perLength[limit]--
	}

	// Hand out the corrected lengths, the longest to the lightest symbols.
	length := limit
	for _, id := range order {
		if id < litSymbols {
			for perLength[length] == 0 {
				length--
			}
			lengths[id] = uint8(length)
			perLength[length]--
		}
	}
}
