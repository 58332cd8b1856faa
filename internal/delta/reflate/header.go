package reflate

import "slices"

// The styles of dynamic headers. The first two follow from the frequencies of the block's symbols.
const (
	goStyle = iota
	zlibStyle
	rawStyle
)

// predictHeader returns the code lengths that an encoder chooses, and writes its header after the block type.
func predictHeader(style int, counts histogram, w *bitWriter) (lengths codeLengths) {
	buildLengths := huffmanLengths
	if style == goStyle {
		buildLengths = packageMergeLengths
		if slices.Max(counts[litSymbols:]) == 0 {
			counts[litSymbols] = 1
		}
	}
	buildLengths(counts[:litSymbols], 15, lengths[:litSymbols])
	buildLengths(counts[litSymbols:], 15, lengths[litSymbols:])
	lit := trimZeros(lengths[:litSymbols], 257)
	dist := trimZeros(lengths[litSymbols:], 1)
	runs := make([]run, 0, len(lengths))
	if style == goStyle {
		runs = appendRuns(runs, slices.Concat(lit, dist))
	} else {
		runs = appendRuns(appendRuns(runs, lit), dist)
	}
	var (
		headerCounts             [len(headerSymbolOrder)]uint32
		headerLengths, reordered [len(headerSymbolOrder)]uint8
		headerCodes              [len(headerSymbolOrder)]uint16
	)
	for _, r := range runs {
		headerCounts[r.symbol]++
	}
	buildLengths(headerCounts[:], 7, headerLengths[:])
	assignCodes(headerLengths[:], headerCodes[:])
	for i, s := range headerSymbolOrder {
		reordered[i] = headerLengths[s]
	}
	list := trimZeros(reordered[:], 4)
	w.put((len(lit)-257)|(len(dist)-1)<<5|(len(list)-4)<<10, 14)
	for _, n := range list {
		w.put(int(n), 3)
	}
	for _, r := range runs {
		w.put(int(headerCodes[r.symbol]), uint(headerLengths[r.symbol]))
		if r.symbol >= 16 {
			span := repeatSpans[r.symbol-16]
			w.put(int(r.count)-int(span.base), uint(span.extra))
		}
	}
	return lengths
}

func trimZeros(b []uint8, minLen int) []uint8 {
	for len(b) > minLen && b[len(b)-1] == 0 {
		b = b[:len(b)-1]
	}
	return b
}

// A run is a symbol of a dynamic header, which stands for count code lengths.
type run struct{ symbol, count uint8 }

// appendRuns codes lengths with the longest runs first.
func appendRuns(runs []run, lengths []uint8) []run {
	for i := 0; i < len(lengths); {
		length := lengths[i]
		n := 1
		for n < 138 && i+n < len(lengths) && lengths[i+n] == length {
			n++
		}
		r := run{length, 1}
		switch {
		case length == 0 && n >= 11:
			r = run{18, uint8(n)}
		case length == 0 && n >= 3:
			r = run{17, uint8(n)}
		case n >= 3 && i > 0 && lengths[i-1] == length:
			r = run{16, uint8(min(n, 6))}
		}
		runs = append(runs, r)
		i += int(r.count)
	}
	return runs
}

// packageMergeLengths chooses code lengths by the package-merge algorithm. It breaks ties as Go does: a package comes before a
// symbol, and a lower symbol before a higher one.
func packageMergeLengths(counts []uint32, limit int, lengths []uint8) {
	leaves := make([]uint32, 0, litSymbols) // count<<9 | symbol
	for s, n := range counts {
		if n > 0 {
			leaves = append(leaves, n<<9|uint32(s))
			lengths[s] = 1
		}
	}
	n := len(leaves)
	if n <= 2 {
		return
	}
	slices.Sort(leaves)
	limit = min(limit, n-1)
	var leavesBefore [15][2 * litSymbols]uint16 // for each level and i, the leaves among its first i entries
	previous := make([]uint32, 0, 2*litSymbols)
	list := make([]uint32, 0, 2*litSymbols)
	for level := range limit {
		for leaf, pair := 0, 0; leaf < n || pair+1 < len(previous); {
			if pair+1 < len(previous) && (leaf == n || previous[pair]+previous[pair+1] <= leaves[leaf]>>9) {
				list = append(list, previous[pair]+previous[pair+1])
				pair += 2
			} else {
				list = append(list, leaves[leaf]>>9)
				leaf++
			}
			leavesBefore[level][len(list)] = uint16(leaf)
		}
		previous, list = list, previous[:0]
	}
	for level, take := limit-1, 2*n-2; level >= 0; level-- {
		taken := int(leavesBefore[level][take])
		for _, leaf := range leaves[:taken] {
			lengths[leaf&511] = uint8(limit - level)
		}
		take = 2 * (take - taken)
	}
}

// A node of a Huffman tree has a weight, which is its count above its height.
type node struct {
	weight uint32
	id     uint16
}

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

// huffmanLengths chooses code lengths by Huffman's algorithm. It breaks ties and shortens long codes as zlib does.
func huffmanLengths(counts []uint32, limit int, lengths []uint8) {
	heap := make([]node, 0, litSymbols)
	maxSymbol := -1
	for s, n := range counts {
		if n > 0 {
			heap = append(heap, node{n << 8, uint16(s)})
			maxSymbol = s
		}
	}
	for len(heap) < 2 { // zlib adds unused symbols, so that the code is complete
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
	var parent, depth [2 * litSymbols]uint16
	order := make([]uint16, 0, 2*litSymbols) // the nodes, from the lightest one
	for id := uint16(litSymbols); len(heap) > 1; id++ {
		a := heap[0]
		heap[0], heap = heap[len(heap)-1], heap[:len(heap)-1]
		siftDown(heap, 0)
		b := heap[0]
		order, parent[a.id], parent[b.id] = append(order, a.id, b.id), id, id
		heap[0] = node{a.weight&^255 + b.weight&^255 + max(a.weight&255, b.weight&255) + 1, id}
		siftDown(heap, 0)
	}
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
	for ; excess > 0; excess -= 2 {
		n := limit - 1
		for perLength[n] == 0 {
			n--
		}
		perLength[n]--
		perLength[n+1] += 2
		perLength[limit]--
	}
	for _, id := range order {
		if id < litSymbols {
			for perLength[limit] == 0 {
				limit--
			}
			lengths[id] = uint8(limit)
			perLength[limit]--
		}
	}
}
