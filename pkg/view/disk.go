package view

import (
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Disk is the space of a file system in bytes.
type Disk struct {
	Free  int64 `json:"free"`
	Total int64 `json:"total"`
	// LowSince is when it became nearly full; absent if it has room, or if that is not known.
	LowSince time.Time `json:"lowSince,omitzero"`
}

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
