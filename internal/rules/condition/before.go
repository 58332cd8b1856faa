package condition

// Before returns the parts of a document that conditions name as the answer before the release. They judge these parts
// like the whole document.
func Before(document any, conditions ...*Condition) any {
	var paths [][]any
	for _, c := range conditions {
		for _, p := range c.paths {
			if p.root == baseline {
				paths = append(paths, p.keys)
			}
		}
	}
	return partsOf(document, paths)
}

// partsOf returns a value with the parts to which paths lead. A path that leads nowhere still does.
func partsOf(v any, paths [][]any) any {
	for _, p := range paths {
		if len(p) == 0 {
			return v
		}
	}
	switch v := v.(type) {
	case map[string]any:
		below := map[string][][]any{}
		for _, p := range paths {
			key, _ := p[0].(string) // another kind of key is an error, whatever the object has
			below[key] = append(below[key], p[1:])
		}
		out := map[string]any{}
		for key, further := range below {
			if part, ok := v[key]; ok {
				out[key] = partsOf(part, further)
			}
		}
		return out
	case []any:
		return entriesOf(v, paths)
	}
	return v
}

// entriesOf is partsOf for a list. It has null for an entry that no path needs, and leaves out those between the ones
// that are counted from the start and from the end.
func entriesOf(list []any, paths [][]any) any {
	n := len(list)
	head := 0
	tail := 0
	below := map[int][][]any{}
	for _, p := range paths {
		i, ok := p[0].(int)
		if _, isKey := p[0].(string); isKey {
			continue // an error, whatever the list has
		} else if !ok {
			return list
		}
		if i >= 0 {
			head = max(head, min(i, n-1)+1)
		} else {
			tail = max(tail, min(-i, n))
			i += n
		}
		below[i] = append(below[i], p[1:])
	}
	out := make([]any, n)
	for i := range list {
		if further := below[i]; further != nil {
			out[i] = partsOf(list[i], further)
		}
	}
	if head+tail < n {
		out = append(out[:head], out[n-tail:]...)
	}
	return out
}
