// Package named edits ordered lists whose entries have names, such as policies and budgets.
package named

import "slices"

// Apply returns an edited copy of list. It first deletes the entries whose names are in remove. Then each
// entry of given replaces the remaining entry of the same name, or is appended if there is none. So a new name
// that occurs twice in given is appended twice.
//
// If remove has a name that is not in list, Apply returns that name as unknown, and ok is false.
func Apply[T interface{ GetName() string }](list, given []T, remove []string) (edited []T, unknown string, ok bool) {
	for _, name := range remove {
		if indexOf(list, name) < 0 {
			return nil, name, false
		}
	}
	remaining := slices.DeleteFunc(slices.Clone(list), func(x T) bool { return slices.Contains(remove, x.GetName()) })

	var added []T
	for _, x := range given {
		if i := indexOf(remaining, x.GetName()); i >= 0 {
			remaining[i] = x
		} else {
			added = append(added, x)
		}
	}
	return append(remaining, added...), "", true
}

// indexOf returns the index of the first entry with the given name, or -1 if there is none.
func indexOf[T interface{ GetName() string }](list []T, name string) int {
	return slices.IndexFunc(list, func(x T) bool { return x.GetName() == name })
}
