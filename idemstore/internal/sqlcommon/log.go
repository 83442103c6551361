package sqlcommon

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/idem-go/idem/idemstore/internal/inboxmessage"
	"github.com/idem-go/idem/internal/logging"
)

// Warn logs to the user's logger, or to the default one if that is nil. A logger that panics
// neither ends the process nor fails work that is committed.
func Warn(ctx context.Context, logger *slog.Logger, msg string, args ...any) {
	logging.Log(ctx, logger, slog.LevelWarn, msg, args...)
}

// WarnOfUnits logs the durations of a new store that seem to lack a unit. store is the name of the package.
func WarnOfUnits(logger *slog.Logger, store string, window time.Duration, timeout Timeout) {
	logging.WarnOfUnit(context.Background(), logger, store+".WithWindow", window, logging.LeastWindow)
	logging.WarnOfUnit(context.Background(), logger, store+".WithCallTimeout", time.Duration(timeout), logging.LeastTimeout)
}

type hiddenWindowKey struct{}

// WarnOfHiddenWindow logs if an inbox has fallen back to the default window, although its store has
// another one. It does so once, which it notes in warned.
func WarnOfHiddenWindow(ctx context.Context, logger *slog.Logger, warned *sync.Map, window, keep time.Duration) {
	if keep == window || keep != DefaultWindow {
		return
	}
	if m := inboxmessage.From(ctx); m.WindowIsDefault {
		if _, known := warned.LoadOrStore(hiddenWindowKey{}, nil); !known {
			Warn(ctx, logger, "idemstore: a wrapper of the Runner hides the store's window from the inbox; set idemstore.WithInboxWindow",
				"consumer", m.Consumer, "store_window", window, "inbox_window", keep)
		}
	}
}
