// Package access decides who may do what. Headquarters keeps an access table, whose bindings give roles to
// people, optionally limited to some groups or repositories. The table reaches every group, and each agent
// checks it before it answers a person.
//
// The package does no I/O: the caller authenticates people, and gets the table from the catalog. A table that
// is nil or has no bindings is called open. It allows everything, with the two exceptions that Check
// describes.
package access
