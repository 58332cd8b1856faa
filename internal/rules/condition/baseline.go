package condition

// keyPath leads to a part of a JSON value. Each element is the constant that a condition uses for one step: a
// string for the field of an object, or an int for the index in a list. So baseline.pods[0] is {"pods", 0}. A
// condition may also use a constant of another type, such as 1.5.
type keyPath []any

// BaselineParts returns a JSON document reduced to the parts that the conditions refer to under the name
// "baseline". The baseline is the answer that a gate, an automatic check of a rollout, got before the release. It
// is stored for later comparisons.
//
// The conditions give the same results for the reduced document as for the whole one. For example, the
// condition result.errors <= baseline.errors reduces {"errors": 3, "pods": 20} to {"errors": 3}.
func BaselineParts(document any, conditions ...*Condition) any {
	var paths []keyPath
	for _, c := range conditions {
		for _, p := range c.paths {
			if p.root == baselineName {
				paths = append(paths, p.keys)
			}
		}
	}
	return prune(document, paths)
}

// prune returns the JSON value v with only the parts to which the paths lead. A path that leads to nothing in v
// also leads to nothing in the result.
func prune(v any, paths []keyPath) any {
	// An empty path refers to v as a whole.
	for _, p := range paths {
		if len(p) == 0 {
			return v
		}
	}

	switch v := v.(type) {
	case map[string]any:
		return pruneObject(v, paths)
	case []any:
		return pruneList(v, paths)
	}
	return v
}

// pruneObject is prune for an object.
func pruneObject(object map[string]any, paths []keyPath) map[string]any {
	subpathsByKey := map[string][]keyPath{}
	for _, p := range paths {
		// A key that is not a string becomes "". That is harmless, because the evaluation of such a key
		// fails whatever the object contains.
		key, _ := p[0].(string)
		subpathsByKey[key] = append(subpathsByKey[key], p[1:])
	}

	out := map[string]any{}
	for key, subpaths := range subpathsByKey {
		if part, ok := object[key]; ok {
			out[key] = prune(part, subpaths)
		}
	}
	return out
}

// pruneList is prune for a list. Paths count entries from the start of the list or, with a negative index,
// from its end. The result has the head and the tail that these indexes reach, and omits the entries between
// them. Within the head and the tail, an entry that no path needs is null, so that the other entries keep
// their indexes.
//
// For example, the indexes 1 and -1 reduce [a, b, c, d, e] to [null, b, e].
func pruneList(list []any, paths []keyPath) []any {
	var indexes []int
	subpathsByPosition := map[int][]keyPath{}
	for _, p := range paths {
		switch key := p[0].(type) {
		case int:
			indexes = append(indexes, key)
			position := key
			if key < 0 {
				position += len(list)
			}
			subpathsByPosition[position] = append(subpathsByPosition[position], p[1:])
		case string:
			// Asking a list for a field fails whatever the list contains, so this path needs no entry.
		default:
			return list // The key is another constant, such as 1.5, so keep everything.
		}
	}

	// Build the list at its full length, with null for each entry that no path needs.
	out := make([]any, len(list))
	for position, entry := range list {
		if subpaths, isNeeded := subpathsByPosition[position]; isNeeded {
			out[position] = prune(entry, subpaths)
		}
	}
	return keepHeadAndTail(out, indexes)
}

// keepHeadAndTail cuts out the middle of list. The head that remains reaches up to the highest index, and the tail
// begins at the lowest negative index. An index outside the list keeps the whole list.
func keepHeadAndTail(list []any, indexes []int) []any {
	size := len(list)
	headSize, tailSize := 0, 0
	for _, index := range indexes {
		if index >= size || index < -size {
			return list
		}
		if index >= 0 {
			headSize = max(headSize, index+1)
		} else {
			tailSize = max(tailSize, -index)
		}
	}

	if headSize+tailSize >= size {
		return list
	}
	return append(list[:headSize], list[size-tailSize:]...)
}
