package logging

import (
	"context"
	"errors"
	"log/slog"
	"time"
)

// A duration under these bounds was probably meant as seconds, and is taken as nanoseconds.
const (
	LeastWindow  = time.Second      // also for a keep
	LeastTimeout = time.Millisecond // also for a lease
)

// LacksUnit reports whether d is set, but less than least.
func LacksUnit(d, least time.Duration) bool { return d > 0 && d < least }

// WarnOfUnit logs a setting that [LacksUnit]. That is no error, since tests use such values.
func WarnOfUnit(ctx context.Context, logger *slog.Logger, setting string, d, least time.Duration) {
	if LacksUnit(d, least) {
		Log(ctx, logger, slog.LevelWarn, "idem: a duration is so short that it may lack its unit",
			"setting", setting, "value", d.String(), "expected_at_least", least.String(),
			"hint", "a bare number counts as nanoseconds: multiply it by time.Second, or give it a unit in a configuration")
	}
}

// StopAtDeadline logs that a loop, such as a "consumer", has stopped because ctx has reached its
// deadline, if it has. The loop returns nil, so nothing else would tell of it.
func StopAtDeadline(ctx context.Context, logger *slog.Logger, loop string) {
	if deadline, ok := ctx.Deadline(); ok && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		Log(ctx, logger, slog.LevelInfo, "idem: the "+loop+" has stopped at the deadline of its context", "deadline", deadline)
	}
}
