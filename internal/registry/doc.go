// Package registry is the client of a container registry. Package pkg/registry exports it together with the embedded
// registry, and has its invariants and its design.
//
// Import this package unless you run the embedded registry, whose libraries take seconds to link.
//
// The types have aliases in pkg/registry. So their exported fields and methods are public, and must stay compatible.
package registry
