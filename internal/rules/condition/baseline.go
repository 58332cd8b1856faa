package condition

// BaselineParts returns a JSON document reduced to the parts that the conditions refer to under the name
// "baseline". The baseline is the answer that a gate got before the release, and it is stored for later
// comparisons.
//
// The conditions give the same results for the reduced document as for the whole one. For example, the
// condition result.errors <= baseline.errors reduces {"errors": 3, "pods": 20} to {"errors": 3}.
func BaselineParts(document any, conditions ...*Condition) any {
	var paths [][]any
	for _, c := range conditions {
		for _, p := range c.paths {
			if p.root == baselineName {
				paths = append(paths, p.keys)
			}
		}
	}
	return prune(document, paths)
}

// prune returns the JSON value v with only the parts to which the paths lead. A path is a list of keys and
// indexes. A path that leads to nothing in v also leads to nothing in the result.
func prune(v any, paths [][]any) any {
	// An empty path refers to v as a whole.
	for _, p := range paths {
		if len(p) == 0 {
			return v
		}
	}

	switch v := v.(type) {
	case map[string]any:
		pathsByKey := map[string][][]any{}
		for _, p := range paths {
			// A key that is not a string becomes "". That is harmless, because the evaluation of such a key
			// fails whatever the object contains.
			key, _ := p[0].(string)
			pathsByKey[key] = append(pathsByKey[key], p[1:])
		}

		out := map[string]any{}
		for key, subpaths := range pathsByKey {
			if part, ok := v[key]; ok {
				out[key] = prune(part, subpaths)
			}
		}
		return out
	case []any:
		return pruneList(v, paths)
	}
	return v
}

// pruneList is prune for a list. Paths count entries from the start of the list or, with a negative index,
// from its end. The result has the head and the tail that these indexes reach, and omits the entries between
// them. Within the head and the tail, an entry that no path needs is null, so that the other entries keep
// their indexes.
//
// For example, the indexes 1 and -1 reduce [a, b, c, d, e] to [null, b, e].
func pruneList(list []any, paths [][]any) any {
	size := len(list)
	head := 0 // the number of entries to keep at the start
	tail := 0 // the number of entries to keep at the end
	pathsByIndex := map[int][][]any{}
	for _, p := range paths {
		if _, isKey := p[0].(string); isKey {
			// Asking a list for a field fails whatever the list contains, so this path needs no entry.
			continue
		}
		i, isIndex := p[0].(int)
		if !isIndex { // the key is another constant, such as 1.5, so keep everything
			return list
		}

		if i >= 0 {
			head = max(head, min(i, size-1)+1)
		} else {
			tail = max(tail, min(-i, size))
			i += size
		}
		pathsByIndex[i] = append(pathsByIndex[i], p[1:])
	}

	// Build the list at its full length, with null for each entry that no path needs.
	out := make([]any, size)
	for i := range list {
		if subpaths := pathsByIndex[i]; subpaths != nil {
			out[i] = prune(list[i], subpaths)
		}
	}

	// Cut out the entries between the head and the tail.
	if head+tail < size {
		out = append(out[:head], out[size-tail:]...)
	}
	return out
}
