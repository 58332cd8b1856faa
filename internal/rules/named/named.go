// Package named edits ordered lists whose entries have names, such as policies and budgets.
package named

import "slices"

// Apply returns an edited copy of list. It first deletes the entries whose names are in remove. Then each
// entry of given replaces the remaining entry of the same name, or is appended if there is none.
//
// If remove has a name that is not in list, Apply returns that name as unknown, and ok is false.
func Apply[T interface{ GetName() string }](list, given []T, remove []string) (_ []T, unknown string, ok bool) {
	indexOf := func(in []T, name string) int {
		return slices.IndexFunc(in, func(x T) bool { return x.GetName() == name })
	}

	for _, name := range remove {
		if indexOf(list, name) < 0 {
			return nil, name, false
		}
	}

	out := slices.DeleteFunc(slices.Clone(list), func(x T) bool { return slices.Contains(remove, x.GetName()) })
	numKept := len(out)
	for _, x := range given {
		if i := indexOf(out[:numKept], x.GetName()); i >= 0 {
			out[i] = x
		} else {
			out = append(out, x)
		}
	}
	return out, "", true
}
