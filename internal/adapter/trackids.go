package adapter

import (
	"fmt"
	"slices"

	"github.com/idem-go/idem/idemdlq"
)

// TrackIDs wraps the progress function of a redrive, which may be nil. After the redrive, notFound
// returns an error if some of the filter's ids have moved nothing, and its limit isn't the reason.
func TrackIDs(filter idemdlq.Filter, progress func(idemdlq.Letter)) (tracked func(idemdlq.Letter), notFound func() error) {
	missing, moved := slices.Clone(filter.IDs), 0
	tracked = func(l idemdlq.Letter) {
		moved++
		missing = slices.DeleteFunc(missing, l.HasID)
		if progress != nil {
			progress(l)
		}
	}
	return tracked, func() error {
		if len(missing) == 0 || filter.LimitReached(moved) {
			return nil
		}
		return fmt.Errorf("idemdlq: %w: the filter selects none with the ID or MessageID %q", idemdlq.ErrNotFound, missing)
	}
}
