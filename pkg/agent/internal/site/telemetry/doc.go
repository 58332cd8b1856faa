// Package telemetry records what an agent does: its events, its counters and its spans.
package telemetry
