// Package reconcile decides what a site has to do. It compares the desired with the observed state and
// returns verdicts and ordered steps. [Merge] is the three-way merge for one ref at one site. [Decide] turns its
// verdict into the next step, with what else is known of the ref.
// [NewPlan] orders the uploads that make a ref match a record, so that it appears only when it is complete.
//
// The package is pure: no I/O, clock, goroutines or randomness. It neither executes nor stores anything:
// pkg/agent collects the inputs, carries out the verdicts and stores the base. All functions are safe for
// concurrent use.
//
// Invariants: nothing is published below headquarters, nothing is removed without a tombstone, and no record
// older than the site's content is delivered. A registry that was not checked, or is not trusted, changes
// nothing elsewhere.
package reconcile
