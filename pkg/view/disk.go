package view

import (
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Disk describes the free and the total space of a file system, in bytes.
type Disk struct {
	Free  int64 `json:"free"`
	Total int64 `json:"total"`
	// LowSince is when the file system became nearly full. It is zero if there is enough room, or if the time
	// is not known.
	LowSince time.Time `json:"lowSince,omitzero"`
}

// diskOf converts the report about a disk. It returns nil if d is nil.
func diskOf(d *treev1.Disk) *Disk {
	if d == nil {
		return nil
	}
	disk := &Disk{Free: d.GetFree(), Total: d.GetTotal()}
	if d.GetLowSince().IsValid() {
		disk.LowSince = d.GetLowSince().AsTime()
	}
	return disk
}
