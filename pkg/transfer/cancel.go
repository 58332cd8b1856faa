package transfer

import "fmt"

// Cancel ends the flight of a blob that the registry has received in another way. Its holders fail with cause, and
// other sites that wait for it ask again soon.
func (f *Fetcher) Cancel(digest string, cause error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if fl := f.flights[digest]; fl != nil {
		fl.ending = true
		fl.cancel(fmt.Errorf("%w: %w", cause, ErrLater))
	}
}
