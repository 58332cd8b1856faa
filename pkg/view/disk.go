package view

import treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

// Disk is the space of a file system in bytes.
type Disk struct {
	Free  int64 `json:"free"`
	Total int64 `json:"total"`
}

func diskOf(d *treev1.Disk) *Disk {
	if d == nil {
		return nil
	}
	return &Disk{Free: d.GetFree(), Total: d.GetTotal()}
}
