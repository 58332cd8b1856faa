// Package queue is the work queue of a site. It contains the refs that the site must compare with their
// records in the catalog, and it manages all waits between two attempts.
//
// A key is queued for a worker (lanes.go), is active while a worker processes it, or waits for an Event
// (wait.go). A worker ends each attempt with a Result. A key in a loop is slowed down (pace.go). The queue is only
// in memory: after a restart, the catalog and the sweep add the keys again.
package queue
