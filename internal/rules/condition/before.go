package condition

// BaselineParts returns the parts of a document that conditions name as the answer before the release. They judge these parts
// like the whole document.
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

// prune returns a value with the parts to which paths lead. A path that leads nowhere still does.
func prune(v any, paths [][]any) any {
	for _, p := range paths {
		if len(p) == 0 {
			return v
		}
	}
	switch v := v.(type) {
	case map[string]any:
		pathsByKey := map[string][][]any{}
		for _, p := range paths {
			key, _ := p[0].(string) // another kind of key is an error, whatever the object has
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

// pruneList is prune for a list. It has null for an entry that no path needs, and leaves out those between the ones
// that are counted from the start and from the end.
func pruneList(list []any, paths [][]any) any {
	size := len(list)
	head := 0
	tail := 0
	pathsByIndex := map[int][][]any{}
	for _, p := range paths {
		i, ok := p[0].(int)
		if _, isKey := p[0].(string); isKey {
			continue // an error, whatever the list has
		} else if !ok {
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
	out := make([]any, size)
	for i := range list {
		if subpaths := pathsByIndex[i]; subpaths != nil {
			out[i] = prune(list[i], subpaths)
		}
	}
	if head+tail < size {
		out = append(out[:head], out[size-tail:]...)
	}
	return out
}
