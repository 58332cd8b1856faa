// Package queue has the refs that a site must compare with their records.
package queue
