package transfer

import "fmt"

// Cancel ends the flight (the running fetch) of a blob that the registry has received in another way.
// Everybody who holds the flight gets an error that wraps cause and ErrLater, so other sites that wait for the
// blob ask again soon.
func (f *Fetcher) Cancel(digest string, cause error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if fl := f.flights[digest]; fl != nil {
		fl.ending = true
		fl.cancel(fmt.Errorf("%w: %w", cause, ErrLater))
	}
}
