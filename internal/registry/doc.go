// Package registry is a client for a container registry. Package pkg/registry exports this client together with
// the embedded registry (the registry that runs inside the agent), and documents its invariants and its design.
//
// Import this package and not pkg/registry, unless you run the embedded registry, whose libraries take seconds
// to link.
//
// The types of this package have aliases in pkg/registry. Their exported fields and methods are therefore public
// API, and must stay compatible.
package registry
