// Package queue has the refs that a site must compare with their records, and owns all their waits.
//
// A key is queued for a worker (lanes.go), active, or waits for an Event (wait.go). A worker ends each attempt with a
// Result. Nothing is durable: after a restart, the catalog and the sweep add the keys again.
package queue
