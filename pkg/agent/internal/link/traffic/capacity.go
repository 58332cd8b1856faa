package traffic

import (
	"encoding/json"
	"time"

	"github.com/fanout-io/fanout/internal/env"
)

// capacityKey is the key of the link's rate in the store.
const capacityKey = "link-capacity"

// Measurer measures the rate of the link. It is a *transfer.Fetcher.
type Measurer interface {
	Measurement() (perSecond int64, age time.Duration)
	SetMeasurement(perSecond int64, age time.Duration)
}

// Capacity keeps the measured rate of the link across restarts, since measuring it again would cost bytes.
type Capacity struct {
	Measurer Measurer
	Store    Values
	Env      *env.Env

	stored measurement
}

// measurement is stored as JSON.
type measurement struct {
	BytesPerSecond int64     `json:"bytesPerSecond"`
	At             time.Time `json:"at"`
}

// Restore gives the stored rate to the Measurer, if there is one.
func (c *Capacity) Restore() {
	values, _ := c.Store.Values(capacityKey)
	if json.Unmarshal(values[""], &c.stored) == nil {
		c.Measurer.SetMeasurement(c.stored.BytesPerSecond, max(c.Env.Now().Sub(c.stored.At), 0))
	}
}

// save stores the rate if it has changed by a tenth, or was confirmed much later.
func (c *Capacity) save() error {
	rate, age := c.Measurer.Measurement()
	m := measurement{rate, c.Env.Now().Add(-age)}
	if change := rate - c.stored.BytesPerSecond; rate == 0 || max(change, -change) < rate/10 && m.At.Sub(c.stored.At) < time.Hour {
		return nil
	}
	value, _ := json.Marshal(m) // it has only a number and a time
	err := c.Store.PutValues(map[string][]byte{capacityKey: value})
	if err == nil {
		c.stored = m
	}
	return err
}
