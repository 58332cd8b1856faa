// Package plan reads the YAML documents with which people control releases and groups:
//
//   - A plan divides the groups into waves, with gates and windows.
//   - A policy has the rules for some repositories, such as whether their pushes wait for a promotion.
//   - A release file lists the images that move together.
//   - Budgets, access files and the settings of groups are written in the same form.
//
// The functions that parse these files are strict. Unknown keys and invalid values are errors, and each error
// names the file, the line, the key and the fix. Several errors are reported together, up to a limit. But an
// error such as invalid YAML or a wrong kind keeps the rest from being checked.
//
// Resolve turns a plan into the form that a rollout stores, with groups instead of patterns and numbers
// instead of percentages. It also returns warnings about likely mistakes. Open and Next evaluate windows.
//
// The package is pure: it reads no files and no clock, and gets time zones from a function. It does not run
// rollouts. pkg/catalog does that, with the result of Resolve. All results are plain data, and safe for
// concurrent use as long as they are not modified.
package plan
