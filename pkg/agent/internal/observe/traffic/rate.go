package traffic

import (
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// rateKey is the key of the link's rate in the store.
const rateKey = "link-rate"

// StoredRate keeps the measured rate of the link across restarts, since measuring it again would cost bytes.
type StoredRate struct {
	Fetcher *transfer.Fetcher
	Store   naming.Store
	Env     *env.Env

	// stored is the measurement that was last read from the store or written to it.
	stored measurement
}

// measurement is a measured rate with its time. It is stored as JSON.
type measurement struct {
	BytesPerSecond int64     `json:"bytesPerSecond"`
	At             time.Time `json:"at"`
}

// Restore passes the stored rate to the Fetcher, if a rate is stored.
func (r *StoredRate) Restore() {
	err := r.Store.ReadValue(rateKey, &r.stored)
	if err != nil || r.stored.BytesPerSecond <= 0 {
		return
	}
	age := max(r.Env.Now().Sub(r.stored.At), 0)
	r.Fetcher.SetMeasurement(r.stored.BytesPerSecond, age)
}

// save stores the Fetcher's measurement if it differs from the stored rate by at least a tenth, or if it is at
// least an hour newer.
func (r *StoredRate) save() error {
	rate, age := r.Fetcher.Measurement()
	m := measurement{rate, r.Env.Now().Add(-age)}
	if rate == 0 {
		return nil // nothing was measured yet
	}

	change := rate - r.stored.BytesPerSecond
	isSimilar := max(change, -change) < rate/10
	isStoredRecent := m.At.Sub(r.stored.At) < time.Hour
	if isSimilar && isStoredRecent {
		return nil
	}

	err := r.Store.WriteValue(rateKey, m)
	if err == nil {
		r.stored = m
	}
	return err
}
