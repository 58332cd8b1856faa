// Package reconcile decides what a site has to do. It compares the desired state with the observed state, and
// returns verdicts and ordered steps.
//
// [Merge] is a three-way merge for one ref at one site. Its three sides are the tag in the site's registry
// ("ours"), the record in the catalog ("theirs"), and the digest that the site last delivered or published
// (the "base"). [Decide] turns the verdict of Merge into the next step, using further facts about the ref.
// [NewPlan] orders the uploads that make a ref match its record, so that the tag appears only when the image
// is complete.
//
// The package is pure: it uses no I/O, clock, goroutines or randomness. It neither executes nor stores
// anything. pkg/agent collects the inputs, carries out the verdicts and stores the base. All functions are
// safe for concurrent use.
//
// The package keeps these invariants:
//
//   - Nothing is published below headquarters.
//   - Nothing is removed without a tombstone, which is the record of a deletion.
//   - No record is delivered that is older than the site's content.
//   - A registry that was not checked, or is not trusted, causes no change at other sites.
package reconcile
